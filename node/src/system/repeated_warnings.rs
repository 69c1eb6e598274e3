//! Decides which failures of a connection are logged. A peer or client retries several times a second.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::time::{Duration, Instant};

const WARNINGS_MAX: u32 = 20;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// A failure is new again once it has not occurred for this long.
const FORGET_AFTER: Duration = Duration::from_secs(600);
const REMEMBERED_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct RepeatedWarnings {
    /// When each logged failure last occurred, by the hash of its host and cause.
    logged: HashMap<u64, Instant>,
    interval_start: Option<Instant>,
    in_interval: u32,
}

impl RepeatedWarnings {
    pub(crate) fn is_due(&mut self, address: &str, why: &str, now: Instant) -> bool {
        if self.interval_start.is_none_or(|start| now - start >= WARNING_INTERVAL) {
            (self.interval_start, self.in_interval) = (Some(now), 0);
            self.logged.retain(|_, at| now - *at < FORGET_AFTER);
        }
        // The port, the process ID and numbers of seconds differ between attempts.
        let host = address.rsplit_once([':', ',']).map_or(address, |(host, _)| host);
        let words: Vec<&str> = why.split(' ').filter(|word| word.parse::<u64>().is_err()).collect();
        let key = self.logged.hasher().hash_one((host, words));
        let is_known = self.logged.contains_key(&key);
        let is_due = !is_known && self.in_interval < WARNINGS_MAX;
        if is_known || (is_due && self.logged.len() < REMEMBERED_MAX) {
            self.logged.insert(key, now);
        }
        self.in_interval += u32::from(is_due);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_and_cause_is_a_warning_once() {
        let (mut warnings, start) = (RepeatedWarnings::default(), Instant::now());
        let mut is_due =
            |address: &str, why: &str, seconds| warnings.is_due(address, why, start + Duration::from_secs(seconds));
        assert_eq!((0..900).filter(|n| is_due(&format!("a:{n}"), &format!("expired {n} s ago"), *n)).count(), 1);
        assert!(is_due("b:1", "expired 1 s ago", 900) && is_due("a:1", "plain text", 900));
        assert!(is_due("a:1", "expired 1 s ago", 2_000));
        assert_eq!((0..99).filter(|n| is_due(&format!("host{n}:1"), "plain text", 3_000)).count(), 20);
    }
}
