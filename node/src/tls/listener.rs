//! Listening TCP and Unix sockets, and the addresses of their clients.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UnixListener};

#[derive(Debug)]
pub enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ClientAddress {
    Tcp(SocketAddr),
    /// The client of a Unix socket has no address, but the kernel reports the client's user and process.
    Unix {
        uid: u32,
        pid: i32,
    },
}

impl Listener {
    /// Accepts a connection. A TCP connection sends keepalive probes after it has been idle for the duration
    /// `keepalive`.
    pub(super) async fn accept(&self, keepalive: Duration) -> io::Result<(TcpStream, ClientAddress)> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, address) = listener.accept().await?;
                stream.set_nodelay(true)?;
                socket2::SockRef::from(&stream)
                    .set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(keepalive))?;
                Ok((stream, ClientAddress::Tcp(SocketAddr::new(address.ip().to_canonical(), address.port()))))
            }
            Listener::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                let client = stream.peer_cred()?;
                // Wrap the Unix socket as a `TcpStream`. The layers above only read, peek, write and shut down, which
                // are the same system calls for every stream socket. Using one type avoids compiling the TLS and HTTP
                // layers twice.
                let stream = TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())?;
                Ok((stream, ClientAddress::Unix { uid: client.uid(), pid: client.pid().unwrap_or_default() }))
            }
        }
    }

    /// Whether only processes of this machine can connect.
    pub(crate) fn is_local(&self) -> io::Result<bool> {
        match self {
            Listener::Tcp(listener) => Ok(listener.local_addr()?.ip().to_canonical().is_loopback()),
            Listener::Unix(_) => Ok(true),
        }
    }

    pub(crate) fn try_clone(&self) -> io::Result<Listener> {
        Ok(match self {
            Listener::Tcp(listener) => {
                Listener::Tcp(TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?)
            }
            Listener::Unix(listener) => {
                Listener::Unix(UnixListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?)
            }
        })
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = match self {
            Listener::Tcp(listener) => listener.local_addr().ok().map(|address| address.to_string()),
            Listener::Unix(listener) => listener
                .local_addr()
                .ok()
                .and_then(|address| Some(format!("unix://{}", address.as_pathname()?.display()))),
        };
        f.write_str(address.as_deref().unwrap_or("unknown"))
    }
}

impl ClientAddress {
    pub(crate) fn ip(self) -> Option<IpAddr> {
        match self {
            ClientAddress::Tcp(address) => Some(address.ip()),
            ClientAddress::Unix { .. } => None,
        }
    }
}

impl fmt::Display for ClientAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientAddress::Tcp(address) => write!(f, "{address}"),
            ClientAddress::Unix { uid, pid } => write!(f, "unix:uid={uid},pid={pid}"),
        }
    }
}
