//! Tests each watch guarantee with a history that violates it, and checks that valid histories pass.
#![allow(clippy::unwrap_used, reason = "a test may fail by panicking, in its helpers too")]

use quorate_checker::history::{Batch, KeyChange, Kv, WatchLog};
use quorate_checker::watch_rules::{Promise, check_one};

fn change(revision: i64, key: &str) -> KeyChange {
    let kv = Kv {
        key: key.into(),
        value: format!("{revision}"),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
    };
    KeyChange { revision, key: key.into(), kv: Some(kv) }
}

fn deletion(revision: i64, key: &str) -> KeyChange {
    KeyChange { revision, key: key.into(), kv: None }
}

/// Returns the changes that all tests share. Revision 4 changes two keys, and revision 6 deletes a key.
fn changes() -> Vec<KeyChange> {
    vec![change(2, "a"), change(3, "b"), change(4, "a"), change(4, "c"), change(5, "z"), deletion(6, "a")]
}

fn events(events: &[KeyChange]) -> Batch {
    Batch { revision: events.last().unwrap().revision, events: events.to_vec(), fragment: false }
}

fn progress(revision: i64) -> Batch {
    Batch { revision, events: Vec::new(), fragment: false }
}

/// Builds a watch of the range `[a, d)`, which excludes the key `z`.
fn watch(start_revision: i64, batches: Vec<Batch>) -> WatchLog {
    WatchLog { id: 1, key: "a".into(), range_end: "d".into(), start_revision, batches, ..WatchLog::default() }
}

fn passes(watch: &WatchLog) {
    check_one(watch, &changes()).unwrap();
}

fn breaks(watch: &WatchLog, promise: Promise) {
    assert_eq!(check_one(watch, &changes()).unwrap_err().promise, promise);
}

#[test]
fn a_correct_watch_passes_with_any_batching() {
    let c = changes();
    passes(&watch(2, Vec::new()));
    passes(&watch(2, vec![events(&c[..1]), events(&c[1..4]), progress(5), events(&c[5..])]));
    passes(&watch(2, vec![events(&c[..4]), progress(4)]));
    passes(&watch(4, vec![events(&c[2..4])]));
    passes(&watch(9, vec![]));
    let first_half = Batch { fragment: true, ..events(&c[2..3]) };
    passes(&watch(4, vec![first_half, events(&c[3..4])]));
    let no_delete = WatchLog { no_delete: true, ..watch(4, vec![events(&c[2..4]), progress(6)]) };
    passes(&no_delete);
    let no_put = WatchLog { no_put: true, ..watch(2, vec![events(&c[5..])]) };
    passes(&no_put);
}

#[test]
fn decreasing_revisions_violate_the_ordering_guarantee() {
    let c = changes();
    breaks(&watch(2, vec![events(&c[1..2]), events(&c[..1])]), Promise::Ordered);
}

#[test]
fn a_duplicate_event_violates_the_uniqueness_guarantee() {
    let c = changes();
    breaks(&watch(2, vec![events(&c[..2]), events(&c[1..2])]), Promise::Unique);
}

#[test]
fn a_revision_split_across_two_responses_violates_the_atomicity_guarantee() {
    let c = changes();
    breaks(&watch(4, vec![events(&c[2..3]), events(&c[3..4])]), Promise::Atomic);
}

#[test]
fn a_partially_delivered_revision_violates_the_reliability_guarantee() {
    let c = changes();
    breaks(&watch(4, vec![events(&c[2..3])]), Promise::Reliable);
}

#[test]
fn invented_or_unrequested_events_are_detected() {
    let c = changes();
    breaks(&watch(2, vec![events(&c[..1]), events(&[change(3, "c")])]), Promise::Truthful);
    breaks(&watch(2, vec![events(&c[..5])]), Promise::Truthful);
    breaks(&watch(3, vec![events(&c[..2])]), Promise::Truthful);
    let no_put = WatchLog { no_put: true, ..watch(2, vec![events(&c[..1])]) };
    breaks(&no_put, Promise::Truthful);
}

#[test]
fn skipping_events_at_the_start_of_a_watch_violates_the_resumability_guarantee() {
    breaks(&watch(2, vec![events(&changes()[2..4])]), Promise::Resumable);
}

#[test]
fn a_missing_event_violates_the_reliability_guarantee() {
    let c = changes();
    breaks(&watch(2, vec![events(&c[..1]), events(&c[2..4])]), Promise::Reliable);
}

#[test]
fn a_progress_notification_ahead_of_its_events_is_detected() {
    let c = changes();
    breaks(&watch(2, vec![events(&c[..1]), progress(4)]), Promise::Bookmarkable);
    breaks(&watch(2, vec![events(&c[..1]), progress(3), events(&c[1..4])]), Promise::Bookmarkable);
}
