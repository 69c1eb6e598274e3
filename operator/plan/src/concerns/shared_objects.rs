//! The objects that belong to the whole cluster: the finalizer, the Services and the NetworkPolicy.

use crate::model::observation::Presence;
use crate::model::step::ObjectStep;
use crate::pass::{Next, Pass, act};

pub(crate) fn shared_objects(pass: &mut Pass<'_>) -> Next {
    let objects = &pass.view.observed.objects;
    if objects.finalizer == Presence::Absent {
        return act(ObjectStep::AddFinalizer);
    }
    let (hash, policy) = (pass.cluster.objects_hash(), pass.cluster.policy_hash(&objects.home));
    let is_applied =
        objects.applied_hash.as_ref() == Some(&hash) && objects.policy_hash == policy && objects.unserved.is_empty();
    // Before the cluster is bootstrapped, this step must not be postponed, because the NetworkPolicy must exist first.
    let is_founded = objects.bootstrapped.is_some();
    let step = ObjectStep::ApplyObjects { hash, policy, unserved: objects.unserved.clone() }.into();
    if is_applied || (is_founded && pass.is_put_off(&step)) {
        return None;
    }
    act(step)
}
