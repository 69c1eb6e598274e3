//! Binds the member's sockets. This happens before the log is opened, so that a port conflict is reported first.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use tokio::net::{TcpListener, TcpSocket, UnixListener, UnixStream, lookup_host};

use crate::config::urls::{host_and_port, socket_path};
use crate::tls::{self, Listener, Mode};

/// The maximum number of connections that the kernel queues until they are accepted.
const BACKLOG: u32 = 1024;
/// How long a failed bind is retried at startup. DNS names and local addresses can appear after the process has
/// started.
const NAME_COMES_WITHIN: Duration = Duration::from_secs(30);
const ADDRESS_COMES_WITHIN: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Listens on every URL of a flag. The files of Unix sockets are added to `files`.
pub(crate) async fn bind(
    flag: &str,
    urls: &[String],
    mode: Option<Mode>,
    files: &mut Vec<SocketFile>,
) -> Result<Vec<(Listener, Mode)>> {
    let tcp: Vec<String> = urls.iter().filter(|url| socket_path(url).is_none()).cloned().collect();
    let tcp = bind_tcp(flag, &tcp, mode).await?;
    let mut sockets: Vec<_> = tcp.into_iter().map(|(socket, mode)| (Listener::Tcp(socket), mode)).collect();
    for url in urls {
        let Some(path) = socket_path(url) else { continue };
        let (socket, file) = bind_unix(path).await.with_context(|| format!("{flag}: cannot listen on {url}"))?;
        sockets.push((Listener::Unix(socket), tls::mode_of(mode, url)));
        files.push(file);
    }
    Ok(sockets)
}

/// The file of a Unix socket. Dropping this value deletes the file, unless another process has replaced it.
pub(crate) struct SocketFile {
    path: PathBuf,
    inode: u64,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if std::fs::symlink_metadata(&self.path).is_ok_and(|found| found.ino() == self.inode) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Binds a Unix socket. A socket file that a killed process has left behind is replaced, but any other file at `path`
/// causes an error.
async fn bind_unix(path: &str) -> Result<(UnixListener, SocketFile)> {
    if let Ok(found) = std::fs::symlink_metadata(path) {
        ensure!(
            found.file_type().is_socket(),
            "the file exists and is not a socket: remove it, or choose another path"
        );
        ensure!(
            UnixStream::connect(path).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused),
            "another process, or another URL of this member, listens there: stop it, or choose another path"
        );
        std::fs::remove_file(path).context("cannot remove the old socket file")?;
    }
    let socket = UnixListener::bind(path)
        .map_err(|error| anyhow!("{error}; choose a path of at most 100 bytes in an existing, writable directory"))?;
    Ok((socket, SocketFile { path: path.into(), inode: std::fs::symlink_metadata(path)?.ino() }))
}

/// Listens on TCP URLs. For a host name, binds each of its addresses that is local.
pub(crate) async fn bind_tcp(flag: &str, urls: &[String], mode: Option<Mode>) -> Result<Vec<(TcpListener, Mode)>> {
    let mut sockets = Vec::new();
    for url in urls {
        bind_url(flag, url, tls::mode_of(mode, url), &mut sockets).await?;
    }
    Ok(sockets.into_iter().map(|socket| (socket.listener, socket.mode)).collect())
}

/// A socket that is already bound for a flag.
struct BoundSocket {
    /// The requested address, which may have port 0.
    address: SocketAddr,
    listener: TcpListener,
    mode: Mode,
}

impl BoundSocket {
    fn is_at(&self, address: SocketAddr) -> bool {
        let is_everywhere = self.address.ip().is_unspecified() && address.ip().is_unspecified();
        // An address with port 0 never matches an existing socket, because each bind to port 0 gets a different port.
        address.port() != 0
            && self.address.port() == address.port()
            && (self.address.ip() == address.ip() || is_everywhere)
    }
}

/// Why a URL could not be bound.
#[derive(Debug)]
enum RefusedUrl {
    NoName(io::Error),
    Address(SocketAddr, io::Error),
}

impl RefusedUrl {
    /// Returns for how long after startup a bind that fails with this error is retried.
    fn passes_within(&self) -> Duration {
        match self {
            RefusedUrl::NoName(_) => NAME_COMES_WITHIN,
            RefusedUrl::Address(_, error) if is_absent(error) => ADDRESS_COMES_WITHIN,
            RefusedUrl::Address(..) => Duration::ZERO,
        }
    }

