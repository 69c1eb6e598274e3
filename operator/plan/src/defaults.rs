//! Versioned defaults. A cluster keeps the defaults that were in force when it was created.

use quorate_api::{Options, ResourceAmounts, TlsMode};

use crate::observation::{Observation, TlsModes};

/// What fields mean that the spec leaves open, by the version of the defaults that the cluster was created under. The version is recorded with
/// the cluster, so that a newer operator changes no running cluster: see `quorate_api::names::ANNOTATION_DEFAULTS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Defaults {
    /// No TLS, no NetworkPolicy.
    #[default]
    V1,
    /// TLS is required, and a NetworkPolicy is made.
    V2,
    /// As `V2`, and members request CPU. A pod without a request gets only what other pods on its node leave, and a leader whose
    /// heartbeats come late loses its leadership.
    V3,
    /// As `V3`, and members request memory and compact old versions by themselves: all members hold the same state, and would run out
    /// of memory together.
    V4,
}

/// As much as Kubernetes' own control plane asks for its etcd. It is a share when the node is busy, not a limit.
const CPU_REQUEST: &str = "100m";
/// What a small cluster takes. Who asks for none is the first to be evicted.
const MEMORY_REQUEST: &str = "256Mi";
/// History for clients that come back; who was away for longer reads anew.
const RETENTION: &str = "30m";

impl Defaults {
    /// What clusters are founded under today.
    pub const NEWEST: Defaults = Defaults::V4;

