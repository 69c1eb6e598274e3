//! Restores the fields of owned objects that something else has changed.

use crate::model::observation::Observation;
use crate::model::report::{Decision, Plan};
use crate::model::step::{ObjectStep, Step};
use crate::pass::{Next, Pass};

/// This rule runs early, because the later ones rely on the restored fields. A paused cluster may be edited by hand, so
/// its drift is only reported.
pub(crate) fn restore_drift(pass: &mut Pass<'_>) -> Next {
    let drifted = pass.view.observed.drift.restorable.iter().filter(|_| !pass.cluster.paused);
    let steps: Vec<_> = drifted.map(|object| ObjectStep::RestoreObject(object.clone())).collect();
    steps.into_iter().find_map(|step| pass.attempt(step))
}

/// Makes the correction of an object's labels the next step of the plan, unless that correction is postponed.
///
/// This applies even if the cluster is paused or being deleted, or its spec is invalid. It needs no spec and disrupts
/// nothing, and a claim with the wrong labels may be pruned, or be overlooked by an adoption.
pub(crate) fn with_labels_first(plan: Plan, observed: &Observation) -> Plan {
    let mut steps =
        observed.drift.mislabeled.iter().map(|object| Step::from(ObjectStep::RestoreObject(object.clone())));
    let due = steps.find(|step| observed.deferred.iter().all(|failed| failed.step != *step));
    match due {
        Some(step) if observed.unread.is_empty() => Plan { next: Decision::Act(step), ..plan },
        _ => plan,
    }
}
