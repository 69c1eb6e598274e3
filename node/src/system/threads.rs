//! Named threads that abort the process if they panic.

use anyhow::{Context, Result};

/// A panic in any thread ends the whole process: half a member is worse than none.
pub(crate) fn spawn<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> Result<std::thread::JoinHandle<T>> {
    let guarded = move || {
        let bomb = Bomb;
        let value = body();
        std::mem::forget(bomb);
        value
    };
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(guarded)
        .with_context(|| format!("cannot start thread {name}"))
}

struct Bomb;

impl Drop for Bomb {
    fn drop(&mut self) {
        // The panic itself was printed already.
        std::process::abort();
    }
}
