//! Relates a wall clock, which can step, to the time since boot, which cannot.
//!
//! A member measures with the time since boot, and converts to wall-clock time only at its interfaces. Its times
//! therefore keep their order, and a wrong wall clock has no effect once it is corrected.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::SystemTime;

use super::clock;

/// A smaller change of the offset is followed, but is not remembered as a step.
pub(crate) const STEP_MIN_US: u64 = 1_000_000;
const SETTINGS_MAX: usize = 64;

/// One comparison of a wall clock with the time since boot.
#[derive(Clone, Debug)]
pub(crate) struct ClockReading {
    pub boot_us: u64,
    /// Unix time minus the time since boot. It is a range because the thread can be preempted between the two clocks.
    pub offset_us: RangeInclusive<i64>,
}

impl ClockReading {
    pub fn now() -> ClockReading {
        let (before, wall, after) = (clock::now().0, SystemTime::UNIX_EPOCH.elapsed(), clock::now().0);
        let wall_us = i64::try_from(wall.unwrap_or_default().as_micros()).unwrap_or_default();
        let offset_us = wall_us - after.cast_signed() - 1..=wall_us - before.cast_signed() + 1;
        ClockReading { boot_us: after, offset_us }
    }

    pub fn exact(boot_us: u64, offset_us: i64) -> ClockReading {
        ClockReading { boot_us, offset_us: offset_us..=offset_us }
    }
}

/// A period between two steps, in time since boot. Consecutive periods overlap, because a step is known only to lie
/// between two readings.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ClockSetting {
    pub from_us: u64,
    pub to_us: u64,
    pub offset_us: i64,
}

impl ClockSetting {
    /// Converts a time since boot. 0 means unknown, and is returned unchanged.
    pub fn unix_us(self, boot_us: u64) -> u64 {
        if boot_us == 0 { 0 } else { boot_us.saturating_add_signed(self.offset_us) }
    }

    pub fn boot_us(self, unix_us: u64) -> u64 {
        unix_us.saturating_add_signed(-self.offset_us)
    }
}

#[derive(Default, Debug)]
pub(crate) struct ClockSteps {
    /// Oldest first.
    earlier: VecDeque<ClockSetting>,
    current: Option<ClockSetting>,
}

impl ClockSteps {
    /// Returns the size of the step since the previous reading, if there was one.
    pub fn observe(&mut self, reading: &ClockReading) -> Option<i64> {
        let (now_us, low, high) = (reading.boot_us, *reading.offset_us.start(), *reading.offset_us.end());
        let last = self.current.unwrap_or(ClockSetting { from_us: now_us, to_us: now_us, offset_us: low });
        let offset_us = last.offset_us.clamp(low, high);
        let has_stepped = offset_us.abs_diff(last.offset_us) > STEP_MIN_US;
        if has_stepped {
            if self.earlier.len() == SETTINGS_MAX {
                self.earlier.pop_front();
            }
            self.earlier.push_back(ClockSetting { to_us: now_us, ..last });
        }
        let from_us = if has_stepped { last.to_us } else { last.from_us };
        self.current = Some(ClockSetting { from_us, to_us: now_us, offset_us });
        has_stepped.then_some(offset_us - last.offset_us)
    }

    /// The setting at the last reading, or `None` before the first.
    pub fn current(&self) -> Option<ClockSetting> {
        self.current
    }

    pub fn earlier(&self) -> impl Iterator<Item = ClockSetting> {
        self.earlier.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_reading_is_not_a_step() {
        let mut steps = ClockSteps::default();
        assert_eq!(steps.observe(&ClockReading::exact(1, 50_000_000)), None);
        assert_eq!(steps.observe(&ClockReading { boot_us: 2, offset_us: 40_000_000..=50_000_001 }), None);
        assert_eq!(steps.observe(&ClockReading::exact(3, 40_000_000)), Some(-10_000_000));
    }
}
