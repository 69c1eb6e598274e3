//! Connects to the API server and looks up the cluster that a command refers to. Errors include a remedy.

use anyhow::{Result, bail};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::ListParams;
use kube::{Api, Client};
use quorate_api::backup::ConsistentScheduledBackup;
use quorate_api::{ConsistentCluster, names};
use quorate_operator::kubernetes::client::config;

use crate::args::ConnectArgs;

/// A Kubernetes client and the namespace that commands operate in.
#[derive(Clone)]
pub struct Connection {
    pub client: Client,
    pub namespace: String,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}

/// A cluster with its member StatefulSets and pods.
#[derive(Debug, Clone)]
pub struct OwnedObjects {
    pub cluster: ConsistentCluster,
    pub records: Vec<StatefulSet>,
    pub pods: Vec<Pod>,
}

impl Connection {
    /// # Errors
    /// Fails if there is no kubeconfig, or if it lacks the context.
    pub async fn open(args: &ConnectArgs) -> Result<Connection> {
        let config = config::load(args.kubeconfig.as_deref(), args.context.as_deref()).await?;
        let namespace = args.namespace.clone().unwrap_or_else(|| config.default_namespace.clone());
        Ok(Connection { client: Client::try_from(config)?, namespace })
    }

    pub fn clusters(&self) -> Api<ConsistentCluster> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// # Errors
    /// Fails if the cluster does not exist. The error lists the existing clusters.
    pub async fn cluster(&self, name: &str) -> Result<ConsistentCluster> {
        match self.clusters().get_opt(name).await.map_err(|e| explain(&e, "read ConsistentClusters"))? {
            Some(cluster) => Ok(cluster),
            None => match self.remains_of(name).await {
                Some(advice) => bail!("no ConsistentCluster {name:?} in namespace {:?}, but {advice}", self.namespace),
                None => bail!(missing(name, &self.namespace, &self.list().await?)),
            },
        }
    }

    /// Describes how to get a deleted cluster back, if it has left volumes or a schedule.
    async fn remains_of(&self, name: &str) -> Option<String> {
        let own = format!("{}={name},{}={}", names::LABEL_CLUSTER, names::LABEL_MANAGED_BY, names::MANAGED_BY);
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), &self.namespace);
        let claims = claims.list(&ListParams::default().labels(&own)).await.ok()?;
        if claims.iter().any(|claim| claim.metadata.deletion_timestamp.is_none()) {
            return Some("its volumes remain; apply its manifest again, and the new cluster adopts them".to_owned());
        }
        let schedules = Api::<ConsistentScheduledBackup>::namespaced(self.client.clone(), &self.namespace);
        let mut schedules = schedules.list(&ListParams::default()).await.ok()?.into_iter();
        let schedule = schedules.find(|schedule| schedule.spec.settings.cluster_names().any(|other| other == name))?;
        Some(format!(
            "a schedule backs it up to {}; to restore it, apply its manifest with spec.bootstrap.restore",
            schedule.spec.settings.repository.location()
        ))
    }

    /// # Errors
    /// Fails if the list request fails.
    pub async fn list(&self) -> Result<Vec<ConsistentCluster>> {
        let listed = self.clusters().list(&ListParams::default()).await;
        Ok(listed.map_err(|e| explain(&e, "list ConsistentClusters"))?.items)
    }

    /// Lists the clusters in all namespaces.
    ///
    /// # Errors
    /// Fails if the list request fails.
    pub async fn list_all(&self) -> Result<Vec<ConsistentCluster>> {
        let listed = Api::all(self.client.clone()).list(&ListParams::default()).await;
        Ok(listed.map_err(|e| explain(&e, "list ConsistentClusters of all namespaces"))?.items)
    }

    /// Reads a cluster with its member StatefulSets and pods.
    ///
    /// # Errors
    /// Fails if the cluster, its StatefulSets or its pods cannot be read.
    pub async fn found(&self, name: &str) -> Result<OwnedObjects> {
        let cluster = self.cluster(name).await?;
        let own = ListParams::default().labels(&names::selector(&quorate_api::StoredIdentity::of(&cluster).lineage));
        let sets = Api::<StatefulSet>::namespaced(self.client.clone(), &self.namespace);
        let records = sets.list(&own).await.map_err(|e| explain(&e, "list StatefulSets"))?.items;
        let pods = Api::<Pod>::namespaced(self.client.clone(), &self.namespace);
        let pods = pods.list(&own).await.map_err(|e| explain(&e, "list pods"))?.items;
        Ok(OwnedObjects { cluster, records, pods })
    }
}

fn missing(name: &str, namespace: &str, others: &[ConsistentCluster]) -> String {
    let known: Vec<_> = others.iter().filter_map(|c| c.metadata.name.as_deref()).collect();
    let alternative = if known.is_empty() {
        ", and no other one; give --namespace".to_owned()
    } else {
        format!("; there is {}", known.join(", "))
    };
    format!(
        "no ConsistentCluster {name:?} in namespace {namespace:?}{alternative}. If it was deleted with its volumes, restore \
         it from a backup by applying its manifest with spec.bootstrap.restore"
    )
}

/// Converts an API server error into a message with a remedy.
pub fn explain(error: &kube::Error, what: &str) -> anyhow::Error {
    match error {
        kube::Error::Api(status) if status.code == 404 => anyhow::anyhow!(
            "cannot {what}: the CRD is not installed. Install the chart: helm install quorate charts/quorate"
        ),
        kube::Error::Api(status) if status.code == 403 => {
            anyhow::anyhow!("cannot {what}: {}. Ask for this permission, or use another --context", status.message)
        }
        kube::Error::Api(status) if status.code == 401 => {
            anyhow::anyhow!("cannot {what}: the API server does not accept these credentials; log in again")
        }
        kube::Error::Api(status) => anyhow::anyhow!("cannot {what}: {} ({})", status.message, status.code),
        other => {
            anyhow::anyhow!("cannot {what}: {}. Check that the API server of this context is running", causes(other))
        }
    }
}

/// Formats an error and its chain of causes without repetition. The root cause, such as a refused connection, comes
/// last.
pub fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = String::new();
    for cause in std::iter::successors(Some(error), |cause| cause.source()) {
        // kube prints a refusal of the API server with all fields of its data structure.
        let refusal = if let Some(kube::Error::Api(status)) = cause.downcast_ref() { Some(status) } else { None };
        let said = refusal.map_or_else(|| cause.to_string(), |status| status.message.clone());
        if !text.contains(&said) {
            text = if text.is_empty() { said } else { format!("{text}: {said}") };
        }
        if refusal.is_some() {
            break;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_errors_include_the_root_cause() {
        let refused = std::io::Error::new(std::io::ErrorKind::ConnectionRefused, "connection refused");
        let error = kube::Error::Service(anyhow::Error::new(refused).context("client error (Connect)").into());
        let error_text = explain(&error, "list pods").to_string();
        assert!(error_text.contains("client error (Connect): connection refused. Check that the API"), "{error_text}");
        assert_eq!(error_text.matches("client error").count(), 1, "{error_text}");
    }

    #[test]
    fn the_error_for_a_missing_cluster_lists_the_existing_clusters() {
        let other = ConsistentCluster::new("orders", quorate_api::ConsistentClusterSpec::default());
        assert!(missing("order", "shop", &[other]).contains("there is orders"));
        assert!(missing("order", "shop", &[]).contains("--namespace"));
    }

    #[test]
    fn the_error_for_a_cluster_that_left_nothing_says_how_to_restore_it() {
        assert!(missing("orders", "shop", &[]).contains("spec.bootstrap.restore"));
    }
}
