//! Splits the duration of a slow or traced write into stages, and names what it mostly waited for.

use std::collections::BTreeMap;

use quorate_member::ReplicationReport;
use quorate_raft::types::{Index, MemberId};

use super::RequestRecord;
use super::waits::{IDENTIFY, ParticipantWait, WaitSubject};
use crate::engine::handle::Handle;
use crate::engine::stages::WriteStages;

/// The consecutive stages of a write.
#[derive(Clone, Default, Debug)]
pub(crate) struct RequestStages {
    pub queue_us: u64,
    /// The stages of the last log entry that the request proposed.
    pub write: WriteStages,
    pub policy_us: Option<u64>,
    pub transaction_us: Option<u64>,
    /// The cause of the longest wait.
    pub waited_for: String,
    longest_us: u64,
}

impl RequestStages {
    /// Returns the name of each stage's field in the slow-request log, with its microseconds.
    pub(crate) fn named(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let stages = [
            ("queue_ms", Some(self.queue_us)),
            ("flush_ms", Some(self.write.flush_us)),
            ("replication_ms", Some(self.write.replication_us)),
            ("apply_ms", Some(self.write.apply_us)),
            ("policy_ms", self.policy_us),
            ("transaction_ms", self.transaction_us),
        ];
        stages.into_iter().filter_map(|(name, us)| Some((name, us?)))
    }

    /// Makes `cause` the value of `waited_for` if its wait is the longest so far.
    fn add_cause(&mut self, wait_us: u64, cause: impl FnOnce() -> String) {
        if wait_us > self.longest_us || self.waited_for.is_empty() {
            self.longest_us = wait_us;
            self.waited_for = cause();
        }
    }
}

/// Names the members whose responses committed the entry at `index`, as far as this member knows them.
fn replicas(handle: &Handle, index: Index) -> String {
    let raft = &handle.status().raft;
    let name = |id: MemberId| {
        raft.newest_config.config.members.get(&id).map_or_else(|| id.to_string(), |one| one.name.clone())
    };
    match raft.leader.filter(|leader| *leader != raft.id) {
        Some(leader) => format!("the leader {}", name(leader)),
        None => {
            let voters = || raft.progress.iter().filter(|peer| raft.newest_config.config.voters.contains(&peer.id));
            // The status is published periodically, so it may not show the responses yet.
            let stored = voters().map(|peer| peer.matched).max().unwrap_or(0).min(index);
            let names: Vec<String> = voters().filter(|peer| peer.matched >= stored).map(|peer| name(peer.id)).collect();
            if names.is_empty() { "an election".to_owned() } else { format!("the responses of {}", names.join(", ")) }
        }
    }
}

/// Names the targets of a replication policy that a wait of `wait_us` was for.
fn policy_cause(report: Option<&ReplicationReport>, wait_us: u64) -> String {
    let Some(report) = report else { return "the replication policy".to_owned() };
    let last_us = report.acked.iter().map(|(_, after_us)| *after_us).max().flatten();
    let names = if !report.is_met() {
        report.missing.clone()
    } else if report.is_degraded() && last_us.is_none_or(|last_us| last_us < wait_us / 2) {
        // The acknowledgements came early, so the write waited until the other targets were left out.
        report.left_out.clone()
    } else {
        report.acked.iter().filter(|(_, after_us)| *after_us == last_us).map(|(name, _)| name.clone()).collect()
    };
    format!("the acknowledgement of {}", names.join(", "))
}

/// Returns the participant with the longest wait over all phases, and that wait.
fn slowest_participant(waits: &[ParticipantWait]) -> Option<(&str, u64)> {
    let mut totals = BTreeMap::new();
    for wait in waits {
        *totals.entry(wait.participant.as_str()).or_default() += wait.duration_us;
    }
    totals.into_iter().max_by_key(|(_, total_us)| *total_us)
}

