//! The clock by which tokens expire.
//!
//! It is the median of the members' wall clocks, so members agree on it even if their own clocks differ. A token's
//! expiry is converted to the time since boot when a member first sees the token, and later steps do not affect it.
//!
//! After a backward step, the clock passes some times again, and an expired token from the first pass looks like a new
//! one. The last bits of a token's expiry therefore count the earlier passes. A JWT expires at a whole second, so it
//! always counts as from the first pass, except on the member that issued it.

use crate::system::clock_steps::{ClockReading, ClockSetting, ClockSteps, STEP_MIN_US};

/// The number of passes that an expiry can distinguish. It divides 1,000.
const PASSES: u64 = 8;
/// For this long after a step of the own clock, the peers' offsets may have been measured before the step.
const SETTLE_US: u64 = 5_000_000;

#[derive(Default, Debug)]
pub(super) struct TokenClock {
    own: ClockSteps,
    median: ClockSteps,
    settled_us: u64,
    /// Whether the median of all members has been known since the start.
    has_known_median: bool,
}

impl TokenClock {
    /// `peers_ms` says how far each reachable peer's clock is ahead, in a cluster of `members`. Returns the size of a
    /// step of the own clock.
    pub fn observe(&mut self, reading: &ClockReading, peers_ms: &[i64], members: usize) -> Option<i64> {
        let step_us = self.own.observe(reading);
        if step_us.is_some() && !peers_ms.is_empty() {
            self.settled_us = reading.boot_us + SETTLE_US;
        }
        let mut offsets_ms = [peers_ms, &[0]].concat();
        offsets_ms.sort_unstable();
        let ahead_us = offsets_ms[offsets_ms.len() / 2].saturating_mul(1_000);
        let agreeing = offsets_ms.iter().filter(|ms| ms.saturating_mul(1_000).abs_diff(ahead_us) <= STEP_MIN_US);
        let is_known = offsets_ms.len() >= members || agreeing.count() > members / 2;
        let is_settled = reading.boot_us >= self.settled_us;
        if is_known && is_settled && !std::mem::replace(&mut self.has_known_median, true) {
            // The other members never used the times that this member has assumed so far.
            self.median = ClockSteps::default();
        }
        let offset_us = if !is_settled || (self.has_known_median && !is_known) {
            self.median.current()?.offset_us
        } else if ahead_us.unsigned_abs() > STEP_MIN_US {
            self.own.current()?.offset_us.saturating_add(ahead_us)
        } else {
            self.own.current()?.offset_us
        };
        self.median.observe(&ClockReading::exact(reading.boot_us, offset_us));
        step_us
    }

    /// The Unix time at `boot_ms`, or `None` before the first observation.
    pub fn now_ms(&self, boot_ms: u64) -> Option<u64> {
        Some(self.median.current()?.unix_us(boot_ms * 1_000) / 1_000)
    }

    /// The earlier settings under which the clock showed `unix_ms`.
    fn passes(&self, unix_ms: u64) -> impl Iterator<Item = ClockSetting> {
        let unix_us = unix_ms.saturating_mul(1_000);
        // The margin covers the rounding of an expiry.
        let has_shown = move |setting: &ClockSetting| {
            let (from_us, to_us) = (setting.unix_us(setting.from_us), setting.unix_us(setting.to_us));
            (from_us..=to_us.saturating_add(STEP_MIN_US)).contains(&unix_us)
        };
        self.median.earlier().filter(has_shown)
    }

    /// Returns the expiry of a token that is issued now, and whether the clock has shown this time before.
    pub fn expiry_ms(&self, now_ms: u64, ttl_ms: u64) -> (u64, bool) {
        let passes = (self.passes(now_ms).count() as u64).min(PASSES - 1);
        (now_ms.saturating_add(ttl_ms).saturating_add(PASSES - 1) / PASSES * PASSES + passes, passes > 0)
    }

    /// The time since boot at which a token expires, if it was issued before a step.
    pub fn deadline_before_step_ms(&self, expires_ms: u64, ttl_ms: u64) -> Option<u64> {
        let setting = self.passes(expires_ms.saturating_sub(ttl_ms)).nth((expires_ms % PASSES) as usize)?;
        Some(setting.boot_us(expires_ms.saturating_mul(1_000)) / 1_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64, offset_seconds: i64) -> ClockReading {
        ClockReading::exact(second * 1_000_000, offset_seconds * 1_000_000)
    }

    #[test]
    fn members_agree_on_the_time_although_their_clocks_differ() {
        for (own, peers_ms) in [(1_000, [0, 600_000]), (1_600, [-600_000; 2]), (400, [600_000; 2])] {
            let mut clock = TokenClock::default();
            clock.observe(&at(1, own), &peers_ms, 3);
            assert_eq!(clock.now_ms(1_000), Some(1_001_000));
        }
    }

    #[test]
    fn a_step_of_one_member_does_not_move_the_clock() {
        let mut clock = TokenClock::default();
        for (second, own, peer_ms) in [(1, 1_000, 0), (2, 400, 0), (5, 400, 600_000), (9, 400, 600_000)] {
            clock.observe(&at(second, own), &[peer_ms; 2], 3);
            assert_eq!(clock.now_ms(1_000), Some(1_001_000));
        }
    }

    #[test]
    fn a_wrong_clock_has_no_effect_while_a_member_restarts() {
        let (mut right, mut wrong) = (TokenClock::default(), TokenClock::default());
        right.observe(&at(1, 1_000), &[0, 600_000], 3);
        right.observe(&at(2, 1_000), &[600_000], 3);
        assert_eq!(right.now_ms(2_000), Some(1_002_000));
        wrong.observe(&at(1, 1_600), &[], 3);
        wrong.observe(&at(2, 1_600), &[-600_000; 2], 3);
        assert_eq!(wrong.deadline_before_step_ms(right.expiry_ms(1_601_000, 60_000).0, 60_000), None);
    }

    #[test]
    fn tokens_from_two_passes_of_the_same_time_are_distinguished() {
        let mut clock = TokenClock::default();
        clock.observe(&at(1, 1_000), &[], 1);
        let (old, _) = clock.expiry_ms(1_010_000, 60_000);
        clock.observe(&at(500, 1_000), &[], 1);
        clock.observe(&at(501, 509), &[], 1);
        let (new, is_repeated) = clock.expiry_ms(1_010_000, 60_000);
        assert!(is_repeated);
        assert_eq!([old, new].map(|expiry| clock.deadline_before_step_ms(expiry, 60_000)), [Some(70_000), None]);
    }
}
