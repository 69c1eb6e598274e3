//! Named threads that abort the process if they panic.

use anyhow::{Context, Result};

/// Spawns a named thread. A panic in it aborts the process, because a partly working member is worse than a stopped member.
pub(crate) fn spawn<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> Result<std::thread::JoinHandle<T>> {
    let guarded = move || {
        let abort_guard = AbortOnPanic;
        let value = body();
        std::mem::forget(abort_guard);
        value
    };
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(guarded)
        .with_context(|| format!("cannot start thread {name}"))
}

struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        // The panic hook has already logged the message.
        std::process::abort();
    }
}
