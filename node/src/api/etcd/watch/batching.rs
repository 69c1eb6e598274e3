//! Divides events into watch responses.

use quorate_state::{Event, Events};

use crate::api::response::wire::event_bytes;
use crate::mailbox::channels::value_bytes;

#[derive(PartialEq, Default, Debug)]
pub(super) struct Part {
    pub events: Vec<Event>,
    /// The encoded size of the events.
    pub bytes: usize,
    /// Whether the next response continues the same revision.
    pub is_fragment: bool,
}

/// Splits events into responses of about `bytes_max` each, including the events' previous values. A revision is split
/// only if the client allows fragments.
pub(super) fn parts(events: Vec<Event>, bytes_max: usize, may_split: bool) -> Vec<Part> {
    let bytes = events.iter().map(event_bytes).sum();
    if !events.is_empty() && bytes <= bytes_max {
        return vec![Part { events, bytes, is_fragment: false }];
    }
    let mut all: Vec<Part> = Vec::new();
    let (mut part, mut bytes) = (Vec::new(), 0);
    for event in events {
        let weight = event_bytes(&event);
        let is_new = part.last().is_none_or(|last: &Event| last.revision() != event.revision());
        if !part.is_empty() && bytes + weight > bytes_max && (is_new || may_split) {
            all.push(Part { events: std::mem::take(&mut part), bytes, is_fragment: !is_new });
            bytes = 0;
        }
        bytes += weight;
        part.push(event);
    }
    if !part.is_empty() {
        all.push(Part { events: part, bytes, is_fragment: false });
    }
    all
}

/// Truncates the events to about `bytes_max` at a revision boundary, and updates `next_revision`.
pub(super) fn keep_bytes(events: &mut Events, bytes_max: usize) {
    let mut bytes = 0;
    let too_much = events.events.iter().position(|event| {
        bytes += value_bytes(event);
        bytes > bytes_max
    });
    let Some(at) = too_much else { return };
    let first = events.events[0].revision();
    let cut = events.events[at].revision();
    // The first revision is always sent in full, however large it is.
    let cut = if cut > first { cut } else { first + 1 };
    let kept = events.events.partition_point(|event| event.revision() < cut);
    if kept < events.events.len() {
        events.next_revision = events.events[kept].revision();
        events.events.truncate(kept);
    }
}

#[cfg(test)]
mod tests {
    use quorate_state::{EventKind, KeyValue, KeyValueFields};

    use super::*;

    fn events(revisions: &[i64]) -> Vec<Event> {
        let event = |revision: &i64| Event {
            kind: EventKind::Put,
            kv: KeyValue::new(KeyValueFields {
                key: b"key",
                value: &[0; 85],
                mod_revision: *revision,
                version: 1,
                ..Default::default()
            }),
            replaced: None,
        };
        revisions.iter().map(event).collect()
    }

    /// Each event takes about 100 bytes on the wire.
    fn cut(revisions: &[i64], bytes_max: usize, may_split: bool) -> Vec<(usize, bool)> {
        let events = events(revisions);
        parts(events, bytes_max, may_split).iter().map(|part| (part.events.len(), part.is_fragment)).collect()
    }

    #[test]
    fn responses_are_split_at_revision_boundaries() {
        assert_eq!(cut(&[2, 2, 2, 3, 4], 250, false), [(3, false), (2, false)]);
        assert_eq!(cut(&[2, 3, 4], 1000, false), [(3, false)]);
        assert_eq!(cut(&[], 1000, false), []);
    }

    #[test]
    fn a_large_revision_is_split_only_if_fragments_are_allowed() {
        assert_eq!(cut(&[2, 2, 2, 2, 2], 250, false), [(5, false)]);
        assert_eq!(cut(&[2, 2, 2, 2, 2], 250, true), [(2, true), (2, true), (1, false)]);
    }

    #[test]
    fn an_oversized_event_is_still_sent() {
        assert_eq!(cut(&[2, 3], 10, true), [(1, false), (1, false)]);
    }

    #[test]
    fn previous_values_count_toward_the_size_limit() {
        let old = KeyValue::new(KeyValueFields { value: &[0; 200], ..Default::default() });
        let deleted = |event: &Event| Event { replaced: Some(old.clone()), ..event.clone() };
        let all: Vec<_> = events(&[2, 2, 2, 2]).iter().map(deleted).collect();
        assert_eq!(parts(all, 700, true).iter().map(|part| part.events.len()).collect::<Vec<_>>(), [2, 2]);
    }

    #[test]
    fn a_history_read_is_truncated_only_at_revision_boundaries() {
        let read = |revisions: &[i64], bytes_max| {
            let mut read = Events { events: events(revisions), next_revision: 9 };
            keep_bytes(&mut read, bytes_max);
            (read.events.len(), read.next_revision)
        };
        assert_eq!(read(&[2, 3, 4], 1000), (3, 9));
        assert_eq!(read(&[2, 3, 4], 200), (2, 4));
        assert_eq!(read(&[2, 3, 3, 4], 200), (1, 3), "a revision is not split");
        assert_eq!(read(&[2, 2, 2, 4], 100), (3, 4), "the first revision is kept in full");
        assert_eq!(read(&[2], 10), (1, 9));
    }
}
