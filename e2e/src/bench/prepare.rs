//! Prepares a cluster for a measurement by choosing its leader and setting `synchronous-commit`.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use quorate_proto::admin::v1::ConfigureRequest;
use quorate_proto::admin::v1::admin_client::AdminClient;
use quorate_proto::etcdserverpb::MoveLeaderRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;

use super::setup::wait_for;
use crate::members::{channel, status};

const CALL_LIMIT: Duration = Duration::from_secs(5);

#[derive(Args, Debug, Clone)]
pub struct PrepareArgs {
    /// Client URLs of all members; the first becomes the leader
    #[arg(long, value_delimiter = ',', required = true)]
    endpoints: Vec<String>,
    /// Admin URL of the first member
    #[arg(long)]
    admin: String,
    /// The value of the cluster setting; an empty value restores the default
    #[arg(long)]
    synchronous_commit: String,
}

pub async fn run(args: PrepareArgs) -> Result<()> {
    wait_for("the first member to become leader", async || lead(&args.endpoints).await).await?;
    let settings = [("synchronous-commit".to_owned(), args.synchronous_commit)].into();
    AdminClient::new(channel(&args.admin, CALL_LIMIT).await?).configure(ConfigureRequest { settings }).await?;
    Ok(())
}

/// Succeeds if all members report the first one as leader. Otherwise requests a transfer and fails, so that the caller
/// retries.
pub(super) async fn lead(endpoints: &[String]) -> Result<()> {
    let mut ids = Vec::new();
    let mut leaders = Vec::new();
    for endpoint in endpoints {
        let status = status(endpoint).await.with_context(|| endpoint.clone())?;
        ids.push(status.header.context("the status response has no header")?.member_id);
        leaders.push(status.leader);
    }
    if leaders.iter().all(|leader| *leader == ids[0]) {
        return Ok(());
    }
    let at = ids.iter().position(|id| *id == leaders[0]).context("there is no leader")?;
    if at > 0 {
        let mut maintenance = MaintenanceClient::new(channel(&endpoints[at], CALL_LIMIT).await?);
        maintenance.move_leader(MoveLeaderRequest { target_id: ids[0] }).await?;
    }
    bail!("members report the leaders {leaders:x?}, expected {:x}", ids[0])
}
