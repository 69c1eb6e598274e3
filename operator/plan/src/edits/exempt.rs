//! The changes that proceed while the rest of an edit is held, because they add capacity or restrict access.

use quorate_api::{NetworkPeer, ResourceAmounts, units};

use super::policy;
use crate::model::intent::{HeldEdit, ListenerIntent, ValidatedCluster};
use crate::view::ClusterView;

/// Two specs that differ only in one group of fields.
pub(super) struct GroupChange<'a> {
    pub old: &'a ValidatedCluster,
    pub new: &'a ValidatedCluster,
    pub held: &'a HeldEdit,
    pub view: &'a ClusterView<'a>,
}

type FieldGroup = (&'static [&'static str], fn(&GroupChange<'_>) -> bool);

/// Fields that change together, and whether their change is exempt from a hold. The quota follows the limits that it
/// depends on. The groups that are never exempt are listed so that their unfinished changes can be withdrawn.
pub(super) const GROUPS: &[FieldGroup] = &[
    (&["resources.limits.memory", "resources.requests.memory"], |c| {
        c.raises(|r| units::size_bytes(r.memory.as_ref()?))
    }),
    (&["resources.limits.cpu", "resources.requests.cpu"], |c| c.raises(|r| units::cpu_millis(r.cpu.as_ref()?))),
    (&["resources.limits.ephemeral-storage", "resources.requests.ephemeral-storage"], |c| {
        c.raises(|r| units::size_bytes(r.ephemeral_storage.as_ref()?))
    }),
    (&["storage.size", "storage.changePolicy"], |c| c.new.storage.size_bytes >= c.old.storage.size_bytes),
    (&["options.quotaBackendBytes"], |c| c.new.quota_shortfall().is_none() && quota(c.new) >= quota(c.old)),
    (&["replicas"], |c| match c.new.replicas {
        0 => !matches!(c.held, HeldEdit::Invalid(_)),
        replicas => replicas >= c.old.replicas,
    }),
    (&["replication"], |c| policy::blocks_writes(c.old, c.view)),
    (&["authentication.enabled"], |c| c.new.authentication.as_ref().is_some_and(|settings| settings.enabled)),
    (&["authentication.participants"], |c| {
        let both = c.new.authentication.as_ref().zip(c.old.authentication.as_ref());
        both.is_some_and(|(new, old)| is_subset(&new.participants, &old.participants))
    }),
    (&["transactions.allowedNamespaces"], |c| {
        c.new.transactions.allowed_namespaces.is_subset(&c.old.transactions.allowed_namespaces)
    }),
    (&["network.allowFrom"], |c| c.narrows_peers(&c.old.network.allow_from, &c.new.network.allow_from)),
    (&["network.monitoringFrom"], |c| c.narrows_peers(&c.old.network.monitoring_from, &c.new.network.monitoring_from)),
    (&["network.policy"], |c| c.new.network.has_policy),
    (&["network.clientService"], |c| {
        c.old.network.client_service.is_external() && !c.new.network.client_service.is_external()
    }),
    (&["network.clientService.loadBalancerSourceRanges"], |c| {
        let [old, new] = [c.old, c.new].map(|spec| &spec.network.client_service.load_balancer_source_ranges);
        narrows(old, new)
    }),
    (&["tls.client"], |c| is_stricter(&c.old.tls.client, &c.new.tls.client)),
    (&["tls.peer"], |c| is_stricter(&c.old.tls.peer, &c.new.tls.peer)),
    (&["image", "imagePullPolicy", "imagePullSecrets", "maxClusterVersion"], |_| false),
    (&["podTemplate"], |_| false),
];

impl GroupChange<'_> {
    /// The default admits only nearby pods, so a first list with addresses or with all namespaces widens access.
    fn narrows_peers(&self, old: &[NetworkPeer], new: &[NetworkPeer]) -> bool {
        let is_wide = |peer: &NetworkPeer| {
            let namespaces = peer.namespace_selector.as_ref();
            peer.cidr.is_some()
                || namespaces.is_some_and(|all| all.match_labels.is_empty() && all.match_expressions.is_empty())
        };
        let is_default = old.is_empty() && self.old.network.has_policy && !self.old.network.is_open();
        narrows(old, new) && !(is_default && new.iter().any(is_wide))
    }

    /// Whether the limit of a resource rises, or else its request.
    fn raises(&self, amount: fn(&ResourceAmounts) -> Option<u64>) -> bool {
        let of = |spec: &ValidatedCluster| {
            (amount(&spec.limits).unwrap_or(u64::MAX), amount(&spec.requests).or(amount(&spec.limits)))
        };
        of(self.new) >= of(self.old)
    }
}

fn quota(spec: &ValidatedCluster) -> u64 {
    spec.sizing(spec.storage.size_bytes).quota_bytes
}

fn is_subset<T: PartialEq>(part: &[T], whole: &[T]) -> bool {
    part.iter().all(|item| whole.contains(item))
}

/// Whether a list of allowed sources replaces the default, which an empty list selects, or only loses entries.
fn narrows<T: PartialEq>(old: &[T], new: &[T]) -> bool {
    !new.is_empty() && (old.is_empty() || is_subset(new, old))
}

fn is_stricter(old: &ListenerIntent, new: &ListenerIntent) -> bool {
    let adds_list = |a: &ListenerIntent, b: &ListenerIntent| a.revocation_list.is_none() && b.revocation_list.is_some();
    let drops_ca =
        |a: &ListenerIntent, b: &ListenerIntent| a.additional_ca.is_some() && a.additional_ca != b.additional_ca;
    let tightens = |a: &ListenerIntent, b: &ListenerIntent| b.goal > a.goal || adds_list(a, b) || drops_ca(a, b);
    tightens(old, new) && !tightens(new, old)
}
