//! Checks watches against the full history of changes, with one function per guarantee.
//!
//! Source: etcd's documented guarantees for watches (ordered, unique, reliable, atomic, resumable, bookmarkable).

use std::collections::BTreeSet;

use crate::history::{History, KeyChange, WatchLog, as_json, in_range};

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("watch {id} is not {promise}: {detail}")]
pub struct Broken {
    pub id: u64,
    pub promise: Promise,
    pub detail: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Promise {
    /// Revisions never decrease.
    Ordered,
    /// No event is delivered twice.
    Unique,
    /// The events of a revision arrive in one response, or in consecutive fragments.
    Atomic,
    /// Every event really happened and matches the watch's range, start revision and filters.
    Truthful,
    /// The first event is the first matching change at or after the start revision.
    Resumable,
    /// No matching change up to the last delivered event is missing.
    Reliable,
    /// A progress notification for revision R follows all events up to R.
    Bookmarkable,
}

impl std::fmt::Display for Promise {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Promise::Ordered => "ordered",
            Promise::Unique => "unique",
            Promise::Atomic => "atomic",
            Promise::Truthful => "truthful",
            Promise::Resumable => "resumable",
            Promise::Reliable => "reliable",
            Promise::Bookmarkable => "bookmarkable",
        })
    }
}

/// Checks every watch of a history, and returns the total number of events received.
///
/// # Errors
/// Returns the first violated guarantee.
pub fn check(history: &History) -> Result<usize, Broken> {
    let mut seen = 0;
    for watch in &history.watches {
        seen += check_one(watch, &history.changes)?;
    }
    Ok(seen)
}

/// Checks one watch against all changes, which must be in order. Returns the number of events received.
pub fn check_one(watch: &WatchLog, changes: &[KeyChange]) -> Result<usize, Broken> {
    let wanted: Vec<&KeyChange> = changes.iter().filter(|change| is_asked_for(watch, change)).collect();
    ordered(watch)?;
    unique(watch)?;
    atomic(watch)?;
    truthful(watch, &wanted)?;
    resumable(watch, &wanted)?;
    reliable(watch, &wanted)?;
    bookmarkable(watch, &wanted)?;
    Ok(events(watch).count())
}

fn is_asked_for(watch: &WatchLog, change: &KeyChange) -> bool {
    let filtered = if change.kv.is_some() { watch.no_put } else { watch.no_delete };
    change.revision >= watch.start_revision && !filtered && in_range(&watch.key, &watch.range_end, &change.key)
}

fn events(watch: &WatchLog) -> impl Iterator<Item = &KeyChange> {
    watch.batches.iter().flat_map(|batch| &batch.events)
}

fn broken(watch: &WatchLog, promise: Promise, detail: String) -> Broken {
    Broken { id: watch.id, promise, detail }
}

fn ordered(watch: &WatchLog) -> Result<(), Broken> {
    let mut last = i64::MIN;
    for event in events(watch) {
        if event.revision < last {
            let detail = format!("revision {} comes after {last}", event.revision);
            return Err(broken(watch, Promise::Ordered, detail));
        }
        last = event.revision;
    }
    Ok(())
}

fn unique(watch: &WatchLog) -> Result<(), Broken> {
    let mut seen = BTreeSet::new();
    for event in events(watch) {
        if !seen.insert((event.revision, &event.key)) {
            let detail = format!("{:?} at {} comes twice", event.key, event.revision);
            return Err(broken(watch, Promise::Unique, detail));
        }
    }
    Ok(())
}

fn atomic(watch: &WatchLog) -> Result<(), Broken> {
    for pair in watch.batches.windows(2) {
        let (Some(last), Some(first)) = (pair[0].events.last(), pair[1].events.first()) else { continue };
        if last.revision == first.revision && !pair[0].fragment {
            let detail = format!("revision {} is spread over two responses", last.revision);
            return Err(broken(watch, Promise::Atomic, detail));
        }
    }
    Ok(())
}

fn truthful(watch: &WatchLog, wanted: &[&KeyChange]) -> Result<(), Broken> {
    let known: BTreeSet<&KeyChange> = wanted.iter().copied().collect();
    match events(watch).find(|event| !known.contains(event)) {
        Some(event) => Err(broken(
            watch,
            Promise::Truthful,
            format!("{} did not happen, or does not match the watch", as_json(event)),
        )),
        None => Ok(()),
    }
}

fn resumable(watch: &WatchLog, wanted: &[&KeyChange]) -> Result<(), Broken> {
    match (events(watch).next(), wanted.first()) {
        (Some(got), Some(first)) if got.revision > first.revision => {
            let detail = format!("asked to start at {}, it skips {}", watch.start_revision, as_json(first));
            Err(broken(watch, Promise::Resumable, detail))
        }
        (Some(_) | None, Some(_) | None) => Ok(()),
    }
}

fn reliable(watch: &WatchLog, wanted: &[&KeyChange]) -> Result<(), Broken> {
    let Some(horizon) = events(watch).last().map(|event| event.revision) else { return Ok(()) };
    let got: BTreeSet<&KeyChange> = events(watch).collect();
    match wanted.iter().find(|change| change.revision <= horizon && !got.contains(*change)) {
        Some(missing) => Err(broken(watch, Promise::Reliable, format!("{} is missing", as_json(missing)))),
        None => Ok(()),
    }
}

fn bookmarkable(watch: &WatchLog, wanted: &[&KeyChange]) -> Result<(), Broken> {
    let mut bookmark = i64::MIN;
    let mut received = 0;
    for batch in &watch.batches {
        if let Some(late) = batch.events.iter().find(|event| event.revision <= bookmark) {
            let detail = format!("{} comes after progress to {bookmark}", as_json(late));
            return Err(broken(watch, Promise::Bookmarkable, detail));
        }
        received += batch.events.len();
        if batch.events.is_empty() {
            bookmark = bookmark.max(batch.revision);
            let due = wanted.iter().take_while(|change| change.revision <= bookmark).count();
            if received < due {
                let detail = format!("progress to {bookmark} after {received} of {due} events");
                return Err(broken(watch, Promise::Bookmarkable, detail));
            }
        }
    }
    Ok(())
}
