//! Coalesces responses that become ready at about the same time into one write to the connection.
//!
//! A commit completes many requests at once, and each response wakes the connection's writer task. If that task wrote
//! each response immediately, every response would cost a system call and a packet on both server and client. The
//! writer task therefore yields once before a small write, so that the other ready tasks can add their responses.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The writer task yields once before it flushes fewer bytes than this. It does not yield for larger writes, because
/// `h2` writes a large response frame by frame, which would cause one yield per frame.
const LITTLE: usize = 1 << 10;
/// At this size and above, copying data into the buffer costs more than a separate write.
const LARGE: usize = 4 << 10;

/// A connection that buffers small writes. It reports that it does not support vectored writes, so that `h2` combines
/// small frames itself.
#[derive(Debug)]
pub(crate) struct Gathered<S> {
    stream: S,
    held: BytesMut,
    /// Whether the task has already yielded once since the current bytes were buffered.
    has_waited: bool,
}

impl<S: AsyncWrite + Unpin> Gathered<S> {
    pub(crate) fn new(stream: S) -> Gathered<S> {
        Gathered { stream, held: BytesMut::new(), has_waited: false }
    }

    pub(crate) fn stream(&self) -> &S {
        &self.stream
    }

    /// Writes the buffered bytes and then `bytes`. Returns how many of `bytes` were written.
    fn poll_release(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        while !self.held.is_empty() {
            let parts = [io::IoSlice::new(&self.held), io::IoSlice::new(bytes)];
            let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, &parts))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let of_held = written.min(self.held.len());
            self.held.advance(of_held);
            if written > of_held {
                self.rest();
                return Poll::Ready(Ok(written - of_held));
            }
        }
        self.rest();
        if bytes.is_empty() { Poll::Ready(Ok(0)) } else { Pin::new(&mut self.stream).poll_write(context, bytes) }
    }

    /// Frees the buffer, so that an idle connection holds no memory for it.
    fn rest(&mut self) {
        self.held = BytesMut::new();
        self.has_waited = false;
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gathered<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.held.len() + bytes.len() >= LARGE {
            return this.poll_release(context, bytes);
        }
        this.held.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let is_little = (1..LITTLE).contains(&this.held.len());
        if is_little && !std::mem::replace(&mut this.has_waited, true) {
            // Yield to the other tasks. A task that wakes itself is rescheduled at the back of the run queue.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(this.poll_release(context, &[]))?;
        Pin::new(&mut this.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_release(context, &[]))?;
        Pin::new(&mut this.stream).poll_shutdown(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Gathered<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;

    /// Writes and flushes within one poll, as a connection task does. `Pending` means that the flush yielded.
    fn write_and_flush(stream: &mut Gathered<DuplexStream>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<()> {
        let written = Pin::new(&mut *stream).poll_write(context, bytes);
        assert!(matches!(written, Poll::Ready(Ok(length)) if length == bytes.len()));
        Pin::new(stream).poll_flush(context).map(|flushed| flushed.expect("the other side reads"))
    }

    #[tokio::test]
    async fn small_writes_are_coalesced_and_large_writes_are_sent_immediately() {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let mut gathered = Gathered::new(near);
        let mut turns =
            [(100, true), (100, false), (LITTLE, false), (LITTLE, false), (10, true), (10, false)].into_iter();
        let mut read = vec![0; 1 << 20];
        let mut arrived = Vec::new();
        for (length, waits) in turns.by_ref() {
            let flushed =
                std::future::poll_fn(|context| Poll::Ready(write_and_flush(&mut gathered, context, &vec![1; length])))
                    .await;
            assert_eq!(flushed.is_pending(), waits, "{length} bytes");
            if !waits {
                arrived.push(far.read(&mut read).await.expect("the read succeeds"));
            }
        }
        assert_eq!(arrived, [200, LITTLE, LITTLE, 20]);
    }

    #[tokio::test]
    async fn bytes_arrive_complete_and_in_order_with_a_slow_reader() {
        let (near, mut far) = tokio::io::duplex(1_000);
        let mut gathered = Gathered::new(near);
        let sizes = [1, 9, LARGE, 100, 3 * LARGE, LITTLE, LARGE - 1, 7];
        let sent: Vec<u8> = (0..sizes.iter().sum::<usize>()).map(|at| (at % 251) as u8).collect();
        let reading = tokio::spawn(async move {
            let mut all = Vec::new();
            far.read_to_end(&mut all).await.map(|_| all)
        });
        let mut rest = &sent[..];
        for size in sizes {
            let (part, after) = rest.split_at(size);
            gathered.write_all(part).await.expect("the write succeeds");
            if size % 2 == 1 {
                gathered.flush().await.expect("the flush succeeds");
            }
            rest = after;
        }
        gathered.shutdown().await.expect("shutdown flushes the buffer");
        drop(gathered);
        assert_eq!(reading.await.expect("the reader does not panic").expect("the read succeeds"), sent);
    }
}
