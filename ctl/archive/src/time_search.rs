//! Finds the revisions that were current at a time, without assuming that the times in the archive are sorted.
//!
//! If a clock stepped back, it passed some times twice, and each pass has its own revision. The search reads the
//! segments around the time, and those whose names show a step. Before release 0.6, the time in the names stood still
//! after a backward step. Now it decreases.

use quorate_proto::quorate::v1::LogMark;

use crate::listing::ReplayPlan;
use crate::name::ArchiveName;
use crate::segment::{CLOCK_TOLERANCE_US, LogSegment};

/// How far the search reads beyond the time. A smaller step may not show in the names, because an idle archiver stores
/// a segment only every 90 seconds.
const READ_AHEAD_US: u64 = 180_000_000;
/// A larger step is a jump. If the clock jumps over a time and jumps back, it has not passed that time.
pub(crate) const JUMP_MIN_US: u64 = 600_000_000;
/// Without entries, a jump looks like the passing of time. Only a setback of this size is taken as its correction.
const IDLE_JUMP_MIN_US: u64 = 86_400_000_000;

/// A point in the log at which the archive's clock passed the time.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TimePass {
    pub revision: i64,
    /// The next revision may have been acknowledged up to this long before the time.
    pub uncertainty_us: u64,
    /// The size of the step that caused this pass, or 0.
    pub distance_us: u64,
    /// If not 0, another clock disagreed with the archive's. By that clock, the time is this much later in the archive.
    pub shift_us: i64,
    /// The time between the log marks before and after the pass.
    span_us: u64,
}

/// Searches one restore window. Pass each segment that [`TimeSearch::next_segment`] names to [`TimeSearch::push`].
#[derive(Debug)]
pub struct TimeSearch {
    time_us: u64,
    plan: ReplayPlan,
    position: usize,
    last: Option<LogMark>,
    /// Whether the clock is beyond the time at the current position.
    is_past: bool,
    /// Whether later log marks can still change the uncertainty of the last pass.
    is_open: bool,
    /// Whether the `complete_us` of `last` dates from before a backward step, as in archives before release 0.6.
    is_stale: bool,
    /// The clock errors that the segments around the next pass record.
    skew_us: i64,
    step_us: i64,
    /// The revision and the size of each backward step.
    setbacks: Vec<(i64, u64)>,
    passes: Vec<TimePass>,
}

impl TimeSearch {
    pub fn new(mut plan: ReplayPlan, time_us: u64) -> TimeSearch {
        plan.segments.sort_unstable();
        TimeSearch {
            time_us,
            position: 0,
            last: None,
            is_past: plan.segments.is_empty() && plan.base.time_us > time_us,
            is_open: false,
            is_stale: false,
            skew_us: 0,
            step_us: 0,
            setbacks: Vec::new(),
            passes: Vec::new(),
            plan,
        }
    }

    pub fn next_segment(&mut self) -> Option<ArchiveName> {
        while let Some(&name) = self.plan.segments.get(self.position) {
            let mut earlier = self.plan.segments[..self.position].iter().rev().map(|name| name.time_us);
            let (previous, before_previous) = (earlier.next().unwrap_or(self.plan.base.time_us), earlier.next());
            self.position += 1;
            let next = self.plan.segments.get(self.position).map(|next| next.time_us);
            let decreases = name.time_us.saturating_add(CLOCK_TOLERANCE_US) < previous;
            // If the time in the names stops, the step is in one of the first two segments with that time.
            let stops = Some(name.time_us) != before_previous && [Some(previous), next].contains(&Some(name.time_us));
            let is_needed = if self.is_past {
                let is_near = previous <= self.time_us.saturating_add(READ_AHEAD_US);
                self.is_open || is_near || next.is_none()
            } else {
                next.is_none_or(|next| next.max(name.time_us) >= self.time_us)
            };
            if decreases || stops || is_needed {
                return Some(name);
            }
            self.last.take_if(|_| !self.is_past);
        }
        None
    }

    /// Takes the place of [`TimeSearch::push`] for a run. The search continues with the `segments` of that run.
    pub fn expand(&mut self, mut segments: Vec<ArchiveName>) {
        segments.retain(|name| name.index > self.plan.base.index);
        self.position -= 1;
        self.plan.segments.splice(self.position..=self.position, segments);
    }

