//! `kubectl quorate switchover`, `failover` and `migrate`.
//!
//! `switchover` and `failover` edit `spec.replica.role` as a user would, and wait for the operators. The `progress`
//! module interprets the status without I/O.

mod progress;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use quorate_api::names::ANNOTATION_FAILOVER;
use quorate_api::replica::{ObservedRole, ReplicaRole};
use quorate_api::{ConsistentCluster, printable};
use quorate_ctl::{MigrateArgs, Quoratectl};
use quorate_process::{note, print};
use serde_json::{Value, json};

use crate::args::{ConnectArgs, WaitArgs, duration};
use crate::connect::{Connection, explain};
use crate::recover::confirm;
use crate::undo::CallerArgs;
use crate::wait::MANAGER;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a switchover waits for both clusters to be ready before it fails. The wait is needed because a cluster's
/// status can be a few seconds old.
const READINESS_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  kubectl quorate switchover orders-standby                            its source is in the same namespace
  kubectl quorate --context east switchover orders --from-context west    its source is at another site

The command sets spec.replica.role on both clusters. No write is lost, and writes pause briefly. If it is interrupted, run
it again. If a GitOps tool manages the clusters, exchange the roles in the manifests instead.")]
pub struct SwitchoverCommand {
    /// Name of the replica that becomes the primary
    cluster: String,
    /// Name of the current primary [default: the replica's source.clusterName, or else the replica's own name]
    #[arg(long, value_name = "CLUSTER")]
    from: Option<String>,
    /// Namespace of the current primary [default: that of the replica]
    #[arg(long, value_name = "NAMESPACE")]
    from_namespace: Option<String>,
    /// Context of the current primary in the kubeconfig [default: that of the replica]
    #[arg(long, value_name = "CONTEXT")]
    from_context: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Example:
  kubectl quorate failover orders-standby

The command shows which writes may be lost and asks for confirmation. Locks and leases end, and watchers must list again. Keep clients
away from the old primary, which accepts writes when it comes back. While the primary responds, use switchover instead.")]
pub struct FailoverCommand {
    /// Name of the replica that becomes the primary
    cluster: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// How long to wait before the request is withdrawn, such as 90s or 10m
    #[arg(long, default_value = "2m", value_parser = duration)]
    timeout: Duration,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  kubectl quorate migrate orders check --source-endpoints https://etcd:2379    check compatibility, and change nothing
  kubectl quorate migrate orders --source-endpoints https://etcd:2379          copy, fence etcd, compare and promote

This is `quoratectl migrate`, connected to the cluster through port-forwards. This machine must reach etcd. If the cluster follows etcd by
spec.replica, remove that field afterwards.")]
pub struct MigrateCommand {
    /// Name of the cluster
    pub cluster: String,
    #[command(flatten)]
    caller: CallerArgs,
    #[command(flatten)]
    args: MigrateArgs,
}

impl MigrateCommand {
    pub fn command(&self) -> Result<Quoratectl> {
        let (connection, format) = self.caller.clone().settings()?;
        Ok(Quoratectl::migrate(self.args.clone(), connection, format))
    }
}

/// One of the two clusters of a switchover, with the connection to its API server.
struct Site<'a> {
    connection: Connection,
    name: &'a str,
}

impl Site<'_> {
    async fn read(&self) -> Result<ConsistentCluster> {
        self.connection.cluster(self.name).await
    }

    async fn patch(&self, change: Value) -> Result<()> {
        let params = PatchParams { field_manager: Some(MANAGER.to_owned()), ..PatchParams::default() };
        let patched = self.connection.clusters().patch(self.name, &params, &Patch::Merge(&change)).await;
        patched.map(drop).map_err(|error| explain(&error, &format!("edit the ConsistentCluster {}", self.name)))
    }

    async fn set_role(&self, role: ReplicaRole) -> Result<()> {
        self.patch(json!({"spec": {"replica": {"role": role}}})).await
    }

    async fn set_failover(&self, token: Option<String>) -> Result<()> {
        self.patch(json!({"metadata": {"annotations": {ANNOTATION_FAILOVER: token}}})).await
    }

