//! Restores the fields of owned objects that something else has changed.

use crate::model::step::ObjectStep;
use crate::pass::{Next, Pass};

/// This rule runs early, because the later ones rely on the restored fields. A paused cluster may be edited by hand, so
/// its drift is only reported.
pub(crate) fn restore_drift(pass: &mut Pass<'_>) -> Next {
    let drifted = pass.view.observed.drift.restorable.iter().filter(|_| !pass.cluster.paused);
    let steps: Vec<_> = drifted.map(|object| ObjectStep::RestoreObject(object.clone())).collect();
    steps.into_iter().find_map(|step| pass.attempt(step))
}
