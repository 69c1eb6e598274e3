//! Completes the validated spec (the intent) with the values that depend on the observed state of the cluster.

use quorate_api::spec::DEFAULT_IMAGE;
use quorate_api::{ChangePolicy, DataOrigin, EndpointServices};

use crate::model::defaults::Defaults;
use crate::model::intent::{CertificateSource, ClusterIdentity, Intent, StorageIntent, ValidatedCluster};
use crate::model::inventory::{ClaimAnnotations, recorded_images};
use crate::model::member::TlsModes;
use crate::model::observation::Observation;

/// Returns the annotations of the claims while they take precedence over the peer Service. They do until the resource
/// has its own Service, and during the adoption of copies, which can appear after the Service of a new cluster.
fn adopted_annotations<'a>(identity: &ClusterIdentity, observed: &'a Observation) -> Vec<&'a ClaimAnnotations> {
    match &observed.inventory {
        Some(inventory) if identity.origin == DataOrigin::Copies || !inventory.owns_peer_service(&identity.lineage) => {
            inventory.claim_annotations(&identity.lineage)
        }
        Some(_) | None => Vec::new(),
    }
}

impl Intent {
    /// Fills in unset fields, and chooses TLS modes that are compatible with all running members. Calling this function
    /// again does not change the result.
    #[must_use]
    pub fn with_defaults(&self, observed: &Observation) -> Intent {
        match self {
            Intent::Run(cluster) => Intent::Run(cluster.clone().with_defaults(observed)),
            other @ (Intent::Delete(_) | Intent::Refused(_)) => other.clone(),
        }
    }
}

impl StorageIntent {
    /// Makes new volumes as large as an existing volume that was expanded manually or by an autoscaler, so that the
    /// data fits on them.
    fn fit_new_volumes(&mut self, observed: &Observation, lineage: &str) {
        let claims = observed.inventory.iter().flat_map(|inventory| &inventory.claims);
        let superseded = claims.filter(|claim| claim.group.lineage == lineage).map(|claim| &claim.volume);
        let largest_bytes =
            observed.volumes.iter().chain(superseded).map(|volume| volume.size_bytes).max().unwrap_or_default();
        if self.change == ChangePolicy::Expand && largest_bytes > self.size_bytes {
            self.new_size = largest_bytes.to_string();
        }
    }
}

impl ValidatedCluster {
    #[must_use]
    pub fn with_defaults(mut self, observed: &Observation) -> ValidatedCluster {
        self.defaults = Defaults::of(&self.identity, observed);
        self.fill_image(observed);
        self.storage.fit_new_volumes(observed, &self.identity.lineage);
        self.tls.apply_defaults(self.defaults, observed);
        self.network.apply_defaults(self.defaults);
        self.defaults.reserve(&mut self.requests, &self.limits);
        self.defaults.keep_history(&mut self.options);
        self.choose_endpoints(observed);
        self
    }

    /// Decides whether the cluster has endpoint Services, and adds their names to the members' certificates. The
    /// operator cannot add names to a certificate that the user provides, so the Services are not the default there.
    fn choose_endpoints(&mut self, observed: &Observation) {
        let can_name = !matches!(self.tls.client.source, CertificateSource::Secret(_));
        let is_default = (self.defaults >= Defaults::V5 && can_name) || !observed.objects.endpoints.is_empty();
        self.network.has_endpoints =
            self.network.endpoints_asked.map_or(is_default, |asked| asked == EndpointServices::Enabled);
        let mut hosts = self.endpoint_hosts();
        hosts.retain(|host| can_name && !self.tls.client.extra_names.contains(host));
        self.tls.client.extra_names.extend(hosts);
    }

    /// Chooses the members' image if the spec has none. In order, the choices are the image on which adopted claims
    /// agree, the image that was recorded at bootstrap, and the image of the oldest pod. Neither an operator upgrade
    /// nor a re-created resource therefore changes a cluster's image.
    fn fill_image(&mut self, observed: &Observation) {
        let objects = &observed.objects;
        let own = Some(&objects.operator_image).filter(|image| !image.is_empty());
        let oldest = observed.records.iter().filter_map(|record| record.pod.as_ref()).min_by_key(|pod| pod.created_ms);
        let runs = oldest.map(|pod| &pod.image).filter(|image| !image.is_empty());
        let recorded = recorded_images(&adopted_annotations(&self.identity, observed));
        let adopted = recorded.first().copied().filter(|_| recorded.len() == 1);
        let is_new = observed.records.is_empty() && objects.applied_hash.is_none() && recorded.is_empty();
        let founding = objects.founding_image.as_ref().or_else(|| own.filter(|_| is_new));
        if self.is_image_open {
            let image = adopted.or(founding).or(runs).or(own).cloned();
            self.image = image.unwrap_or_else(|| DEFAULT_IMAGE.to_owned());
            // Record the chosen image, so that later reconcile passes keep it.
            self.founding_image = Some(self.image.clone());
        } else {
            self.founding_image = founding.or(adopted).cloned();
        }
    }
}