    async fn await_role(&self, role: ObservedRole, timeout: Duration) -> Result<()> {
        poll(timeout, async || progress::has_role(&self.read().await?, role).map_err(|why| anyhow!(why))).await
    }
}

/// Repeats `probe` until it succeeds, and prints each new error as the reason for waiting. After `timeout`, returns the
/// last error.
async fn poll<T>(timeout: Duration, probe: impl AsyncFn() -> Result<T>) -> Result<T> {
    let (started, mut shown) = (Instant::now(), String::new());
    loop {
        match probe().await {
            Ok(value) => return Ok(value),
            Err(error) if started.elapsed() >= timeout => return Err(error),
            Err(error) if error.to_string() == shown => {}
            Err(error) => {
                shown = error.to_string();
                note(&printable(&shown));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl SwitchoverCommand {
    /// # Errors
    /// Fails if the clusters are not ready to exchange roles, cannot be edited, or do not finish in time.
    pub async fn run(&self, connect: &ConnectArgs) -> Result<()> {
        let new = Site { connection: Connection::open(connect).await?, name: &self.cluster };
        let local_source = new.read().await?.spec.replica.and_then(|replica| replica.source?.cluster_name);
        let name = self.from.clone().or(local_source).unwrap_or_else(|| self.cluster.clone());
        let at_primary = ConnectArgs {
            namespace: self.from_namespace.clone().or_else(|| Some(new.connection.namespace.clone())),
            context: self.from_context.clone().or_else(|| connect.context.clone()),
            kubeconfig: connect.kubeconfig.clone(),
        };
        let old = Site { connection: Connection::open(&at_primary).await?, name: &name };
        ensure!(
            old.read().await?.metadata.uid != new.read().await?.metadata.uid,
            "both names refer to one cluster; name the current primary with --from, --from-namespace or --from-context"
        );
        let is_ready =
            async || progress::may_switch_over(&old.read().await?, &new.read().await?).map_err(|why| anyhow!(why));
        poll(READINESS_TIMEOUT.min(self.wait.timeout), is_ready).await.context("nothing was changed")?;
        // Edit the replica's spec first, so that at least one spec has the role Primary even if the command is
        // interrupted.
        new.set_role(ReplicaRole::Primary).await?;
        old.set_role(ReplicaRole::Replica).await?;
        if self.wait.no_wait {
            return Ok(print(&format!("requested; `kubectl quorate status {}` shows the progress\n", new.name))?);
        }
        let unfinished = "the switchover has not finished, and the request stays active";
        new.await_role(ObservedRole::Primary, self.wait.timeout).await.context(unfinished)?;
        old.await_role(ObservedRole::Replica, self.wait.timeout).await.context(unfinished)?;
        Ok(print(&format!("{} is the primary, and the former primary is now its replica\n", new.name))?)
    }
}

impl FailoverCommand {
    /// # Errors
    /// Fails if the cluster is not a replica, the user does not confirm, or the operator does not fail over in time.
    pub async fn run(&self, connection: Connection) -> Result<()> {
        let site = Site { connection, name: &self.cluster };
        note(&printable(&progress::possible_loss(&site.read().await?).map_err(|why| anyhow!(why))?));
        if !self.yes && !confirm(&format!("Make {} the primary? [y/N]", site.name))? {
            bail!("not confirmed, so nothing was changed; repeat with --yes");
        }
        site.set_role(ReplicaRole::Primary).await?;
        // The failover annotation must contain the current failover token. That token changes while the replica is
        // still applying the changes that it has received, so update the annotation until the failover takes effect.
        let request = async || {
            let cluster = site.read().await?;
            let token = progress::failover_token(&cluster);
            if token.is_some() && token.as_ref() != cluster.annotations().get(ANNOTATION_FAILOVER) {
                site.set_failover(token).await?;
            }
            progress::has_role(&cluster, ObservedRole::Primary).map_err(|why| anyhow!(why))
        };
        let promoted = poll(self.timeout, request).await;
        site.set_failover(None).await?;
        promoted
            .context("the failover did not finish, so the request is withdrawn; spec.replica.role remains Primary")?;
        Ok(print(&format!("{} is the primary\n", site.name))?)
    }
}