    /// Describes the error and its remedy.
    fn words(&self) -> String {
        let (address, error) = match self {
            RefusedUrl::NoName(error) => {
                return format!(
                    "the host name does not resolve ({error}); correct it, or use an address such as 0.0.0.0"
                );
            }
            RefusedUrl::Address(address, error) => (address, error),
        };
        let remedy = match error.kind() {
            ErrorKind::AddrInUse => {
                "another process, or another URL of this member, listens there: stop it, or choose another port"
            }
            ErrorKind::PermissionDenied => "choose a port above 1023, or allow this process to bind privileged ports",
            _ if is_absent(error) => {
                "no network interface of this machine has this address; use 0.0.0.0 to listen on all interfaces"
            }
            _ => "choose another address",
        };
        format!("{address}: {error}; {remedy}")
    }
}

/// Whether the error means that the machine does not have the address or does not support its address family.
fn is_absent(error: &io::Error) -> bool {
    let no_protocol = rustix::io::Errno::AFNOSUPPORT.raw_os_error();
    error.kind() == ErrorKind::AddrNotAvailable || error.raw_os_error() == Some(no_protocol)
}

async fn bind_url(flag: &str, url: &str, mode: Mode, sockets: &mut Vec<BoundSocket>) -> Result<()> {
    let host_and_port = host_and_port(url)?;
    let since = Instant::now();
    let mut is_logged = false;
    loop {
        let refused = match bind_name(&host_and_port, mode, sockets).await {
            Ok(()) => return Ok(()),
            Err(refused) => refused,
        };
        if since.elapsed() >= refused.passes_within() {
            return Err(anyhow!("{flag}: cannot listen on {url}: {}", refused.words()));
        }
        if !std::mem::replace(&mut is_logged, true) {
            let seconds = refused.passes_within().as_secs();
            tracing::warn!("{flag}: cannot listen on {url} yet: {}; trying for {seconds} s", refused.words());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn bind_name(host_and_port: &str, mode: Mode, sockets: &mut Vec<BoundSocket>) -> Result<(), RefusedUrl> {
    let (mut is_served, mut absent) = (false, None);
    for address in addresses(host_and_port).await.map_err(RefusedUrl::NoName)? {
        if let Some(socket) = sockets.iter_mut().find(|socket| socket.is_at(address)) {
            // As in etcd, an address that is listed with both http and https serves both.
            if socket.mode != mode {
                socket.mode = Mode::Preferred;
            }
            is_served = true;
            continue;
        }
        match listen(address) {
            Ok(listener) => {
                sockets.push(BoundSocket { address, listener, mode });
                is_served = true;
            }
            Err(error) if is_absent(&error) => absent = Some(RefusedUrl::Address(address, error)),
            Err(error) => return Err(RefusedUrl::Address(address, error)),
        }
    }
    match absent {
        Some(refused) if !is_served => Err(refused),
        Some(_) | None => Ok(()),
    }
}

/// Resolves a host and port. `localhost` always yields both loopback addresses, regardless of the resolver, since
/// clients may use either.
async fn addresses(host_and_port: &str) -> io::Result<Vec<SocketAddr>> {
    if let Some(port) = host_and_port.strip_prefix("localhost:").and_then(|port| port.parse().ok()) {
        return Ok(vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]);
    }
    let mut found: Vec<SocketAddr> = lookup_host(host_and_port).await?.collect();
    found.sort_unstable();
    found.dedup();
    if found.is_empty() { Err(io::Error::new(ErrorKind::NotFound, "it has no address")) } else { Ok(found) }
}

/// Listens on `address`. As in etcd, both `0.0.0.0` and `[::]` listen on all IPv4 and IPv6 addresses, so the same flags
/// work on IPv4 and IPv6 networks.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip().is_unspecified() { everywhere(address.port()) } else { on(address) }
}

fn everywhere(port: u16) -> io::Result<TcpListener> {
    match on((Ipv6Addr::UNSPECIFIED, port).into()) {
        // Fall back to IPv4 unless the port is in use, in which case it is in use for IPv4 too. Any other error means
        // that the machine has no IPv6.
        Err(error) if error.kind() != ErrorKind::AddrInUse => on((Ipv4Addr::UNSPECIFIED, port).into()),
        outcome => outcome,
    }
}

fn on(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        socket2::SockRef::from(&socket).set_only_v6(false)?;
    }
    // Without SO_REUSEADDR, the port stays unavailable for a minute after a restart.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    async fn bound(url: &str) -> Result<Vec<SocketAddr>> {
        let listeners = bind_tcp("--listen-client-urls", &[url.to_owned()], None).await?;
        Ok(listeners.iter().map(|(socket, _)| socket.local_addr().expect("bound")).collect())
    }

    /// A port that is free on both loopback addresses.
    async fn free_port() -> u16 {
        loop {
            let socket = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let port = socket.local_addr().expect("bound").port();
            if !matches!(TcpListener::bind((Ipv6Addr::LOCALHOST, port)).await, Err(error) if !is_absent(&error)) {
                return port;
            }
        }
    }

    #[tokio::test]
    async fn localhost_binds_every_available_loopback_address() {
        let port = free_port().await;
        let has_ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).await.is_ok();
        let addresses = bound(&format!("http://localhost:{port}")).await.expect("free");
        assert!(addresses.contains(&(Ipv4Addr::LOCALHOST, port).into()), "{addresses:?}");
        assert_eq!(addresses.contains(&(Ipv6Addr::LOCALHOST, port).into()), has_ipv6, "{addresses:?}");
    }

    #[tokio::test]
    async fn a_repeated_address_gets_one_socket_that_serves_both_schemes() {
        let port = free_port().await;
        for (others, mode) in [(["http"; 2], Mode::Disabled), (["https"; 2], Mode::Preferred)] {
            let urls = ["http", others[0], others[1]].map(|scheme| format!("{scheme}://127.0.0.1:{port}"));
            let sockets = bind_tcp("--listen-client-urls", &urls, None).await.expect("free");
            assert_eq!(sockets.iter().map(|(_, mode)| *mode).collect::<Vec<_>>(), [mode], "{urls:?}");
        }
    }

    #[tokio::test]
    async fn a_bind_error_names_the_flag_the_address_and_a_remedy() {
        let taken = TcpListener::bind("127.0.0.1:0").await.expect("a port").into_std().expect("a socket");
        let url = format!("http://localhost:{}", taken.local_addr().expect("bound").port());
        let in_use = format!("{:#}", bound(&url).await.expect_err("taken"));
        // The address 192.0.2.1 is reserved for documentation, so this machine does not have it.
        let absent = format!(
            "{:#}",
            bound("http://192.0.2.1:2379").await.expect_err("binding to a non-local address should fail")
        );
        for (text, words) in [(in_use, [url.as_str(), "another process"]), (absent, ["192.0.2.1:2379", "0.0.0.0"])] {
            assert!(text.contains("--listen-client-urls") && words.iter().all(|word| text.contains(word)), "{text}");
        }
    }

    #[tokio::test]
    async fn a_unix_socket_replaces_only_a_stale_socket_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("client.sock").display().to_string();
        let error = async || bind_unix(&path).await.err().expect("the path is taken").to_string();
        drop(std::os::unix::net::UnixListener::bind(&path).expect("the path is free"));
        let bound = bind_unix(&path).await.expect("the stale file is replaced");
        assert!(error().await.contains("another process"));
        drop(bound);
        std::fs::File::create_new(&path).expect("the socket file was deleted");
        assert!(error().await.contains("not a socket"));
    }

    #[tokio::test]
    async fn a_wildcard_address_listens_on_both_ipv4_and_ipv6() {
        let has_v6 = std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
        for address in [(Ipv4Addr::UNSPECIFIED, 0).into(), (Ipv6Addr::UNSPECIFIED, 0).into()] {
            let listener = listen(address).expect("a port is free");
            let port = listener.local_addr().expect("it is bound").port();
            TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect("IPv4 is served");
            if has_v6 {
                TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await.expect("IPv6 is served");
            }
            let taken = listen((Ipv4Addr::UNSPECIFIED, port).into()).expect_err("the port is taken");
            assert_eq!(taken.kind(), ErrorKind::AddrInUse);
        }
        let one = listen((Ipv4Addr::LOCALHOST, 0).into()).expect("a port is free");
        assert_eq!(one.local_addr().expect("it is bound").ip(), Ipv4Addr::LOCALHOST);
    }
}
