//! A connection that the driver and the connection's task both write to.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::tls::Stream;

/// A stream that two threads write to. The lock protects the TLS state, and is held for only one non-blocking operation
/// at a time.
#[derive(Debug)]
pub(crate) struct SharedSocket {
    stream: Mutex<Stream>,
    written_bytes: AtomicU64,
}

impl SharedSocket {
    pub(super) fn new(stream: Stream) -> SharedSocket {
        SharedSocket { stream: Mutex::new(stream), written_bytes: AtomicU64::new(0) }
    }

    /// The number of bytes that the stream has accepted since the handshake.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    fn count(&self, bytes: usize) -> usize {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        bytes
    }

    fn lock(&self) -> MutexGuard<'_, Stream> {
        self.stream.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes without waiting. Returns the number of bytes that the stream accepted, and whether all of `bytes` were
    /// written and flushed. If they were not, the connection's task must write the remainder and flush. The task then
    /// also detects a broken connection.
    ///
    /// The connection's task must not be writing at the same time, because this call can replace the task's waker.
    pub(super) fn write_now(&self, bytes: &[u8]) -> (usize, bool) {
        let Ok(mut stream) = self.stream.try_lock() else { return (0, false) };
        let mut context = Context::from_waker(Waker::noop());
        let Poll::Ready(Ok(written)) = Pin::new(&mut *stream).poll_write(&mut context, bytes) else {
            return (0, false);
        };
        let is_flushed = matches!(Pin::new(&mut *stream).poll_flush(&mut context), Poll::Ready(Ok(())));
        (self.count(written), is_flushed && written == bytes.len())
    }
}

impl AsyncRead for &SharedSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for &SharedSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.lock()).poll_write(context, bytes).map_ok(|written| self.count(written))
    }
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_flush(context)
    }
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_shutdown(context)
    }
}
