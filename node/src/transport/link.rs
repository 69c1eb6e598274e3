//! Outgoing connections to other members.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::BytesMut;
use quorate_member::objection::REDIAL_US;
use quorate_member::{MemberInput, is_stale_copy_refusal};
use quorate_proto::quorate::v1::peer_contact::Failure;
use quorate_raft::frame as envelope;
use quorate_raft::types::MemberId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::mpsc;

use super::contact::ContactError;
use super::frame::{ConnectionPurpose, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, Frame, Hello, IdentityMessage};
use super::shared::SharedSocket;
use super::{ConnectionLine, Local, Queued, Refused};
use crate::config::urls::host_and_port;
use crate::mailbox::channels::DriverInput;
use crate::system::clock;
use crate::tls::{ListenerGroup, Mode, Stream};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection is closed if sent data stays unacknowledged for this long.
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(4);
/// The first and the longest pause between connection attempts. The pause doubles after each attempt. It is no longer
/// after a refusal, because the next process at that address may be waiting for this member's objection.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_micros(REDIAL_US));
/// Queued frames are combined into writes of about this size.
const WRITE_BYTES: usize = 1 << 20;
const ERROR_CHARS_MAX: usize = 400;

/// Reads one frame.
pub(crate) async fn read_frame(stream: &mut (impl AsyncReadExt + Unpin)) -> Result<Frame> {
    read_frame_within(stream, FRAME_BYTES_MAX).await
}

/// Reads a frame from a caller that has not been accepted as a member.
pub(super) async fn read_small_frame(stream: &mut Stream) -> Result<Frame> {
    read_frame_within(stream, crate::system::connections::HANDSHAKE_BYTES).await
}

async fn read_frame_within(stream: &mut (impl AsyncReadExt + Unpin), bytes_max: usize) -> Result<Frame> {
    let mut header = [0; FRAME_HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let mut body = BytesMut::zeroed(envelope::body_bytes(header, bytes_max)?);
    stream.read_exact(&mut body).await?;
    envelope::check(header, &body)?;
    Ok(Frame::decode(body.freeze())?)
}

pub(crate) async fn write_frame(stream: &mut (impl AsyncWriteExt + Unpin), frame: &Frame) -> Result<()> {
    let mut out = BytesMut::new();
    frame.encode(&mut out);
    stream.write_all(&out).await?;
    // Flush, because TLS can buffer the end of a write.
    Ok(stream.flush().await?)
}

/// Connects and completes the handshake. If the peer refuses, the error has its reason.
pub(super) async fn connect(urls: &[String], peer_tls: &ListenerGroup, hello: &Hello) -> Result<Stream> {
    connect_as(urls, peer_tls, Dialer { hello, local: None }).await
}

/// The connecting side of a handshake.
#[derive(Clone, Copy)]
struct Dialer<'a> {
    hello: &'a Hello,
    /// The transport's shared state. It is set only for control and bulk connections, whose handshake can include
    /// [`IdentityMessage`]s.
    local: Option<&'a Arc<Local>>,
}

async fn connect_as(urls: &[String], peer_tls: &ListenerGroup, caller: Dialer<'_>) -> Result<Stream> {
    let mut last = anyhow::anyhow!("no address is known");
    for url in urls {
        let connected = match addresses(url).await {
            Ok(addresses) => connect_any(url, addresses, peer_tls, caller).await,
            Err(error) => Err(error.context(Unresolved)),
        };
        match connected {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error.context(format!("peer URL {url}")),
        }
    }
    Err(last)
}

#[derive(Debug, thiserror::Error)]
#[error("the name does not resolve")]
struct Unresolved;

#[derive(Debug, thiserror::Error)]
#[error("no answer within {} s", CONNECT_TIMEOUT.as_secs())]
struct ConnectTimedOut;

