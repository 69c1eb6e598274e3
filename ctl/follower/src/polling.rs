//! Decides how often a follower lists a log archive. Object stores charge for each listing.

use std::time::Duration;

/// The unit of all intervals, and the interval between listings while the source is being written to.
pub(crate) const ARCHIVE_TICK: Duration = Duration::from_secs(1);
/// The first write after an idle period arrives up to ten ticks later than other writes.
const IDLE_INTERVAL: u64 = 11;
/// A source counts as idle after this many ticks without a write. A busy archiver stores segments more often.
const IDLE_AFTER: u64 = 10;
const HISTORY_INTERVAL_MIN: u64 = 15;
const HISTORY_INTERVAL_MAX: u64 = 300;

#[derive(Default, Debug)]
pub(crate) struct ArchivePolling {
    now: u64,
    written: u64,
    histories_checked: u64,
    /// The last time at which the archiver was known to be alive.
    alive: u64,
}

impl ArchivePolling {
    /// Returns the number of ticks until the next listing.
    pub fn ticks_after(&mut self, found_writes: bool) -> u64 {
        if found_writes {
            self.written = self.now;
        }
        let ticks = if self.now - self.written < IDLE_AFTER { 1 } else { IDLE_INTERVAL };
        self.now += ticks;
        ticks
    }

    /// Whether to check for a restore of the source. That is most likely soon after the archiver has fallen silent.
    pub fn is_history_check_due(&mut self, is_writer_silent: bool) -> bool {
        if !is_writer_silent {
            self.alive = self.now;
        }
        let interval = if is_writer_silent { (self.now - self.alive) / 4 } else { self.now / 2 };
        let is_due = self.now - self.histories_checked >= interval.clamp(HISTORY_INTERVAL_MIN, HISTORY_INTERVAL_MAX);
        if is_due {
            self.histories_checked = self.now;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_day_takes_few_listings_and_a_write_restores_the_short_interval() {
        for is_writer_silent in [false, true] {
            let (mut polling, mut listings) = (ArchivePolling::default(), 0);
            while polling.now < 86_400 {
                // The histories are listed twice.
                listings += 1 + 2 * u64::from(polling.is_history_check_due(is_writer_silent));
                assert!(polling.ticks_after(false) <= 11);
            }
            assert!(listings < 8_600, "{listings}");
            assert_eq!([true, false].map(|found_writes| polling.ticks_after(found_writes)), [1, 1]);
        }
    }
}