/// Returns how long a transaction that has begun waited for at least one participant.
fn time_in_participants_us(waits: &[ParticipantWait]) -> u64 {
    let calls = waits.iter().filter(|wait| wait.phase != IDENTIFY);
    let mut intervals: Vec<_> = calls.map(|wait| (wait.start_us, wait.start_us + wait.duration_us)).collect();
    intervals.sort_unstable();
    let mut total_us = 0;
    let mut counted_until_us = 0;
    for (start_us, end_us) in intervals {
        total_us += end_us.saturating_sub(start_us.max(counted_until_us));
        counted_until_us = counted_until_us.max(end_us);
    }
    total_us
}

impl RequestRecord {
    /// Returns the stages of a request that has so far only been queued for `queue_us`.
    fn queue_stage(&self, queue_us: u64) -> RequestStages {
        let identifying = self.waits.participants.iter().filter(|wait| wait.phase == IDENTIFY);
        let own_us = queue_us.saturating_sub(identifying.map(|wait| wait.duration_us).sum());
        let mut stages = RequestStages { queue_us, ..RequestStages::default() };
        stages.add_cause(own_us, || if self.throttled.is_zero() { "admission" } else { "a quota" }.to_owned());
        stages
    }

    /// Sets `stages` to those of the request's last log entry, if it has one.
    pub(super) fn examine_entry(&mut self, handle: &Handle) {
        let Some(entry) = self.waits.entry else { return };
        let write = handle.shared.stages.split(entry.index, entry.proposed, entry.answered);
        let mut stages = self.queue_stage(entry.start_us);
        stages.add_cause(write.flush_us, || format!("the disk of {}", handle.identity().name));
        stages.add_cause(write.replication_us, || replicas(handle, entry.index));
        stages.add_cause(write.apply_us, || match &write.behind {
            Some((revision, user)) if user.is_empty() => format!("the write at revision {revision}"),
            Some((revision, user)) => format!("the write of user {} at revision {revision}", user.escape_ascii()),
            None => "its own execution".to_owned(),
        });
        self.stages = Some(Box::new(RequestStages { write, ..stages }));
    }

    /// Adds the waits for a replication policy and for participants to the `stages` of a request that has ended.
    pub(super) fn examine_later_waits(&mut self, handle: &Handle) {
        if self.waits.later.is_none() && self.waits.participants.is_empty() {
            return;
        }
        if self.stages.is_none() {
            self.examine_entry(handle);
        }
        let start_us = self.waits.later.as_ref().map_or(self.duration_us(), |later| later.start_us);
        let wait_us = self.duration_us().saturating_sub(start_us);
        let mut stages = self.stages.take().unwrap_or_else(|| Box::new(self.queue_stage(start_us)));
        if let Some((name, total_us)) = slowest_participant(&self.waits.participants) {
            stages.add_cause(total_us, || format!("the participant {name}"));
        }
        match self.waits.later.as_ref().map(|later| &later.subject) {
            Some(WaitSubject::Policy(report)) => {
                stages.policy_us = Some(wait_us);
                stages.add_cause(wait_us, || policy_cause(report.as_deref(), wait_us));
            }
            Some(WaitSubject::Transaction(_)) => {
                stages.transaction_us = Some(wait_us);
                let known_us = time_in_participants_us(&self.waits.participants);
                let cause = if known_us == 0 { "the outcome of the transaction" } else { "the log of the coordinator" };
                stages.add_cause(wait_us.saturating_sub(known_us), || cause.to_owned());
            }
            None => {}
        }
        self.stages = Some(stages);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_for_a_policy_names_the_targets_that_delayed_it() {
        let acked = vec![("a".to_owned(), Some(100)), ("b".to_owned(), Some(9_000))];
        let met = ReplicationReport { needed: 2, held: 2, acked, ..ReplicationReport::default() };
        let missed = ReplicationReport { needed: 3, missing: vec!["c".into()], ..met.clone() };
        let degraded = ReplicationReport { left_out: vec!["c".into()], ..met.clone() };
        for (report, wait_us, name) in
            [(&met, 8_000, "b"), (&missed, 8_000, "c"), (&degraded, 8_000, "b"), (&degraded, 90_000, "c")]
        {
            assert_eq!(policy_cause(Some(report), wait_us), format!("the acknowledgement of {name}"));
        }
    }
}
