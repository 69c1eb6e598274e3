//! Reads the clusters and Secrets that a backup needs.

use k8s_openapi::api::core::v1::{Secret, Service};
use kube::ResourceExt;
use quorate_api::backup::BackupSettings;
use quorate_api::{ConsistentCluster, names};
use quorate_plan::backup::{BackupProblem, BackupSource, pod_model};
use quorate_plan::{Defaults, ValidatedCluster};

use super::BackupScope;
use crate::kubernetes::client::request::timed;
use crate::kubernetes::observe::annotation;

pub(super) struct BackupInputs {
    /// The clusters to back up, in the order of `BackupSettings::cluster_names`.
    pub sources: Vec<BackupSource>,
    /// Resource versions of the repository's Secrets.
    pub secret_versions: Vec<String>,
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
        let secret_versions = self.secret_versions(settings).await?;
        let mut sources = Vec::new();
        for name in settings.cluster_names() {
            sources.push(self.source(name).await?);
        }
        let image = self.image(&sources[0].cluster);
        Ok(BackupInputs { sources, secret_versions, image })
    }

    /// Returns the image of backup pods. It is the operator's, whose commands have the flags that the operator passes.
    pub(super) fn image(&self, cluster: &ValidatedCluster) -> String {
        self.context.args.image.clone().unwrap_or_else(|| cluster.image.clone())
    }

    pub(super) async fn secret_versions(&self, settings: &BackupSettings) -> Result<Vec<String>, BackupProblem> {
        let mut versions = Vec::new();
        for (field, name) in settings.repository.secrets() {
            versions.extend(self.secret_version(name, &format!("spec.repository.{field}")).await?);
        }
        Ok(versions)
    }

    pub(super) async fn pod_model(&self, name: &str) -> Result<ValidatedCluster, BackupProblem> {
        let cluster = self.get::<ConsistentCluster>(name).await.map_err(unreadable)?;
        Ok(pod_model(cluster, self.defaults(name).await?))
    }

    /// Returns the version of the defaults with which the cluster was created, as recorded on its peer Service.
    async fn defaults(&self, name: &str) -> Result<Option<Defaults>, BackupProblem> {
        let peer = self.get::<Service>(&names::peer_service(name)).await.map_err(unreadable)?;
        Ok(peer.map(|peer| Defaults::parse(annotation(&peer.metadata, names::ANNOTATION_DEFAULTS))))
    }

    async fn source(&self, name: &str) -> Result<BackupSource, BackupProblem> {
        let missing =
            || BackupProblem::new("ClusterNotFound", format!("there is no ConsistentCluster {name} in this namespace"));
        let cluster = self.get::<ConsistentCluster>(name).await.map_err(unreadable)?.ok_or_else(missing)?;
        let source = BackupSource::of(&cluster, self.defaults(name).await?)?;
        self.admit_backup_pods(&source).await?;
        Ok(source)
    }

    /// Returns the Secret's resource version, or `None` if the operator may not read Secrets. In that case, a missing
    /// Secret is reported by the backup pod instead.
    async fn secret_version(&self, name: &str, field: &str) -> Result<Option<String>, BackupProblem> {
        match timed(self.api::<Secret>().get_metadata(name)).await {
            Ok(secret) => Ok(secret.resource_version()),
            Err(kube::Error::Api(status)) if status.code == 403 => Ok(None),
            Err(kube::Error::Api(status)) if status.code == 404 => Err(BackupProblem::new(
                "SecretNotFound",
                format!("the Secret {name} does not exist; create it in this namespace, or correct {field}"),
            )),
            Err(error) => Err(unreadable(error)),
        }
    }
}

pub(super) fn unreadable(error: kube::Error) -> BackupProblem {
    BackupProblem::new("ObservationIncomplete", format!("cannot read from the API server: {error}"))
}
