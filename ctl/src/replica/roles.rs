//! The commands that change the role of a single cluster. They are for cases in which the two sites cannot reach each
//! other.

use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use quorate_archiver::unix_us;
use quorate_cutover::{FailoverStep, failover_step};
use quorate_follower::{ReplicaCall, demote, promote, replica_status, site_state};
use quorate_proto::quorate::v1::replica_promote_request::Proof;
use quorate_proto::quorate::v1::replica_status::Role;
use quorate_proto::quorate::v1::{ReplicaDeclineRequest, ReplicaPromoteRequest, ReplicaResumeRequest, ReplicaStatus};
use serde_json::json;

use super::report::{possible_loss, status_json};
use crate::invocation::Invocation;
use crate::options::hex_id;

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
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = quorate_units::duration::parse)]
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
        if failover_step(&site_state(&status))? == FailoverStep::Done {
            return print_primary(invocation, &status);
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
