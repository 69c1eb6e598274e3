//! The member's own threads.

use std::sync::LazyLock;

use anyhow::{Context, Result};
use quorate_member::sizing::worker_threads;

/// Spawns a named thread. A panic in it aborts the process, because a partly working member is worse than a stopped
/// member.
pub(crate) fn spawn<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> Result<std::thread::JoinHandle<T>> {
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(|| abort_on_panic(body))
        .with_context(|| format!("cannot start thread {name}"))
}

/// Runs `body`, and aborts the process if it panics, even on a thread that would catch the panic.
pub(crate) fn abort_on_panic<T>(body: impl FnOnce() -> T) -> T {
    let abort_guard = AbortOnPanic;
    let value = body();
    std::mem::forget(abort_guard);
    value
}

/// Runs `work` at low priority on a new thread. A pooled thread is not used, because it could not raise its priority
/// again afterwards.
pub(crate) fn spawn_low_priority(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(|| {
        quorate_process::lower_thread_priority();
        work();
    });
    spawned.map(drop)
}

/// See [`worker_threads`]. The operator restarts a member if a new CPU limit changes this number.
pub(crate) fn half_of_cores() -> usize {
    static HALF: LazyLock<usize> =
        LazyLock::new(|| worker_threads(std::thread::available_parallelism().map_or(1, usize::from)));
    *HALF
}

struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        // The panic hook has already logged the message.
        std::process::abort();
    }
}
