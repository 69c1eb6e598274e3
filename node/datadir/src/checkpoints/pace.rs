//! Throttles a checkpoint so that it competes less with writes for the disk and CPU, or cancels it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// The pause after each chunk of a throttled checkpoint. With 1 MiB chunks, a fully throttled checkpoint writes at most
/// 20 MiB per second.
const PAUSE: Duration = Duration::from_millis(50);
/// Bytes written between flushes while no client waits for the disk.
const FLUSH_BYTES: usize = 8 << 20;
/// Bytes written between flushes while clients write. A flush of the log may have to wait for this much checkpoint
/// data.
const SHARED_FLUSH_BYTES: usize = 256 << 10;
/// The number of chunks that are written with small flushes after each call of [`CheckpointPace::share_disk`].
const SHARED_CHUNKS: u32 = 16;

/// The error of a checkpoint that has stopped after [`CheckpointPace::cancel`]. The previous checkpoint stays current.
#[derive(Debug, thiserror::Error)]
#[error("the checkpoint was cancelled")]
pub struct CheckpointCancelled;

/// Requests to a running checkpoint, shared by the thread that requested the checkpoint and the thread that writes it.
#[derive(Clone, Default, Debug)]
pub struct CheckpointPace(Arc<PaceRequests>);

#[derive(Default, Debug)]
struct PaceRequests {
    pause: AtomicBool,
    is_cancelled: AtomicBool,
    /// The number of further chunks to write with small flushes.
    shared_chunks: AtomicU32,
    written_bytes: AtomicU64,
}

impl CheckpointPace {
    /// How much of the checkpoint has been written.
    pub fn written_bytes(&self) -> u64 {
        self.0.written_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn add_written(&self, bytes: u64) {
        self.0.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Stops the checkpoint before its next chunk, which releases the state that it holds in memory.
    pub fn cancel(&self) {
        self.0.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub fn is_cancelled(&self) -> bool {
        self.0.is_cancelled.load(Ordering::Relaxed)
    }

    /// Requests one pause in writing the checkpoint. Writing returns to full speed when the requests stop.
    pub fn give_way(&self) {
        self.0.pause.store(true, Ordering::Relaxed);
    }

    pub fn take_pause(&self) -> Option<Duration> {
        self.0.pause.swap(false, Ordering::Relaxed).then_some(PAUSE)
    }

    /// Requests that the checkpoint be flushed in small batches, so that it delays log flushes less. The checkpoint
    /// returns to large batches soon after these requests stop.
    pub fn share_disk(&self) {
        self.0.shared_chunks.store(SHARED_CHUNKS, Ordering::Relaxed);
    }

    /// The number of bytes between flushes for the next chunk.
    pub(super) fn take_flush_bytes(&self) -> usize {
        let left = self.0.shared_chunks.load(Ordering::Relaxed);
        self.0.shared_chunks.store(left.saturating_sub(1), Ordering::Relaxed);
        if left > 0 { SHARED_FLUSH_BYTES } else { FLUSH_BYTES }
    }
}
