//! Summarizes the recent samples of one kind of delay.

use std::collections::VecDeque;

use quorate_raft::types::Time;

const SECOND_US: u64 = 1_000_000;
/// The window has this many seconds. Seconds without a sample are skipped.
const SECONDS: usize = 6;
/// A delay is typical if this many seconds of the window reach it. One pause or lost packet is recorded in at most two.
const TYPICAL_SECONDS: usize = 3;
/// Older samples are dropped even if no newer ones arrive.
const AGE_SECONDS_MAX: u64 = 20;

/// Two summaries of a window. A member is slow only if its typical delay far exceeds the worst delay of its peers. A
/// fault that reaches all members at slightly different times therefore singles out none of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DelayFigures {
    /// The mean delay that half of the seconds in the window reach.
    pub typical_us: u64,
    /// The mean delay of the worst second.
    pub worst_us: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct SampledSecond {
    number: u64,
    sum_us: u64,
    count: u64,
    peak_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct DelayWindow(VecDeque<SampledSecond>);

impl DelayWindow {
    pub(super) fn add(&mut self, now: Time, delay_us: u64) {
        self.add_series(now, delay_us, u64::MAX);
    }

    /// Adds `first_us`, `first_us - step_us` and so on, down to zero. These are the delays of a periodic timer that
    /// missed several periods.
    pub(super) fn add_series(&mut self, now: Time, first_us: u64, step_us: u64) {
        let number = now.0 / SECOND_US;
        if self.0.back().is_none_or(|last| last.number < number) {
            if self.0.len() == SECONDS {
                self.0.pop_front();
            }
            self.0.push_back(SampledSecond { number, ..SampledSecond::default() });
        }
        let second = self.0.back_mut().expect("the current second was just added");
        let count = first_us / step_us + 1;
        second.sum_us = second.sum_us.saturating_add(count.saturating_mul(first_us.midpoint(first_us % step_us)));
        second.count += count;
        second.peak_us = second.peak_us.max(first_us);
    }

    fn recent(&self, now: Time) -> impl Iterator<Item = &SampledSecond> {
        self.0.iter().filter(move |second| second.number + AGE_SECONDS_MAX > now.0 / SECOND_US)
    }

    pub(super) fn figures(&self, now: Time) -> DelayFigures {
        let mut means = [0; SECONDS];
        means.iter_mut().zip(self.recent(now)).for_each(|(mean, second)| *mean = second.sum_us / second.count);
        means.sort_unstable();
        DelayFigures { typical_us: means[SECONDS - TYPICAL_SECONDS], worst_us: means[SECONDS - 1] }
    }

    /// The largest single sample.
    pub(super) fn peak_us(&self, now: Time) -> u64 {
        self.recent(now).map(|second| second.peak_us).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_is_typical_only_if_it_recurs_and_is_forgotten_later() {
        let (mut window, at) = (DelayWindow::default(), |second| Time(second * SECOND_US));
        for (second, delay_us, typical_us) in [(1, 900, 0), (2, 10, 0), (3, 800, 10), (4, 10, 10), (5, 700, 700)] {
            window.add(at(second), delay_us);
            assert_eq!(window.figures(at(second)), DelayFigures { typical_us, worst_us: 900 });
        }
        assert_eq!(window.figures(at(25)), DelayFigures::default());
    }

    #[test]
    fn every_missed_period_of_a_timer_counts_as_a_sample() {
        let mut window = DelayWindow::default();
        window.add_series(Time(0), 250, 100);
        window.add(Time(0), 10);
        assert_eq!(window.figures(Time(0)).worst_us, (250 + 150 + 50 + 10) / 4);
        assert_eq!(window.peak_us(Time(0)), 250);
    }
}
