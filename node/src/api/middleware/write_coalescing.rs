//! Answers that are ready at about the same time leave a connection together.
//!
//! A commit answers many clients at once, and each answer wakes the task that writes to its connection. That task runs next, ahead of
//! the other answers, so each would have a call to the operating system and a packet of its own, here and at the client. So before
//! it writes little, it lets everything run once that is ready already.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Less than this waits for more. What is larger, `h2` writes frame by frame, and each would wait anew.
const LITTLE: usize = 1 << 10;
/// From here on it costs more to copy than to write.
const LARGE: usize = 4 << 10;

/// A connection as `hyper` needs it. Says that it takes no vectors of buffers: `h2` then puts small frames together itself.
#[derive(Debug)]
pub(crate) struct Gathered<S> {
    stream: S,
    held: BytesMut,
    /// Everybody who was ready has had a turn since the first of what is held came.
    has_waited: bool,
}

impl<S: AsyncWrite + Unpin> Gathered<S> {
    pub(crate) fn new(stream: S) -> Gathered<S> {
        Gathered { stream, held: BytesMut::new(), has_waited: false }
    }

    pub(crate) fn stream(&self) -> &S {
        &self.stream
    }

    /// Writes what is held and then `bytes`; gives how many of `bytes` went.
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

    /// A connection at rest holds no memory for this.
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
            // Woken while it runs, a task goes to the end of the line.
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

    /// Writes in one poll, as a connection does in one turn of its task; tells whether its flush waits for others.
    fn write_and_flush(stream: &mut Gathered<DuplexStream>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<()> {
        let written = Pin::new(&mut *stream).poll_write(context, bytes);
        assert!(matches!(written, Poll::Ready(Ok(length)) if length == bytes.len()));
        Pin::new(stream).poll_flush(context).map(|flushed| flushed.expect("the other side reads"))
    }

    #[tokio::test]
    async fn what_is_little_leaves_with_what_others_had_ready_and_what_is_more_leaves_at_once() {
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
                arrived.push(far.read(&mut read).await.expect("it has arrived"));
            }
        }
        assert_eq!(arrived, [200, LITTLE, LITTLE, 20]);
    }

    #[tokio::test]
    async fn nothing_is_lost_or_out_of_order_whatever_the_sizes_and_however_slow_the_reader() {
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
            gathered.write_all(part).await.expect("it is taken");
            if size % 2 == 1 {
                gathered.flush().await.expect("it is written");
            }
            rest = after;
        }
        gathered.shutdown().await.expect("what is held goes out first");
        drop(gathered);
        assert_eq!(reading.await.expect("it reads").expect("to the end"), sent);
    }
}
