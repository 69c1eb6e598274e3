//! A pass that keeps the status current without a live read. It takes no step, and gives up as soon as one is due.

use std::time::Instant;

use quorate_api::ConsistentCluster;
use quorate_plan::{Decision, DeferredStep, Intent, Plan, Step};

use super::Context;
use super::pace::ReadPace;
use crate::kubernetes::observe::Objects;
use crate::kubernetes::observe::remembered::RememberedRead;
use crate::kubernetes::status::is_published;
use crate::platform::{ActError, ObservedCluster};
use crate::reconcile::{self, Acted, PassResult};

/// What the last passes have left for the next one.
#[derive(Debug)]
pub(super) struct CachedState {
    pub read: RememberedRead,
    /// The version of the resource that has the operator's latest status.
    pub resource_version: Option<String>,
    /// The number of watch failures before the live read.
    pub watch_failures: u64,
    /// The member that its node keeps from being updated.
    pub awaits_node: Option<String>,
}

impl Context {
    /// Returns `None` if the cluster must be read live.
    pub(super) async fn cached_pass(
        &self,
        cluster: &ConsistentCluster,
        cached: &Objects,
        state: &mut CachedState,
        pace: &mut ReadPace,
    ) -> Option<PassResult> {
        let (platform, intent, now) = (&self.platform, Intent::of(cluster), Instant::now());
        if cluster.metadata.resource_version != state.resource_version || pace.is_live_read_due(now) {
            return None;
        }
        let is_recheck = pace.begin_recheck(now);
        let (readers, awaited) = ((&platform.client, &platform.nodes), state.awaits_node.as_deref());
        // A watch that fails reports no change either.
        let is_watched = platform.cache.failure_count() == state.watch_failures;
        if is_recheck && !(is_watched && state.read.recheck(readers, &intent, cached, awaited).await) {
            return None;
        }
        let mut seen = state.read.current(&platform.client, cached).await;
        let intent = intent.with_defaults(&seen.observation);
        if is_recheck && self.recheck(&intent, &seen).await {
            pace.note_change(now);
            return None;
        }
        platform.add_known_facts(&intent, &mut seen);
        let certificates = std::mem::take(&mut seen.tls);
        self.members.ask(&mut seen).await;
        // The next phase of a rotation may have waited for this.
        if seen.tls != certificates && seen.observation.tls.as_ref().is_some_and(|report| report.waits.is_some()) {
            platform.certificates.note_in_use(intent.identity(), &seen);
            return None;
        }
        let intent = intent.judged(&seen.observation);
        let (plan, acted) = self.plan_without_step(&intent, &mut seen, is_recheck).await?;
        let pass = reconcile::with_status(&intent, (seen, plan, acted), cluster.status.as_ref());
        (!pace.should_publish(is_published(&platform.cache, &intent, &pass), now)).then_some(pass)
    }

    async fn recheck(&self, intent: &Intent, seen: &ObservedCluster) -> bool {
        let uid = &intent.identity().uid;
        let mut retried = self.note(uid, |known| known.retried_pods.clone());
        let has_changed = self.platform.recheck(intent, &seen.observation, &mut retried).await;
        self.note(uid, |known| known.retried_pods = retried);
        has_changed
    }

    /// Returns `None` if a step is due that is not known to fail. A recheck tries each failed step that the planner
    /// still wants as a dry run.
    async fn plan_without_step(
        &self,
        intent: &Intent,
        seen: &mut ObservedCluster,
        is_recheck: bool,
    ) -> Option<(Plan, Acted)> {
        let untried = if is_recheck { std::mem::take(&mut seen.observation.deferred) } else { Vec::new() };
        let find =
            |all: &[DeferredStep], step: &Step| all.iter().find(|one| one.step == step.without_versions()).cloned();
        loop {
            let plan = reconcile::planned(intent, seen);
            let Decision::Act(step) = plan.next.clone() else { return Some((plan, Acted::Nothing)) };
            if let Some(failed) = find(&seen.observation.deferred, &step) {
                return Some((plan, Acted::Refused(step, ActError::Failed(failed.why))));
            }
            let failed = find(&untried, &step)?;
            if !self.platform.is_still_refused(intent, &step, seen, &failed.why).await {
                return None;
            }
            seen.observation.deferred.push(failed);
        }
    }
}
