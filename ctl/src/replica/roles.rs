//! The commands that change the role of a single cluster. They are for cases in which the two sites cannot reach each other.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use clap::Args;
use quorate_client::Client;
use quorate_proto::quorate::v1::replica_demote_request::Successor;
use quorate_proto::quorate::v1::replica_promote_request::Proof;
use quorate_proto::quorate::v1::replica_status::Role;
use quorate_proto::quorate::v1::{
    ReplicaDeclineRequest, ReplicaDemoteRequest, ReplicaPromoteRequest, ReplicaResumeRequest, ReplicaStatus,
};
use serde_json::json;
use tokio::time::sleep;

use super::report::{possible_loss, status_json};
use super::service::{Refusal, ReplicaCall, replica_status};
use super::unix_us;
use crate::invocation::Invocation;
use crate::options::hex_id;

/// The polling interval of a promotion. It is short because writes are paused while the promotion waits.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Args, Debug)]
pub struct DemoteArgs {
    /// The replica ID of the only cluster that may take over, from `replica status` on that cluster
    #[arg(long, value_name = "REPLICA_ID", value_parser = hex_id)]
    successor: u64,
    /// Demote the cluster even if it has registers, which are not replicated
    #[arg(long)]
    leave_registers: bool,
}

#[derive(Args, Debug)]
pub struct PromoteArgs {
    /// The token that `replica demote` printed [default: the token that arrives with the source's log]
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    token: Option<String>,
    /// How long to wait for the rest of the source's log
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = quorate_duration::parse)]
    timeout: Duration,
}

#[derive(Args, Debug)]
pub struct FailoverArgs {
    /// Accept the loss and promote the replica. Without this flag, the command only states the possible loss
    #[arg(long)]
    pub yes: bool,
}

#[derive(Args, Debug)]
pub struct DeclineArgs {
    /// The token that `replica demote` printed
    #[arg(long)]
    token: String,
}

#[derive(Args, Debug)]
pub struct ResumeArgs {
    /// The receipt that `replica decline` printed on the successor
    #[arg(long)]
    receipt: Option<String>,
    /// Resume without a receipt. Both clusters accept writes if the successor has been promoted or is promoted later
    #[arg(long, conflicts_with = "receipt")]
    force: bool,
}

/// Demotes the primary. `status` is a status that the cluster reported earlier. The cluster refuses the call if it has been demoted and
/// made the primary again since that report.
pub(super) async fn demote(
    primary: &Client,
    status: &ReplicaStatus,
    successor: u64,
    leave_registers: bool,
) -> quorate_client::Result<ReplicaStatus> {
    let (successor, primary_since) = (Some(Successor::ReplicaId(successor)), Some(status.primary_since));
    let request = ReplicaDemoteRequest { successor, leave_registers, primary_since };
    ReplicaCall::Demote(request).status_after(primary).await
}

/// Waits until the replica has every write of its demoted source, and then promotes the replica. This function never falls back to a
/// failover.
pub(super) async fn promote(replica: &Client, token: Option<&str>, limit: Duration) -> Result<ReplicaStatus> {
    // Try an explicit token immediately, so that a wrong token fails fast. After that, poll the status instead of retrying, which keeps
    // refusals out of the log.
    let (started, mut untried) = (Instant::now(), token.map(str::trim));
    loop {
        let token = if let Some(token) = untried.take() {
            token.to_owned()
        } else {
            let status = replica_status(replica).await?;
            let arrived = if status.role() == Role::Primary { &status.promoted_with } else { &status.token };
            ensure!(
                status.role() == Role::Replica || (status.role() == Role::Primary && !arrived.is_empty()),
                "cluster {:x} is not a replica",
                status.cluster_id
            );
            token.filter(|_| !arrived.is_empty()).map_or_else(|| arrived.clone(), |token| token.trim().to_owned())
        };
        if !token.is_empty() {
            let request = ReplicaPromoteRequest { proof: Some(Proof::Token(token)), cutover: 0 };
            match ReplicaCall::Promote(request).status_after(replica).await {
                Err(error) if Refusal::of(&error) == Some(Refusal::Behind) => {}
                result => return Ok(result?),
            }
        }
        if started.elapsed() >= limit {
            bail!(
                "the replica did not receive the source's demotion within {limit:?}: check that the source is demoted and that a \
                 follower runs without --delay"
            );
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn print_primary(invocation: &Invocation, status: &ReplicaStatus) -> Result<()> {
    let text = format!("cluster {:x} is the primary at revision {}", status.cluster_id, status.revision);
    invocation.print([text], status_json(status))
}

impl DemoteArgs {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result<()> {
        let client = invocation.client().await?;
        let status = demote(client, &replica_status(client).await?, self.successor, self.leave_registers).await?;
        invocation.print([&status.token], status_json(&status))
    }
}

impl PromoteArgs {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result<()> {
        print_primary(invocation, &promote(invocation.client().await?, self.token.as_deref(), self.timeout).await?)
    }
}

impl FailoverArgs {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result<()> {
        let client = invocation.client().await?;
        let status = replica_status(client).await?;
        let id = status.cluster_id;
        match status.role() {
            Role::Primary if status.predecessor_cluster_id != 0 => return print_primary(invocation, &status),
            Role::Primary => bail!("cluster {id:x} is not a replica"),
            Role::Fenced => {
                bail!("cluster {id:x} is a demoted primary and has lost no writes: use `quoratectl replica resume`")
            }
            Role::Replica => ensure!(
                status.position.is_some() || status.has_earlier_data,
                "cluster {id:x} has no copy of the source's data yet"
            ),
        }
        let loss = possible_loss(&status, unix_us());
        if !self.yes {
            let mut json = status_json(&status);
            json["possible_loss"] = loss.clone().into();
            invocation.print(loss, json)?;
            bail!(
                "nothing was changed: make sure that the source cannot serve clients, and repeat the command with --yes"
            );
        }
        let request = ReplicaPromoteRequest { proof: Some(Proof::FailoverRevision(status.revision)), cutover: 0 };
        let promoted = ReplicaCall::Promote(request).status_after(client).await?;
        let mut json = status_json(&promoted);
        (json["possible_loss"], json["last_replicated_revision"]) = (loss.clone().into(), status.revision.into());
        let incarnation = promoted.history.unwrap_or_default().incarnation;
        let result =
            format!("cluster {id:x} is the primary at revision {}, in incarnation {incarnation}", promoted.revision);
        invocation.print(loss.into_iter().chain([result]), json)
    }
}

impl DeclineArgs {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result<()> {
        let call = ReplicaCall::Decline(ReplicaDeclineRequest { token: self.token.trim().to_owned() });
        let receipt = call.send(invocation.client().await?).await?.receipt;
        invocation.print([&receipt], json!({"receipt": receipt}))
    }
}

impl ResumeArgs {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result<()> {
        let client = invocation.client().await?;
        let status = replica_status(client).await?;
        if status.role() == Role::Primary {
            return print_primary(invocation, &status);
        }
        let receipt = self.receipt.as_deref().unwrap_or_default().trim().to_owned();
        let request = ReplicaResumeRequest { token: status.token, receipt, force: self.force };
        print_primary(invocation, &ReplicaCall::Resume(request).status_after(client).await?)
    }
}