    /// Takes the place of [`TimeSearch::push`] for a segment that cannot be read.
    pub fn skip(&mut self, name: ArchiveName) {
        (self.last, self.is_open, self.is_past) = (None, false, name.time_us >= self.time_us);
    }

    pub fn push(&mut self, segment: &LogSegment) {
        // The mark that follows the time can be in a later segment than the time itself.
        let has_time = self.last.is_some_and(|last| last.complete_us >= self.time_us);
        if self.is_past || !has_time {
            (self.skew_us, self.step_us) = (segment.skew_us, segment.step_us);
        }
        for mark in segment.all_marks() {
            self.visit(*mark);
        }
    }

    fn visit(&mut self, mut mark: LogMark) {
        let is_later = mark.committed_us > self.time_us;
        let Some(last) = self.last else {
            (self.last, self.is_past) = (Some(mark), self.is_past || is_later);
            return;
        };
        if mark.index < last.index {
            return;
        }
        if mark.index == last.index {
            mark = LogMark { complete_us: last.complete_us.max(mark.complete_us), ..last };
        } else {
            // The clock also ran while no entry was written, unless it jumped. `committed_us` is no evidence by itself,
            // because a stalled member applies an entry late.
            let has_run =
                !self.is_stale && (1..mark.committed_us.saturating_add(IDLE_JUMP_MIN_US)).contains(&last.complete_us);
            let reached_us = if has_run {
                last.committed_us.clamp(last.complete_us, last.complete_us.saturating_add(CLOCK_TOLERANCE_US))
            } else {
                last.committed_us
            };
            let setback_us = reached_us.saturating_sub(mark.committed_us);
            if !self.is_past && (is_later || (reached_us > self.time_us && setback_us > CLOCK_TOLERANCE_US)) {
                self.add_pass(last.revision, mark.committed_us.saturating_sub(last.committed_us));
                (self.is_past, self.is_open) = (true, true);
            }
            if setback_us > CLOCK_TOLERANCE_US {
                self.setbacks.push((last.revision, setback_us));
                (self.is_past, self.is_open) = (is_later, self.is_open && is_later);
            }
            self.is_stale = mark.complete_us == last.complete_us && mark.committed_us < mark.complete_us;
        }
        if let Some(pass) = self.passes.last_mut().filter(|_| self.is_open) {
            let uncertainty_us = self.time_us.saturating_sub(last.complete_us);
            if mark.revision > pass.revision || uncertainty_us == 0 {
                (pass.uncertainty_us, self.is_open) = (uncertainty_us, false);
            }
        }
        self.last = Some(mark);
    }

    fn add_pass(&mut self, revision: i64, span_us: u64) {
        let is_skipped = self.step_us > 0 && span_us.saturating_add(CLOCK_TOLERANCE_US) >= self.step_us.unsigned_abs();
        let shift_us = if is_skipped { self.step_us } else { self.skew_us.saturating_neg() };
        let distance_us = self.setbacks.last().filter(|_| !self.passes.is_empty()).map_or(0, |(_, size_us)| *size_us);
        self.passes.push(TimePass { revision, uncertainty_us: 0, distance_us, shift_us, span_us });
    }

    /// Returns the passes in log order. There are none if the window does not have the time, or if a segment that has
    /// it is unreadable.
    pub fn finish(mut self) -> Vec<TimePass> {
        if !self.is_past && self.plan.end.time_us >= self.time_us {
            self.add_pass(self.plan.end.revision, 0);
        }
        let correction = |pass: &TimePass| {
            let sizes = JUMP_MIN_US.max(pass.span_us / 2)..=pass.span_us.saturating_mul(2);
            self.setbacks.iter().copied().find(|(_, size_us)| sizes.contains(size_us))
        };
        if self.passes.iter().any(|pass| correction(pass).is_none()) {
            return self.passes.iter().copied().filter(|pass| correction(pass).is_none()).collect();
        }
        // The time came while the clock was wrong, so it can be anywhere between the jump and its correction.
        let ends = self.passes.iter().filter_map(correction);
        let ends = ends.map(|(revision, distance_us)| TimePass { revision, distance_us, ..TimePass::default() });
        self.passes.iter().copied().chain(ends).collect()
    }
}