    /// As the annotation has it; nothing for the oldest, which had none.
    pub fn number(self) -> Option<&'static str> {
        match self {
            Defaults::V1 => None,
            Defaults::V2 => Some("2"),
            Defaults::V3 => Some("3"),
            Defaults::V4 => Some("4"),
        }
    }

    /// A number that is not known is of a newer operator: the newest that is known is nearest.
    pub fn parse(text: Option<&str>) -> Defaults {
        match text {
            None | Some("1") => Defaults::V1,
            Some("2") => Defaults::V2,
            Some("3") => Defaults::V3,
            Some(_) => Defaults::V4,
        }
    }

    pub(crate) fn mode(self) -> TlsMode {
        match self {
            Defaults::V1 => TlsMode::Disabled,
            Defaults::V2 | Defaults::V3 | Defaults::V4 => TlsMode::Required,
        }
    }

    /// What is kept of history when the spec says nothing.
    pub(crate) fn keep_history(self, options: &mut Options) {
        if self >= Defaults::V4 && options.auto_compaction_retention.is_none() {
            options.auto_compaction_retention = Some(RETENTION.to_owned());
        }
    }

    /// What members ask for when the spec says nothing. A limit alone is a request of the same amount.
    pub(crate) fn reserve(self, requests: &mut ResourceAmounts, limits: &ResourceAmounts) {
        if self >= Defaults::V3 && requests.cpu.is_none() && limits.cpu.is_none() {
            requests.cpu = Some(CPU_REQUEST.to_owned());
        }
        if self >= Defaults::V4 && requests.memory.is_none() && limits.memory.is_none() {
            requests.memory = Some(MEMORY_REQUEST.to_owned());
        }
    }

    /// What a cluster was founded under. When the Service that says it is gone, members tell how they were started.
    pub(crate) fn of(observed: &Observation) -> Defaults {
        if let Some(defaults) = observed.objects.defaults {
            return defaults;
        }
        let plain = observed.records.iter().all(|record| record.tls_modes == TlsModes::default());
        if plain && !observed.records.is_empty() { Defaults::V1 } else { Defaults::NEWEST }
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::{ConsistentCluster, ConsistentClusterSpec};

    use super::*;
    use crate::intent::{Intent, ValidatedCluster};
    use crate::observation::SharedObjects;
    use crate::testing::record;

    const PLAIN: TlsModes = TlsModes { client: TlsMode::Disabled, peer: TlsMode::Disabled };
    const BOTH: TlsModes = TlsModes { client: TlsMode::Preferred, peer: TlsMode::Preferred };
    const TLS: TlsModes = TlsModes { client: TlsMode::Required, peer: TlsMode::Required };

    fn with_defaults(asked: Option<TlsMode>, defaults: Option<Defaults>, spoken: &[TlsModes]) -> ValidatedCluster {
        let mut cluster = ConsistentCluster::new("orders", ConsistentClusterSpec::default());
        cluster.metadata.uid = Some("2f1c".to_owned());
        (cluster.spec.tls.client.mode, cluster.spec.tls.peer.mode) = (asked, asked);
        let observed = Observation {
            objects: SharedObjects { defaults, ..SharedObjects::default() },
            records: spoken.iter().map(|speaks| record(*speaks)).collect(),
            ..Observation::default()
        };
        match Intent::of(&cluster).with_defaults(&observed) {
            Intent::Run(cluster) => cluster,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_open_spec_means_what_it_meant_when_the_cluster_was_founded() {
        for (defaults, spoken, mode, has_policy) in [
            // A new cluster, before anything of it is there, and after.
            (None, &[][..], TlsMode::Required, true),
            (Some(Defaults::V3), &[TLS], TlsMode::Required, true),
            (Some(Defaults::V2), &[TLS], TlsMode::Required, true),
            // One of an operator that knew nothing of this, before and after this one came.
            (Some(Defaults::V1), &[PLAIN], TlsMode::Disabled, false),
            (Some(Defaults::V1), &[], TlsMode::Disabled, false),
            // Somebody deleted the Service that says it: nobody is changed.
            (None, &[PLAIN], TlsMode::Disabled, false),
            (None, &[TLS], TlsMode::Required, true),
        ] {
            let cluster = with_defaults(None, defaults, spoken);
            let found = (cluster.tls.client.mode, cluster.tls.peer.mode, cluster.network.has_policy);
            assert_eq!(found, (mode, mode, has_policy), "{defaults:?} {spoken:?}");
            let again = cluster.clone().with_defaults(&Observation {
                objects: SharedObjects { defaults: Some(cluster.defaults), ..SharedObjects::default() },
                records: spoken.iter().map(|speaks| record(*speaks)).collect(),
                ..Observation::default()
            });
            assert_eq!(again, cluster, "recording it changes nothing");
        }
    }

    #[test]
    fn what_the_spec_says_goes_before_any_default() {
        let cluster = with_defaults(Some(TlsMode::Disabled), None, &[]);
        assert_eq!((cluster.tls.admin(), cluster.defaults), (TlsMode::Disabled, Defaults::NEWEST));
        assert_eq!(with_defaults(Some(TlsMode::Required), Some(Defaults::V1), &[]).tls.admin(), TlsMode::Required);
    }

    #[test]
    fn new_clusters_ask_for_a_part_of_a_processor_and_older_ones_are_not_restarted_for_it() {
        let asked =
            |defaults: Option<Defaults>, spoken: &[TlsModes]| with_defaults(None, defaults, spoken).requests.cpu;
        assert_eq!(asked(None, &[]).as_deref(), Some(CPU_REQUEST));
        assert_eq!(asked(Some(Defaults::V3), &[TLS]).as_deref(), Some(CPU_REQUEST));
        assert_eq!(asked(Some(Defaults::V2), &[TLS]), None);
        assert_eq!(asked(Some(Defaults::V1), &[PLAIN]), None);
        let with = |requests: Option<&str>, limits: Option<&str>| {
            let amounts =
                |cpu: Option<&str>| ResourceAmounts { cpu: cpu.map(str::to_owned), ..ResourceAmounts::default() };
            let mut requests = amounts(requests);
            Defaults::V3.reserve(&mut requests, &amounts(limits));
            requests.cpu
        };
        assert_eq!(with(Some("1m"), None).as_deref(), Some("1m"), "what the spec says goes before");
        assert_eq!(with(None, Some("50m")), None, "Kubernetes makes a limit the request");
    }

    #[test]
    fn a_mode_moves_over_preferred_and_says_that_it_moves() {
        let now = |spoken: &[TlsModes]| {
            let tls = with_defaults(Some(TlsMode::Required), Some(Defaults::V1), spoken).tls;
            (tls.client.mode, tls.is_moving())
        };
        assert_eq!(now(&[PLAIN, PLAIN]), (TlsMode::Preferred, true));
        assert_eq!(now(&[BOTH, PLAIN]), (TlsMode::Preferred, true));
        assert_eq!(now(&[BOTH, BOTH]), (TlsMode::Required, false));
        assert_eq!(now(&[TLS, BOTH]), (TlsMode::Required, false));
    }

    #[test]
    fn the_hashes_of_clusters_that_were_there_before_stay() {
        let old = with_defaults(None, Some(Defaults::V1), &[PLAIN]);
        let old = ValidatedCluster { image: "registry.example/node:1".to_owned(), is_image_open: false, ..old };
        // As the operator of that time computed them: another value restarts members, or writes objects anew.
        assert_eq!(old.template_hash(), "c3fb928ec21eb37a");
        assert_eq!(old.objects_hash(), "79b0edd67d2d4e4a");
        assert_eq!(old.policy_hash("quorate-system"), None);
        let new = with_defaults(None, None, &[]);
        assert_ne!(new.objects_hash(), old.objects_hash(), "the mark of the defaults is part of what is applied");
        assert_ne!(new.policy_hash("quorate-system"), new.policy_hash("elsewhere"));
    }
}
