//! Controls jemalloc and reads its statistics. A build without jemalloc does neither.

#[cfg(feature = "jemalloc")]
use tikv_jemalloc_ctl::{Access, Name, arenas, background_thread, stats};

/// Sets how soon freed memory returns to the kernel: at once if `is_eager`, and otherwise after about two seconds, even
/// while the process is idle. Returning it at once costs a page fault for each reuse.
#[cfg(feature = "jemalloc")]
pub(super) fn set_eager(is_eager: bool) {
    let decay_ms: isize = if is_eager { 0 } else { 2_000 };
    for arena in 0..arenas::narenas::read().unwrap_or(1) {
        // This fails for an arena that is not in use yet, which then takes the default.
        let _ = set_decay(Some(arena), decay_ms);
    }
    if let Err(error) = set_decay(None, decay_ms).and_then(|()| background_thread::write(true)) {
        tracing::warn!("cannot configure jemalloc, so freed memory may be released slowly: {error}");
    }
}

/// Sets the decay time of one arena, or the default for new arenas.
#[cfg(feature = "jemalloc")]
#[expect(unsafe_code, reason = "tikv-jemalloc-ctl has no safe wrapper for these two settings")]
fn set_decay(arena: Option<u32>, decay_ms: isize) -> tikv_jemalloc_ctl::Result<()> {
    let key = arena.map_or_else(|| "arenas".to_owned(), |arena| format!("arena.{arena}")) + ".dirty_decay_ms\0";
    // SAFETY: Both keys have the type `ssize_t` and may be written from any thread. jemalloc rejects an invalid arena
    // or value.
    unsafe { Name::<isize>::new(key.as_bytes()) }?.write(decay_ms)
}

#[cfg(not(feature = "jemalloc"))]
pub(super) fn set_eager(_: bool) {}

/// The allocator's totals in bytes, by the names that jemalloc gives them.
#[cfg(feature = "jemalloc")]
pub(crate) fn statistics() -> Vec<(&'static str, u64)> {
    // The statistics are cached until the epoch advances.
    let _ = tikv_jemalloc_ctl::epoch::advance();
    let totals = [
        ("allocated", stats::allocated::read()),
        ("active", stats::active::read()),
        ("resident", stats::resident::read()),
        ("metadata", stats::metadata::read()),
    ];
    totals.into_iter().filter_map(|(name, bytes)| Some((name, bytes.ok()? as u64))).collect()
}

#[cfg(not(feature = "jemalloc"))]
pub(crate) fn statistics() -> Vec<(&'static str, u64)> {
    Vec::new()
}