/// Classifies the error of a connection attempt.
pub(super) fn contact_error(error: &anyhow::Error) -> ContactError {
    let is_of_rustls = |error: &io::Error| error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
    let is_revoked = error.downcast_ref::<NoTls>().is_some_and(|tls| tls.0.kind() == io::ErrorKind::PermissionDenied);
    let failure = if error.is::<RefusedByPeer>() {
        Failure::Rejected
    } else if is_revoked || error.chain().filter_map(|cause| cause.downcast_ref()).any(is_of_rustls) {
        Failure::Tls
    } else if error.is::<Unresolved>() {
        Failure::NameUnresolved
    } else if error.is::<ConnectTimedOut>() {
        Failure::NoResponse
    } else {
        Failure::ConnectionFailed
    };
    (failure, reportable(&format!("{error:#}")))
}

/// Limits a text that can come from whatever listens at a peer's address.
pub(super) fn reportable(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(ERROR_CHARS_MAX).collect()
}

/// Resolves the host name of a URL. The result is not cached, because a restarted pod has a new address.
pub(crate) async fn addresses(url: &str) -> Result<Vec<SocketAddr>> {
    let found = tokio::time::timeout(CONNECT_TIMEOUT, lookup_host(host_and_port(url)?)).await;
    let found = found.with_context(|| format!("no address within {} s", CONNECT_TIMEOUT.as_secs()))??;
    Ok(found.collect())
}

/// Tries each address of a URL in turn, with a separate timeout for each. A DNS name that covers all members also
/// resolves to this member, which may accept the connection but not respond yet. Such an address must not prevent the
/// other addresses from being tried.
async fn connect_any(
    url: &str,
    addresses: Vec<SocketAddr>,
    peer_tls: &ListenerGroup,
    caller: Dialer<'_>,
) -> Result<Stream> {
    let mut last = anyhow::anyhow!("the host name does not resolve to any address");
    for address in addresses {
        match tokio::time::timeout(CONNECT_TIMEOUT, dial(url, address, peer_tls, caller)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => last = error,
            Err(_) => last = ConnectTimedOut.into(),
        }
    }
    Err(last)
}

/// Disables Nagle's algorithm, and detects a peer that has vanished without closing the connection.
pub(super) fn tune(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    socket.set_tcp_keepalive(
        &socket2::TcpKeepalive::new().with_time(UNACKNOWLEDGED_TIMEOUT / 2).with_interval(UNACKNOWLEDGED_TIMEOUT / 4),
    )?;
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_TIMEOUT))
}

#[derive(Debug, thiserror::Error)]
#[error("refused: {}", .0.why)]
struct RefusedByPeer(Refused);

async fn dial(url: &str, address: SocketAddr, peer_tls: &ListenerGroup, caller: Dialer<'_>) -> Result<Stream> {
    match introduced(url, address, peer_tls, peer_tls.mode, caller).await {
        // Fall back to plain text. A peer without TLS closes the connection instead of answering the ClientHello.
        Err(error) if peer_tls.mode == Mode::Preferred && is_no_tls(&error) => {
            introduced(url, address, peer_tls, Mode::Disabled, caller).await
        }
        introduced => introduced,
    }
}

