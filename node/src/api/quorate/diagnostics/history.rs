//! Keeps the last hour of this member's main figures, and its latest events, in a fixed amount of memory.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_process::locked;
use quorate_proto::quorate::v1::cluster_finding::Severity;
use quorate_proto::quorate::v1::{ClusterFinding, MemberEvent, MemberSample};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{MissedTickBehavior, interval};

use super::DiagnosticsApi;
use crate::api::quorate::findings::{DataGrowth, SeedProgress};
use crate::features::transactions::unix_ms;
use crate::system::bounded::push_bounded;
use crate::system::clock;

const SAMPLE_EVERY: Duration = Duration::from_secs(10);
const SAMPLES_MAX: usize = 360;
const EVENTS_MAX: usize = 200;

#[derive(Debug, Default)]
pub(crate) struct MemberHistory {
    samples: VecDeque<MemberSample>,
    events: VecDeque<MemberEvent>,
    /// When each current finding was first seen, by its reason and member.
    open: BTreeMap<(String, String), u64>,
    /// The compaction revision, and the number of samples since it changed.
    compaction: (i64, usize),
    pub(super) growth: DataGrowth,
    pub(super) seed: SeedProgress,
    /// What the peers reported about themselves in the last diagnosis.
    pub(super) of_peers: Vec<ClusterFinding>,
}

impl MemberHistory {
    fn add_sample(&mut self, sample: MemberSample, compact_revision: i64, compacts_automatically: bool) {
        push_bounded(&mut self.samples, sample, SAMPLES_MAX);
        let age = if self.compaction.0 == compact_revision { self.compaction.1 + 1 } else { 1 };
        self.compaction = (compact_revision, age);
        if self.samples.len() == SAMPLES_MAX {
            let sizes = Vec::from_iter(self.samples.iter().map(|sample| sample.size_bytes));
            let awaits_compaction = compacts_automatically && age >= SAMPLES_MAX;
            self.growth = DataGrowth { bytes_per_hour: DataGrowth::sustained_in(&sizes), awaits_compaction };
        }
    }

    pub(super) fn recorded(&self) -> (Vec<MemberSample>, Vec<MemberEvent>) {
        (self.samples.iter().copied().collect(), self.events.iter().cloned().collect())
    }

    fn add_event(&mut self, time_ms: u64, reason: &str, message: String, is_warning: bool) {
        push_bounded(
            &mut self.events,
            MemberEvent { time_ms, reason: reason.to_owned(), message, is_warning },
            EVENTS_MAX,
        );
    }

    /// Dates the current findings, and records those that have begun or ended.
    pub(super) fn track(&mut self, findings: &mut [ClusterFinding], now_ms: u64) {
        let mut before = std::mem::take(&mut self.open);
        for found in findings {
            let key = (found.reason.clone(), found.member.clone());
            found.since_ms = before.remove(&key).unwrap_or_else(|| {
                let since_ms = if found.since_ms == 0 { now_ms } else { found.since_ms };
                self.add_event(since_ms, &found.reason, found.message.clone(), found.severity() != Severity::Notice);
                since_ms
            });
            self.open.insert(key, found.since_ms);
        }
        for (reason, member) in before.into_keys() {
            let subject = if member.is_empty() { "the cluster" } else { &member };
            self.add_event(now_ms, "Cleared", format!("{reason} is no longer reported for {subject}"), false);
        }
    }
}

/// The counters from which a sample is derived. Each pair has a number of operations and their total microseconds.
#[derive(Clone, Copy)]
struct SampledCounters {
    at_us: u64,
    cpu_us: u64,
    requests: (u64, u64),
    flushes: (u64, u64),
}

fn mean_since(now: (u64, u64), before: (u64, u64)) -> u64 {
    now.1.saturating_sub(before.1).checked_div(now.0.saturating_sub(before.0)).unwrap_or(0)
}

impl DiagnosticsApi {
    fn counters(&self) -> SampledCounters {
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        SampledCounters {
            at_us: clock::now().0,
            cpu_us: cpu.tv_sec.unsigned_abs() * 1_000_000 + cpu.tv_nsec.unsigned_abs() / 1_000,
            requests: self.monitoring.calls.key_value_totals(),
            flushes: self.admin.handle().flushes().totals(),
        }
    }

    fn sample(&self, before: &mut SampledCounters) {
        let (now, view) = (self.counters(), self.admin.handle().overview());
        let elapsed_us = now.at_us.saturating_sub(before.at_us).max(1);
        let sample = MemberSample {
            time_ms: unix_ms(),
            requests_per_minute: now.requests.0.saturating_sub(before.requests.0) * 60_000_000 / elapsed_us,
            request_us: mean_since(now.requests, before.requests),
            flush_us: mean_since(now.flushes, before.flushes),
            cpu_millicores: now.cpu_us.saturating_sub(before.cpu_us) * 1_000 / elapsed_us,
            memory_bytes: self.admin.handle().memory().used_bytes(),
            size_bytes: view.size_bytes(),
        };
        let mut history = locked(&self.admin.history);
        history.add_sample(sample, view.compact_revision(), self.admin.options().compacts_automatically);
        *before = now;
        if let Some(report) = self.admin.options().request_logs.take_drop_report() {
            tracing::warn!("{report}");
            history.add_event(unix_ms(), "AuditRecordsDropped", report, true);
        }
    }

    /// Never returns.
    pub(super) async fn record_history(&self) {
        let handle = self.admin.handle();
        let own = &handle.identity().name;
        locked(&self.admin.history).add_event(unix_ms(), "Started", format!("{own} started"), false);
        let (mut leaders, mut counters, mut ticks) =
            (handle.shared.leader.subscribe(), self.counters(), interval(SAMPLE_EVERY));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;
        loop {
            tokio::select! {
                _ = ticks.tick() => self.sample(&mut counters),
                Ok(()) = leaders.changed() => {
                    let (leader, status) = (leaders.borrow_and_update().leader, handle.status());
                    let (reason, message) = match leader {
                        None => ("LeaderLost", format!("{own} has no leader")),
                        Some((id, term)) => {
                            let known = status.raft.newest_config.config.members.get(&id);
                            let name = known.map_or_else(|| id.to_string(), |member| member.name.clone());
                            ("Election", format!("{name} became the leader in term {term}"))
                        }
                    };
                    locked(&self.admin.history).add_event(unix_ms(), reason, message, leader.is_none());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_keeps_its_first_time_and_a_flapping_one_does_not_grow_the_history() {
        let mut history = MemberHistory::default();
        let mut since = |now_ms| {
            let mut findings = [ClusterFinding { reason: "StoreFull".to_owned(), ..ClusterFinding::default() }];
            history.track(&mut findings, now_ms);
            findings[0].since_ms
        };
        assert_eq!((since(5), since(9)), (5, 5));
        for now_ms in 10..1_000 {
            history.track(&mut vec![ClusterFinding::default(); usize::from(now_ms % 2 == 0)], now_ms);
        }
        assert_eq!((history.events.len(), history.open.len()), (EVENTS_MAX, 0));
    }
}