impl Defaults {
    /// Returns the version of the defaults with which the cluster was bootstrapped. Among claims that disagree, the
    /// highest version counts, so that TLS is never turned off. If no object records the version, infers it from the
    /// members' TLS modes.
    pub(crate) fn of(identity: &ClusterIdentity, observed: &Observation) -> Defaults {
        let adopted = adopted_annotations(identity, observed).iter().filter_map(|claim| claim.defaults).max();
        if let Some(defaults) = adopted.or(observed.objects.defaults) {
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
    use crate::model::defaults::CPU_REQUEST;
    use crate::model::intent::Intent;
    use crate::model::intent::ValidatedCluster;
    use crate::model::observation::SharedObjects;
    use crate::testing::record;
    use quorate_api::ResourceAmounts;
    use quorate_api::TlsMode;

    const PLAIN: TlsModes = TlsModes { client: TlsMode::Disabled, peer: TlsMode::Disabled };
    const BOTH: TlsModes = TlsModes { client: TlsMode::Preferred, peer: TlsMode::Preferred };
    const TLS: TlsModes = TlsModes { client: TlsMode::Required, peer: TlsMode::Required };

    fn with_defaults(
        asked: Option<TlsMode>,
        defaults: Option<Defaults>,
        member_modes: &[TlsModes],
    ) -> ValidatedCluster {
        let mut cluster = ConsistentCluster::new("orders", ConsistentClusterSpec::default());
        cluster.metadata.uid = Some("2f1c".to_owned());
        (cluster.spec.tls.client.mode, cluster.spec.tls.peer.mode) = (asked, asked);
        let observed = Observation {
            objects: SharedObjects { defaults, ..SharedObjects::default() },
            records: member_modes.iter().map(|one_mode| record(*one_mode)).collect(),
            ..Observation::default()
        };
        match Intent::of(&cluster).with_defaults(&observed) {
            Intent::Run(cluster) => cluster,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn unset_fields_keep_the_defaults_recorded_at_bootstrap() {
        for (defaults, member_modes, mode, has_policy) in [
            // A new cluster, before and after its objects are created.
            (None, &[][..], TlsMode::Required, true),
            (Some(Defaults::V3), &[TLS], TlsMode::Required, true),
            (Some(Defaults::V2), &[TLS], TlsMode::Required, true),
            // A cluster that was created by an operator release without versioned defaults.
            (Some(Defaults::V1), &[PLAIN], TlsMode::Disabled, false),
            (Some(Defaults::V1), &[], TlsMode::Disabled, false),
            // The Service that records the version of the defaults was deleted. The members' TLS modes must not change.
            (None, &[PLAIN], TlsMode::Disabled, false),
            (None, &[TLS], TlsMode::Required, true),
        ] {
            let cluster = with_defaults(None, defaults, member_modes);
            let found = (cluster.tls.client.mode, cluster.tls.peer.mode, cluster.network.has_policy);
            assert_eq!(found, (mode, mode, has_policy), "{defaults:?} {member_modes:?}");
            let again = cluster.clone().with_defaults(&Observation {
                objects: SharedObjects { defaults: Some(cluster.defaults), ..SharedObjects::default() },
                records: member_modes.iter().map(|one_mode| record(*one_mode)).collect(),
                ..Observation::default()
            });
            assert_eq!(again, cluster, "recording the defaults does not change the result");
        }
    }

    #[test]
    fn spec_overrides_defaults() {
        let cluster = with_defaults(Some(TlsMode::Disabled), None, &[]);
        assert_eq!((cluster.tls.admin(), cluster.defaults), (TlsMode::Disabled, Defaults::NEWEST));
        assert_eq!(with_defaults(Some(TlsMode::Required), Some(Defaults::V1), &[]).tls.admin(), TlsMode::Required);
    }

    #[test]
    fn default_cpu_request_applies_only_to_new_clusters() {
        let asked = |defaults: Option<Defaults>, member_modes: &[TlsModes]| {
            with_defaults(None, defaults, member_modes).requests.cpu
        };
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
        assert_eq!(with(Some("1m"), None).as_deref(), Some("1m"), "the spec overrides the default");
        assert_eq!(with(None, Some("50m")), None, "Kubernetes defaults the request to the limit");
    }

    #[test]
    fn tls_mode_change_passes_through_preferred_and_is_reported() {
        let now = |member_modes: &[TlsModes]| {
            let tls = with_defaults(Some(TlsMode::Required), Some(Defaults::V1), member_modes).tls;
            (tls.client.mode, tls.is_moving())
        };
        assert_eq!(now(&[PLAIN, PLAIN]), (TlsMode::Preferred, true));
        assert_eq!(now(&[BOTH, PLAIN]), (TlsMode::Preferred, true));
        assert_eq!(now(&[BOTH, BOTH]), (TlsMode::Required, false));
        assert_eq!(now(&[TLS, BOTH]), (TlsMode::Required, false));
    }

    #[test]
    fn hashes_computed_by_earlier_operators_are_unchanged() {
        let old = with_defaults(None, Some(Defaults::V1), &[PLAIN]);
        let old = ValidatedCluster { image: "registry.example/node:1".to_owned(), is_image_open: false, ..old };
        // An earlier operator release computed these hashes. If they change, upgrading the operator restarts members or
        // rewrites objects.
        assert_eq!(old.template_hash(), "c3fb928ec21eb37a");
        assert_eq!(old.objects_hash(), "79b0edd67d2d4e4a");
        assert_eq!(old.policy_hash("quorate-system"), None);
        let new = with_defaults(None, None, &[]);
        assert_ne!(new.objects_hash(), old.objects_hash(), "the hash covers the version of the defaults");
        assert_ne!(new.policy_hash("quorate-system"), new.policy_hash("elsewhere"));
    }
}
