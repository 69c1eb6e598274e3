//! Ensures that only one operator installation manages a cluster. Otherwise, two installations in different namespaces
//! would keep revoking each other's access to the members. The managing operator writes and renews an entry in the
//! cluster's status. An operator that finds another operator's entry waits until that entry is no longer renewed.
//!
//! Callers pass in the current time. The clocks of different machines are never compared, because the operator only
//! checks whether the status entry changes.

use std::time::{Duration, Instant};

use quorate_api::OperatorStatus;

/// An operator's entry in the status counts as abandoned if it is unchanged for this long. An active operator renews
/// its entry at least once a minute.
const GONE_AFTER: Duration = Duration::from_secs(90);

/// Another operator's status entry, and when it last changed.
#[derive(Debug)]
pub(crate) struct Other {
    entry: OperatorStatus,
    since: Instant,
}

/// Returns the namespace of another operator that manages the cluster, if any. `reported` is the entry in the cluster's
/// status, and `home` is this operator's namespace.
pub(crate) fn other_writer(
    known: &mut Option<Other>,
    reported: Option<&OperatorStatus>,
    home: &str,
    now: Instant,
) -> Option<String> {
    let Some(entry) = reported.filter(|entry| entry.namespace != home) else {
        *known = None;
        return None;
    };
    let since = known.take().filter(|other| other.entry == *entry).map_or(now, |other| other.since);
    *known = Some(Other { entry: entry.clone(), since });
    (now.duration_since(since) < GONE_AFTER).then(|| entry.namespace.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(namespace: &str, renewed: u64) -> OperatorStatus {
        OperatorStatus { namespace: namespace.to_owned(), renew_time: renewed.to_string() }
    }

    #[test]
    fn a_second_operator_waits_until_the_first_stops_renewing_its_ownership() {
        let (mut known, start) = (None, Instant::now());
        let mut asks = |reported: Option<OperatorStatus>, seconds: u64| {
            other_writer(&mut known, reported.as_ref(), "new", start + Duration::from_secs(seconds))
        };
        assert_eq!(asks(None, 0), None, "no operator manages the cluster");
        assert_eq!(
            asks(Some(entry("new", 0)), 0),
            None,
            "the operator's own status entry must not count as another writer"
        );
        for renewed in 0..10 {
            assert_eq!(asks(Some(entry("old", renewed)), renewed * 60).as_deref(), Some("old"));
        }
        assert_eq!(asks(Some(entry("old", 9)), 9 * 60 + 89).as_deref(), Some("old"));
        assert_eq!(asks(Some(entry("old", 9)), 9 * 60 + 90), None);
    }

    /// Both operators read the status before either writes. Each then writes its own entry, and the last write wins.
    #[test]
    fn only_one_of_two_simultaneous_operators_continues() {
        let start = Instant::now();
        let (mut reported, mut known, mut worked) = (None, [None, None], Vec::new());
        for second in 0..600u64 {
            let now = start + Duration::from_secs(second);
            let read = reported.clone();
            for (which, home) in ["a", "b"].into_iter().enumerate() {
                if other_writer(&mut known[which], read.as_ref(), home, now).is_none() {
                    reported = Some(entry(home, second));
                    worked.push((second, home));
                }
            }
        }
        assert!(worked.iter().filter(|(second, _)| *second > 0).all(|(_, home)| *home == "b"), "{worked:?}");
        assert_eq!(worked.len(), 601);
    }
}
