//! Delivers data at a given time, which the kernel's netem could also do if it were available everywhere.

use std::io;
use std::time::Instant;

use tokio::io::AsyncWriteExt;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::mpsc;

/// This many chunks can wait at once, so that a delay does not reduce the throughput.
const CHUNKS_MAX: usize = 1024;

/// Takes chunks of data, each with the time at which it is due.
pub(super) type DelayQueue = mpsc::Sender<(Instant, Vec<u8>)>;

/// Returns a queue, and a future that writes its chunks in order and then ends the stream.
pub(super) fn delayed(mut to: OwnedWriteHalf) -> (DelayQueue, impl Future<Output = io::Result<()>>) {
    let (queue, mut chunks): (DelayQueue, _) = mpsc::channel(CHUNKS_MAX);
    let deliver = async move {
        #[cfg(target_os = "linux")]
        let timer = fine_timer::create()?;
        while let Some((due, bytes)) = chunks.recv().await {
            let left = due.saturating_duration_since(Instant::now());
            if !left.is_zero() {
                #[cfg(target_os = "linux")]
                fine_timer::sleep(&timer, left).await?;
                #[cfg(not(target_os = "linux"))]
                tokio::time::sleep(left).await;
            }
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };
    (queue, deliver)
}

/// Tokio's timers have millisecond resolution, which is too coarse for a delay of one millisecond.
#[cfg(target_os = "linux")]
mod fine_timer {
    use std::io;
    use std::os::fd::OwnedFd;
    use std::time::Duration;

    use rustix::time::{self, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
    use tokio::io::Interest;
    use tokio::io::unix::AsyncFd;

    #[allow(deprecated, reason = "the replacement is unsafe for the sake of borrowed descriptors; this one is owned")]
    pub fn create() -> io::Result<AsyncFd<OwnedFd>> {
        AsyncFd::new(time::timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?)
    }

    pub async fn sleep(timer: &AsyncFd<OwnedFd>, length: Duration) -> io::Result<()> {
        let once =
            Itimerspec { it_interval: Timespec::default(), it_value: length.try_into().map_err(io::Error::other)? };
        time::timerfd_settime(timer, TimerfdTimerFlags::empty(), &once)?;
        timer.async_io(Interest::READABLE, |timer| Ok(rustix::io::read(timer, &mut [0; 8])?)).await.map(drop)
    }
}
