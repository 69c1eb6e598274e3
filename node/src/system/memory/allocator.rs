//! Controls jemalloc and reads its statistics. A build without jemalloc does neither.

#[cfg(feature = "jemalloc")]
use tikv_jemalloc_ctl::{Access, AsName};

/// Sets how soon freed memory returns to the kernel: at once if `is_eager`, and otherwise after about two seconds, even
/// while the process is idle. Returning it at once costs a page fault for each reuse.
#[cfg(feature = "jemalloc")]
pub(super) fn set_eager(is_eager: bool) {
    let decay_ms: isize = if is_eager { 0 } else { 2_000 };
    let arenas: u32 = "arenas.narenas\0".name().read().unwrap_or(1);
    for arena in 0..arenas {
        // This fails for an arena that is not in use yet, which then takes the default.
        let _ = format!("arena.{arena}.dirty_decay_ms\0").as_str().name().write(decay_ms);
    }
    let configured = "arenas.dirty_decay_ms\0".name().write(decay_ms);
    if let Err(error) = configured.and_then(|()| "background_thread\0".name().write(true)) {
        tracing::warn!("cannot configure jemalloc, so freed memory may be released slowly: {error}");
    }
}

#[cfg(not(feature = "jemalloc"))]
pub(super) fn set_eager(_: bool) {}

/// The allocator's totals in bytes, by the names that jemalloc gives them.
#[cfg(feature = "jemalloc")]
pub(crate) fn statistics() -> Vec<(&'static str, u64)> {
    // The statistics are cached until the epoch advances.
    let _ = tikv_jemalloc_ctl::epoch::advance();
    let read = |name| Some((name, Access::<usize>::read(format!("stats.{name}\0").as_str().name()).ok()? as u64));
    ["allocated", "active", "resident", "metadata"].into_iter().filter_map(read).collect()
}

#[cfg(not(feature = "jemalloc"))]
pub(crate) fn statistics() -> Vec<(&'static str, u64)> {
    Vec::new()
}
