//! An accepted connection. It counts against the connection limit and is closed after an idle timeout.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};
use tonic::transport::server::Connected;

use super::{CallRights, ClientAddress, Facts, Stream};
use crate::system::connections::ConnectionSlot;

/// The idle timeout. A live client answers keepalive pings, so it sends data at least once a minute.
const SILENCE_MAX: Duration = Duration::from_secs(150);

/// Where a connection comes from.
#[derive(Debug)]
pub(crate) struct ConnectionOrigin {
    pub address: ClientAddress,
    /// The common name of the verified client certificate.
    pub certificate: Option<Bytes>,
}

#[derive(Debug)]
pub(crate) struct Served {
    stream: Stream,
    pub origin: Arc<ConnectionOrigin>,
    _slot: ConnectionSlot,
    caller: CallRights,
    heard: Instant,
    silence_max: Duration,
    look: Pin<Box<Sleep>>,
}

impl Served {
    pub(super) fn new(stream: Stream, address: ClientAddress, slot: ConnectionSlot, caller: CallRights) -> Served {
        Served { caller, ..Served::within(SILENCE_MAX, stream, address, slot) }
    }

    fn within(silence_max: Duration, stream: Stream, address: ClientAddress, slot: ConnectionSlot) -> Served {
        let leaf = match &stream {
            Stream::Plain(_) => None,
            Stream::Tls(connection) => connection.peer_certificates().first(),
        };
        let name = leaf.and_then(|leaf| Facts::of(leaf).ok()).map(|facts| facts.common_name);
        let certificate = name.filter(|name| !name.is_empty()).map(Bytes::from);
        let origin = Arc::new(ConnectionOrigin { address, certificate });
        let look = Box::pin(tokio::time::sleep(silence_max));
        Served { stream, origin, _slot: slot, caller: CallRights::All, heard: Instant::now(), silence_max, look }
    }

    /// Completes when nothing has been received for the idle timeout.
    fn poll_silence(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.look.as_mut().poll(context));
            let due = self.heard + self.silence_max;
            if Instant::now() >= due {
                return Poll::Ready(());
            }
            self.look.as_mut().reset(due);
        }
    }
}

impl AsyncRead for Served {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let served = self.get_mut();
        if let Poll::Ready(read) = Pin::new(&mut served.stream).poll_read(context, buffer) {
            served.heard = Instant::now();
            return Poll::Ready(read);
        }
        served.poll_silence(context).map(|()| Err(ErrorKind::TimedOut.into()))
    }
}

impl AsyncWrite for Served {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(context, bytes)
    }
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(context, parts)
    }
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

impl Connected for Served {
    type ConnectInfo = CallRights;

    fn connect_info(&self) -> CallRights {
        self.caller.clone()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::system::connections::ConnectionSlots;

    #[tokio::test]
    async fn an_idle_connection_times_out_and_frees_its_slot() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let mut dialled = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connects");
        let slots = ConnectionSlots::new(1);
        let slot = slots.take().expect("free");
        let (stream, address) = listener.accept().await.expect("accepts");
        let mut served =
            Served::within(Duration::from_millis(50), Stream::Plain(stream), ClientAddress::Tcp(address), slot);
        dialled.write_all(b"PRI").await.expect("writes");
        let mut said = [0; 4];
        let ended = served.read_exact(&mut said).await.expect_err("the fourth byte never comes");
        assert_eq!((ended.kind(), &said[..3]), (ErrorKind::TimedOut, &b"PRI"[..]));
        assert!(slots.take().is_none());
        drop(served);
        assert!(slots.take().is_some());
    }
}
