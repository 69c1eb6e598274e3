//! One operator looks after a cluster. Two installations that both may see it, of two namespaces, would shut each other out of its
//! members for ever: whoever finds that another one keeps it steps back, and takes over when that one is heard of no more.
//!
//! Pure: time is an argument. Clocks of two machines are not compared: what counts is whether the other one goes on renewing its entry.

use std::time::{Duration, Instant};

use quorate_api::OperatorStatus;

/// The entry is renewed at least once a minute.
const GONE_AFTER: Duration = Duration::from_secs(90);

/// The entry of another operator, and since when it has not changed.
#[derive(Debug)]
pub(crate) struct Other {
    entry: OperatorStatus,
    since: Instant,
}

/// Says who else keeps a cluster whose status says `told`, to the operator of the namespace `home`.
pub(crate) fn other_keeper(
    known: &mut Option<Other>,
    told: Option<&OperatorStatus>,
    home: &str,
    now: Instant,
) -> Option<String> {
    let Some(entry) = told.filter(|entry| entry.namespace != home) else {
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
    fn who_comes_second_steps_back_until_the_first_is_heard_of_no_more() {
        let (mut known, start) = (None, Instant::now());
        let mut asks = |told: Option<OperatorStatus>, seconds: u64| {
            other_keeper(&mut known, told.as_ref(), "new", start + Duration::from_secs(seconds))
        };
        assert_eq!(asks(None, 0), None, "nobody keeps it");
        assert_eq!(asks(Some(entry("new", 0)), 0), None, "its own entry");
        for renewed in 0..10 {
            assert_eq!(asks(Some(entry("old", renewed)), renewed * 60).as_deref(), Some("old"));
        }
        assert_eq!(asks(Some(entry("old", 9)), 9 * 60 + 89).as_deref(), Some("old"));
        assert_eq!(asks(Some(entry("old", 9)), 9 * 60 + 90), None);
    }

    /// Both read before either has written. Each writes its own entry when it works, and the last entry stands.
    #[test]
    fn of_two_that_come_at_once_one_goes_on() {
        let start = Instant::now();
        let (mut told, mut known, mut worked) = (None, [None, None], Vec::new());
        for second in 0..600u64 {
            let now = start + Duration::from_secs(second);
            let read = told.clone();
            for (which, home) in ["a", "b"].into_iter().enumerate() {
                if other_keeper(&mut known[which], read.as_ref(), home, now).is_none() {
                    told = Some(entry(home, second));
                    worked.push((second, home));
                }
            }
        }
        assert!(worked.iter().filter(|(second, _)| *second > 0).all(|(_, home)| *home == "b"), "{worked:?}");
        assert_eq!(worked.len(), 601);
    }
}