/// Whether the error means that the peer does not support TLS. An invalid certificate does not count, and never causes
/// a fallback to plain text.
fn is_no_tls(error: &anyhow::Error) -> bool {
    let Some(error) = error.downcast_ref::<NoTls>() else { return false };
    matches!(error.0.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
}

#[derive(Debug, thiserror::Error)]
#[error("TLS")]
pub(crate) struct NoTls(#[source] pub io::Error);

async fn introduced(
    url: &str,
    address: SocketAddr,
    peer_tls: &ListenerGroup,
    mode: Mode,
    caller: Dialer<'_>,
) -> Result<Stream> {
    let host_and_port = host_and_port(url)?;
    let stream = TcpStream::connect(address).await?;
    tune(&stream)?;
    let mut stream = match mode {
        Mode::Disabled => Stream::Plain(stream),
        Mode::Preferred | Mode::Required => {
            let host = host_and_port.rsplit_once(':').map_or(host_and_port.as_str(), |(host, _)| host);
            peer_tls.secured(stream, host).await?.map_err(NoTls)?
        }
    };
    write_frame(&mut stream, &Frame::Hello(Box::new(caller.hello.clone()))).await?;
    loop {
        match (read_frame(&mut stream).await?, caller.local) {
            (Frame::Welcome { refusal: None }, _) => return Ok(stream),
            (Frame::Welcome { refusal: Some(why) }, local) => {
                // The process at this address may have replaced a member that lost its disk, so tell it whether that
                // member has run.
                let mut starts = local.map(|local| local.identities.known_starts()).unwrap_or_default();
                starts.retain(|start| start.member == caller.hello.to);
                if !starts.is_empty() {
                    // Releases before 0.6 have already closed the connection.
                    let _ = write_frame(&mut stream, &Frame::Identity(IdentityMessage::KnownStarts(starts))).await;
                }
                return Err(RefusedByPeer(why).into());
            }
            (Frame::Identity(IdentityMessage::KnownStarts(starts)), Some(local)) => {
                let local = local.clone();
                tokio::task::spawn_blocking(move || local.identities.merge(&starts))
                    .await?
                    .map_err(anyhow::Error::msg)?;
            }
            (Frame::Identity(IdentityMessage::NonceRequest { generation }), Some(local)) => {
                let nonce = local.identities.own_nonce_at(generation);
                write_frame(&mut stream, &Frame::Identity(IdentityMessage::NonceResponse { nonce })).await?;
            }
            _ => bail!("unexpected response to the hello"),
        }
    }
}

/// Keeps one connection to `to` open until its queue is closed.
pub(super) async fn keep(
    local: Arc<Local>,
    to: MemberId,
    purpose: ConnectionPurpose,
    line: Arc<ConnectionLine>,
    mut queued: mpsc::UnboundedReceiver<Queued>,
) {
    let hello = Hello { purpose, to, ..local.hello.clone() };
    let mut restarts = local.peer_restarts.of(to);
    let mut pause = BACKOFF.0;
    let mut last_logged = String::new();
    while !queued.is_closed() {
        let urls = local.urls_of(to);
        let connected = tokio::select! {
            connected = connect_as(&urls, &local.peer_tls, Dialer { hello: &hello, local: Some(&local) }) => connected,
            // The peer has restarted, so its name may resolve to a new address.
            () = restarts.next() => {
                pause = BACKOFF.0;
                continue;
            }
        };
        line.traffic.contact().note(clock::now(), purpose, connected.as_ref().err().map(contact_error));
        match connected {
            Ok(stream) => {
                // Keep etcd's wording for this message, because third-party start scripts wait for it.
                tracing::info!(%to, ?purpose, "established TCP streaming connection with remote peer");
                // Discard any frames that the driver queued for the previous connection after that connection had
                // ended.
                discard(&line, &mut queued);
                (pause, last_logged) = (BACKOFF.0, String::new());
                let socket = Arc::new(SharedSocket::new(stream));
                line.stream.store(Some(socket.clone()));
                let ended = carry(line.traffic.counted(&*socket), &line, &mut queued).await;
                line.stream.store(None);
                line.traffic.contact().note(clock::now(), purpose, Some(contact_error(&ended)));
                discard(&line, &mut queued);
                tracing::debug!(%to, ?purpose, "connection ended: {ended:#}");
                if purpose == ConnectionPurpose::Bulk {
                    local.inbox.post(MemberInput::PeerGone { peer: to });
                }
            }
            Err(error) => {
                let text = format!("{error:#}");
                if text != last_logged {
                    tracing::info!(%to, ?purpose, "cannot connect: {text}");
                    last_logged = text;
                }
                if let Some(RefusedByPeer(refused)) = error.downcast_ref::<RefusedByPeer>()
                    && (refused.halts || is_stale_copy_refusal(&refused.why))
                {
                    return local.inbox.post(DriverInput::Halt { why: format!("member {to} says: {}", refused.why) });
                }
            }
        }
        pause = tokio::select! {
            () = tokio::time::sleep(pause) => (pause * 2).min(BACKOFF.1),
            () = restarts.next() => BACKOFF.0,
        };
    }
}

/// Drops the data that was queued for a closed connection. That data is stale, and may start in the middle of a frame.
fn discard(line: &ConnectionLine, queued: &mut mpsc::UnboundedReceiver<Queued>) {
    while let Ok(stale) = queued.try_recv() {
        line.queued_bytes.fetch_sub(stale.size_bytes(), Ordering::Release);
    }
}

/// Writes queued frames until the connection breaks, and returns the reason.
async fn carry(
    stream: impl AsyncRead + AsyncWrite,
    line: &ConnectionLine,
    queued: &mut mpsc::UnboundedReceiver<Queued>,
) -> anyhow::Error {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut out = BytesMut::with_capacity(64 << 10);
    let mut nothing = [0; 1];
    loop {
        tokio::select! {
            biased;
            first = queued.recv() => {
                let Some(first) = first else { return anyhow::anyhow!("the member is stopping") };
                out.clear();
                let mut bytes = 0;
                let mut next = Some(first);
                while let Some(one) = next {
                    bytes += one.size_bytes();
                    match one {
                        Queued::Frame(frame) => frame.encode(&mut out),
                        Queued::Rest(rest) => out.extend_from_slice(&rest),
                    }
                    next = if out.len() < WRITE_BYTES { queued.try_recv().ok() } else { None };
                }
                let written = write_all(&mut writer, &out).await;
                // Decrement the counter only after the write, because the driver writes directly to the stream whenever
                // the counter is zero.
                line.queued_bytes.fetch_sub(bytes, Ordering::Release);
                if let Err(error) = written {
                    return error.into();
                }
            }
            // The peer never sends on this connection, so this read returns only when the connection closes.
            read = reader.read(&mut nothing) => match read {
                Ok(0) => return anyhow::anyhow!("closed by the peer"),
                Ok(_) => return anyhow::anyhow!("the peer sent unexpected data"),
                Err(error) => return error.into(),
            },
        }
    }
}

async fn write_all(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    writer.write_all(bytes).await?;
    writer.flush().await
}

/// Whether a member accepts connections at one of `urls`, with or without a quorum.
pub(crate) async fn is_running(urls: &[String], peer_tls: &ListenerGroup, token_hash: u64) -> bool {
    connect(urls, peer_tls, &Hello::anonymous(ConnectionPurpose::Members, token_hash)).await.is_ok()
}

/// Requests the configuration from the first of `urls` that accepts a connection.
pub(crate) async fn ask_members(urls: &[String], peer_tls: &ListenerGroup, hello: &Hello) -> Result<Frame> {
    let hello = Hello { purpose: ConnectionPurpose::Members, ..hello.clone() };
    let mut stream = connect(urls, peer_tls, &hello).await?;
    tokio::time::timeout(CONNECT_TIMEOUT, read_frame(&mut stream)).await.context("no answer")?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Role;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn an_unresponsive_peer_address_does_not_block_the_next_address() {
        let silent = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let other = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let addresses = [&silent, &other].map(|l| l.local_addr().expect("bound")).to_vec();
        tokio::spawn(async move {
            let (mut stream, _) = other.accept().await.expect("it is asked");
            let hello = read_frame(&mut stream).await.expect("a frame");
            assert!(matches!(hello, Frame::Hello(_)));
            write_frame(&mut stream, &Frame::Welcome { refusal: None }).await.expect("it listens");
        });
        let hello = Hello::anonymous(ConnectionPurpose::Members, 0);
        let connected = connect_any(
            "http://members:2380",
            addresses,
            &ListenerGroup::plain(Role::Peer),
            Dialer { hello: &hello, local: None },
        )
        .await;
        assert!(connected.is_ok(), "{:?}", connected.err());
    }
}
