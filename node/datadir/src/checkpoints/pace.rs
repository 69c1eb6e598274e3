//! Throttles a non-urgent checkpoint so that it does not compete with writes for the disk and CPU.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// With 1 MiB chunks, a fully throttled checkpoint writes at most 20 MiB per second.
const PAUSE: Duration = Duration::from_millis(50);

/// Shared by the thread that asked for a checkpoint and the thread that writes it.
#[derive(Clone, Default, Debug)]
pub struct CheckpointPace(Arc<AtomicBool>);

impl CheckpointPace {
    /// Asks for one pause. The checkpoint returns to full speed when the requests stop.
    pub fn give_way(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub fn take_pause(&self) -> Option<Duration> {
        self.0.swap(false, Ordering::Relaxed).then_some(PAUSE)
    }
}
