//! Reads the clusters and Secrets that a backup needs.

use k8s_openapi::api::core::v1::{Secret, Service};
use kube::ResourceExt;
use quorate_api::backup::BackupSettings;
use quorate_api::{ConsistentCluster, names};
use quorate_plan::Defaults;
use quorate_plan::backup::{BackupProblem, BackupSource};

use super::BackupScope;
use crate::kubernetes::client::request::timed;
use crate::kubernetes::observe::annotation;

pub(super) struct BackupInputs {
    /// In the order of `BackupSettings::cluster_names`.
    pub sources: Vec<BackupSource>,
    /// Resource versions of the repository's Secrets.
    pub secret_versions: Vec<String>,
    /// That of the operator, because the members' image may predate the backup commands.
    pub image: String,
}

impl BackupScope<'_> {
    /// Whether another installation of the operator manages the cluster, and therefore its backups.
    pub(super) async fn is_foreign(&self, settings: &BackupSettings) -> bool {
        let cluster = self.get::<ConsistentCluster>(&settings.cluster_name).await.ok().flatten();
        let operator = cluster.and_then(|cluster| cluster.status?.operator);
        operator.is_some_and(|operator| operator.namespace != self.context.args.lease_namespace)
    }

    pub(super) async fn inputs(&self, settings: &BackupSettings) -> Result<BackupInputs, BackupProblem> {
        let mut secret_versions = Vec::new();
        for (field, name) in settings.repository.secrets() {
            secret_versions.extend(self.secret_version(name, &format!("spec.repository.{field}")).await?);
        }
        let mut sources = Vec::new();
        for name in settings.cluster_names() {
            sources.push(self.source(name).await?);
        }
        let image = self.context.args.image.clone().unwrap_or_else(|| sources[0].cluster.image.clone());
        Ok(BackupInputs { sources, secret_versions, image })
    }

    async fn source(&self, name: &str) -> Result<BackupSource, BackupProblem> {
        let missing =
            || BackupProblem::new("ClusterNotFound", format!("there is no ConsistentCluster {name} in this namespace"));
        let cluster = self.get::<ConsistentCluster>(name).await.map_err(unreadable)?.ok_or_else(missing)?;
        let peer = self.get::<Service>(&names::peer_service(name)).await.map_err(unreadable)?;
        let defaults = peer.map(|peer| Defaults::parse(annotation(&peer.metadata, names::ANNOTATION_DEFAULTS)));
        let source = BackupSource::of(&cluster, defaults)?;
        self.admit_backup_pods(&source).await?;
        Ok(source)
    }

    /// None if the operator may not read Secrets. The pod then reports a missing one.
    async fn secret_version(&self, name: &str, field: &str) -> Result<Option<String>, BackupProblem> {
        match timed(self.api::<Secret>().get_metadata(name)).await {
            Ok(secret) => Ok(secret.resource_version()),
            Err(kube::Error::Api(status)) if status.code == 403 => Ok(None),
            Err(kube::Error::Api(status)) if status.code == 404 => Err(BackupProblem::new(
                "SecretNotFound",
                format!("{field} names the Secret {name}; create it in this namespace"),
            )),
            Err(error) => Err(unreadable(error)),
        }
    }
}

pub(super) fn unreadable(error: kube::Error) -> BackupProblem {
    BackupProblem::new("ObservationIncomplete", format!("cannot read from the API server: {error}"))
}
