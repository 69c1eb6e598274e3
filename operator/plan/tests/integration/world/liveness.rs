//! Liveness invariants, which limit how long a bad state may last. They compare the status with the model's own state,
//! never with the observation.
//!
//! - If writes have failed for 15 s, the status says so.
//! - If the cluster has lacked a voter for longer than `spec.progressDeadline`, it is `Stalled`.
//! - A voter with an intact volume and node is not kept down.
//! - The disruption budget does not block the drain of a healthy cluster.

use quorate_api::{ConditionStatus, ConsistentClusterStatus};
use quorate_plan::MemberId;

use super::{TICK_MS, World};

const FAILING_WRITES_MS_MAX: u64 = 15_000;
/// Extra time that is added to the liveness limits. It is needed because the operator may be down for some ticks, and
/// because the status is built only at every tenth tick.
const SLACK_MS: u64 = 30_000;
/// The maximum downtime of a voter that was stopped so that its replacement can use its node. The replacement, which is
/// a learner, has two minutes to start on that node.
const VOTER_DOWN_MS_MAX: u64 = 120_000 + 2 * SLACK_MS;

/// A state that may persist over several ticks, together with the time at which it began.
#[derive(Debug, Clone)]
struct Lasting<T>(Option<(T, u64)>);

impl<T> Default for Lasting<T> {
    fn default() -> Lasting<T> {
        Lasting(None)
    }
}

impl<T: PartialEq> Lasting<T> {
    fn update(&mut self, state: Option<T>, now_ms: u64) {
        let before = self.0.take();
        self.0 = state.map(|state| before.filter(|(known, _)| *known == state).unwrap_or((state, now_ms)));
    }

    fn age_ms(&self, now_ms: u64) -> u64 {
        self.0.as_ref().map_or(0, |(_, since_ms)| now_ms - since_ms)
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct LastingStates {
    failing_writes: Lasting<()>,
    /// How long the cluster has had too few voters. The value is the set of voters, so the timer restarts when that set
    /// changes.
    missing_voter: Lasting<Vec<MemberId>>,
    voter_down: Lasting<String>,
    drain_blocked: Lasting<()>,
}

impl World {
    pub(super) fn check_liveness(&mut self) {
        let cluster_runs = self.spec.replicas > 0 && self.deletion_since_ms.is_none() && !self.objects.namespace_ends;
        let is_managed = cluster_runs && !self.spec.paused && self.spec.approval == quorate_api::Approval::Automatic;
        let voters: Vec<MemberId> = self.voters().iter().map(|voter| voter.id).collect();
        let leaving = self.records.values().filter(|r| r.retirement.is_some()).filter_map(|r| r.member_id);
        let staying = voters.len() - leaving.filter(|id| voters.contains(id)).count();
        let is_missing = is_managed && self.serves() && i32::try_from(staying).unwrap() < self.spec.replicas;
        let budget = self.objects.budget_min_available.unwrap_or(0) as usize;
        let is_healthy = self.voters_on_deleted_claims().is_empty();
        let blocks_drain = is_managed && is_healthy && voters.len() > 2 && budget >= voters.len();
        let (is_failing, down) =
            (cluster_runs && !self.accepts_writes(), self.voter_kept_down().filter(|_| is_managed));
        let (lasting, now_ms) = (&mut self.lasting, self.now_ms);
        lasting.failing_writes.update(is_failing.then_some(()), now_ms);
        lasting.missing_voter.update(is_missing.then_some(voters), now_ms);
        lasting.voter_down.update(down.clone(), now_ms);
        lasting.drain_blocked.update(blocks_drain.then_some(()), now_ms);
        if self.lasting.voter_down.age_ms(now_ms) > VOTER_DOWN_MS_MAX {
            self.violate(format!("the healthy voter {} is kept down", down.unwrap_or_default()));
        }
        if self.lasting.drain_blocked.age_ms(now_ms) > SLACK_MS {
            self.violate(format!("a budget of {budget} blocks every drain"));
        }
    }

    /// Whether any invariant currently depends on the status. Building the status costs as much as planning, so it is
    /// built only if it is needed.
    pub(super) fn needs_status(&self) -> bool {
        self.lasting.failing_writes.age_ms(self.now_ms) >= FAILING_WRITES_MS_MAX
            || (self.now_ms / TICK_MS).is_multiple_of(10)
    }

    pub(super) fn check_status(&mut self, status: &ConsistentClusterStatus) {
        if let Some(contradiction) = crate::contradictions::contradiction(status) {
            self.violate(contradiction);
        }
        let is = |kind: &str, wanted| status.condition(kind).is_some_and(|condition| condition.status == wanted);
        // A replica counts as ready although it rejects writes.
        let is_green =
            !is("Writable", ConditionStatus::False) || (is("Ready", ConditionStatus::True) && self.is_primary());
        let has_failed = self.lasting.failing_writes.age_ms(self.now_ms) >= FAILING_WRITES_MS_MAX;
        if has_failed && !self.accepts_writes() && is_green {
            self.violate(format!("writes have failed for 15 s, and the status is {:?}", status.conditions));
        }
        let has_endpoint = self.records.values().any(|r| r.pod.as_ref().is_some_and(|pod| pod.ends_ms.is_none()));
        if self.accepts_writes() && has_endpoint && !is("Writable", ConditionStatus::True) {
            self.violate(format!("writes succeed, and the status is {:?}", status.condition("Writable")));
        }
        let deadline_ms = quorate_api::units::duration_ms(&self.spec.progress_deadline).unwrap();
        if self.lasting.missing_voter.age_ms(self.now_ms) > deadline_ms + SLACK_MS
            && !is("Stalled", ConditionStatus::True)
        {
            self.violate(format!("no voter has joined in time, and the status is {:?}", status.condition("Stalled")));
        }
    }
}
