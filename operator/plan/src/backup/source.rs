//! A cluster as the source of a backup.

use quorate_api::{
    ConditionReason, ConditionStatus, ConsistentCluster, ConsistentClusterSpec, ConsistentClusterStatus, TlsMode, names,
};

use crate::model::backup::BackupProblem;
use crate::model::defaults::Defaults;
use crate::model::intent::{Intent, RefusedSpec, ValidatedCluster};
use crate::model::observation::{Observation, SharedObjects};

/// A serving cluster from which a backup can be taken.
#[derive(Debug, Clone)]
pub struct BackupSource {
    pub cluster: ValidatedCluster,
    pub status: ConsistentClusterStatus,
}

impl BackupSource {
    /// Builds the source from a cluster resource. `defaults` is the version of the defaults that the cluster was
    /// created with.
    ///
    /// # Errors
    /// Fails if the cluster cannot be backed up now.
    pub fn of(resource: &ConsistentCluster, defaults: Option<Defaults>) -> Result<BackupSource, BackupProblem> {
        let name = resource.metadata.name.as_deref().unwrap_or_default();
        let unavailable =
            |why: &str| BackupProblem::new(BackupProblem::CLUSTER_UNAVAILABLE, format!("cluster {name} {why}"));
        let cluster = match Intent::of(resource) {
            Intent::Run(cluster) => cluster,
            // The members keep running while the spec is invalid, so backups continue too.
            Intent::Refused(RefusedSpec { certified: Some(cluster), .. }) => *cluster,
            Intent::Refused(_) => return Err(unavailable("has an invalid spec")),
            Intent::Delete(_) => return Err(unavailable("is being deleted")),
        };
        if cluster.replicas == 0 {
            let message = format!("cluster {name} is scaled to zero; its backups are kept");
            return Err(BackupProblem::new(BackupProblem::CLUSTER_STOPPED, message));
        }
        let status = resource.status.clone().unwrap_or_default();
        let holds = |kind: &str| status.condition(kind).is_some_and(|found| found.status == ConditionStatus::True);
        let writable = status.condition("Writable");
        let has_reason = |reasons: &[ConditionReason]| {
            writable.is_some_and(|found| reasons.iter().any(|reason| found.reason == *reason))
        };
        // The first member answers the operator's reads before it is activated, but refuses the archiver.
        let is_inactive = has_reason(&[ConditionReason::Bootstrapping, ConditionReason::Recovering]);
        if !holds("Available") || is_inactive {
            // The status of a resumed cluster says `ScaledToZero` until the operator has seen the edit.
            let is_starting = writable.is_none()
                || is_inactive
                || has_reason(&[ConditionReason::Starting, ConditionReason::ScaledToZero]);
            if is_starting && !holds("Stalled") {
                return Err(BackupProblem::in_progress(format!("waiting for cluster {name} to start")));
            }
            return Err(unavailable(&format!("does not serve requests; see `kubectl quorate status {name}`")));
        }
        Ok(BackupSource { cluster: with_defaults(cluster, defaults), status })
    }

    /// Returns the name of the Secret with the client certificate for backup pods, or `None` if they connect without
    /// TLS.
    pub fn tls_secret(&self) -> Option<String> {
        let (tls, name) = (&self.cluster.tls, &self.cluster.identity.name);
        (tls.admin() != TlsMode::Disabled).then(|| names::admin_secret(name))
    }
}

/// Returns the cluster spec from which a pod that only reads the repository takes its scheduling settings and security
/// context.
///
/// Backups outlive their cluster, so the default spec is used if the cluster is deleted or its spec is invalid.
pub fn pod_model(resource: Option<ConsistentCluster>, defaults: Option<Defaults>) -> ValidatedCluster {
    let validated = |mut resource: ConsistentCluster| {
        resource.metadata.deletion_timestamp = None;
        match Intent::of(&resource) {
            Intent::Run(cluster) => Some(cluster),
            Intent::Refused(refused) => refused.certified.map(|cluster| *cluster),
            Intent::Delete(_) => None,
        }
    };
    let standard = || validated(ConsistentCluster::new("backup", ConsistentClusterSpec::default()));
    let cluster = resource.and_then(validated).or_else(standard);
    with_defaults(cluster.expect("the default spec is valid"), defaults)
}

fn with_defaults(cluster: ValidatedCluster, defaults: Option<Defaults>) -> ValidatedCluster {
    let objects = SharedObjects { defaults, ..SharedObjects::default() };
    cluster.with_defaults(&Observation { objects, ..Observation::default() })
}
