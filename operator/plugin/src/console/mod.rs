//! `kubectl quorate console`: serves the web console with the caller's Kubernetes credentials.

mod documents;
mod members;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use clap::Args;
use k8s_openapi::api::core::v1::Event;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use quorate_api::ConsistentCluster;
use quorate_console::{ConsoleSource, Document, MemberRequest, MemberResponse, SourceResult};
use quorate_ctl::OutputFormat;
use serde_json::{Value, json};

use self::members::ClusterMembers;
use crate::connect::{Connection, causes, explain};
use crate::related::list_in_namespace;

#[derive(Args, Debug, Clone)]
#[command(after_help = "\
Examples:
  kubectl quorate console
  kubectl quorate console -A
  kubectl quorate console orders -n shop --port 8400

The command prints a link that admits one browser, and runs until it is interrupted. To show members and keys, it needs the same permissions as
`kubectl quorate ctl`. Without them, the console shows only the operator's status.")]
pub struct ConsoleCommand {
    /// Show only this cluster [default: all clusters in the namespace]
    cluster: Option<String>,
    /// Show the clusters in all namespaces
    #[arg(short = 'A', long, conflicts_with = "cluster")]
    all_namespaces: bool,
    /// Port of 127.0.0.1 to listen on [default: a free port]
    #[arg(long)]
    port: Option<u16>,
}

impl ConsoleCommand {
    /// # Errors
    /// Fails if the clusters cannot be listed, or the port is in use.
    pub async fn run(&self, connection: Connection) -> Result<()> {
        let source = KubernetesSource { connection, scope: self.clone(), listed: Mutex::default() };
        source.list().await?;
        quorate_ctl::console::serve(self.port, Arc::new(source), OutputFormat::Simple).await
    }
}

struct KubernetesSource {
    connection: Connection,
    scope: ConsoleCommand,
    /// The most recently listed clusters, by `NAMESPACE/NAME`. The console's page may query only these clusters.
    listed: Mutex<BTreeMap<String, Arc<ClusterMembers>>>,
}

impl KubernetesSource {
    fn listed(&self) -> MutexGuard<'_, BTreeMap<String, Arc<ClusterMembers>>> {
        self.listed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn list(&self) -> Result<Vec<ConsistentCluster>> {
        let clusters = match &self.scope.cluster {
            Some(name) => vec![self.connection.cluster(name).await?],
            None if self.scope.all_namespaces => self.connection.list_all().await?,
            None => self.connection.list().await?,
        };
        let mut listed = self.listed();
        let mut previous = std::mem::take(&mut *listed);
        for cluster in &clusters {
            let id = documents::cluster_id(cluster);
            let members = previous.remove(&id).unwrap_or_else(|| {
                let connection =
                    Connection { namespace: cluster.namespace().unwrap_or_default(), ..self.connection.clone() };
                Arc::new(ClusterMembers::new(connection, cluster.name_any()))
            });
            listed.insert(id, members);
        }
        Ok(clusters)
    }

    fn find(&self, id: &str) -> Result<Arc<ClusterMembers>> {
        self.listed().get(id).cloned().with_context(|| format!("{id} is not among the clusters of this console"))
    }

    async fn read(&self, document: Document, id: &str) -> Result<Value> {
        match document {
            Document::Clusters => {
                let clusters: Vec<Value> = self.list().await?.iter().map(documents::summary).collect();
                Ok(json!({"platform": "kubernetes", "clusters": clusters}))
            }
            Document::Cluster => {
                let members = self.find(id)?;
                let cluster = members.connection.cluster(&members.cluster).await?;
                members.set_names(
                    cluster.status.iter().flat_map(|status| &status.members).map(|m| m.name.clone()).collect(),
                );
                Ok(documents::cluster(&cluster))
            }
            Document::Events => {
                let members = self.find(id)?;
                let Connection { client, namespace } = &members.connection;
                let selector = format!("involvedObject.kind=ConsistentCluster,involvedObject.name={}", members.cluster);
                let events = Api::<Event>::namespaced(client.clone(), namespace);
                let listed = events.list(&ListParams::default().fields(&selector)).await;
                Ok(documents::events(&listed.map_err(|error| explain(&error, "list Events"))?.items))
            }
            Document::Backups => {
                let members = self.find(id)?;
                let connection = &members.connection;
                let (schedules, backups) =
                    tokio::try_join!(list_in_namespace(connection), list_in_namespace(connection))?;
                Ok(documents::backups(&members.cluster, &schedules, &backups))
            }
        }
    }
}

impl ConsoleSource for KubernetesSource {
    fn document<'a>(&'a self, document: Document, cluster: &'a str) -> SourceResult<'a, Value> {
        Box::pin(async move { self.read(document, cluster).await.map_err(|error| causes(error.as_ref())) })
    }

    fn send<'a>(&'a self, id: &'a str, member: &'a str, request: MemberRequest) -> SourceResult<'a, MemberResponse> {
        Box::pin(async move {
            let members = self.find(id).map_err(|error| error.to_string())?;
            members.send(member, request).await
        })
    }
}
