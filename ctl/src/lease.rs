//! The `lease` commands.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Subcommand;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest};
use serde_json::json;

use crate::invocation::Invocation;
use crate::options::{lease_id, ttl};
use crate::output::{base64, hex};

#[derive(Subcommand, Debug)]
pub(crate) enum LeaseCommand {
    /// Create a lease and print its ID
    Grant {
        /// Seconds, or a duration
        #[arg(value_parser = ttl)]
        ttl: Duration,
    },
    /// End a lease and delete its keys
    Revoke {
        #[arg(value_parser = lease_id)]
        id: i64,
    },
    /// Renew a lease until interrupted. Fails if the lease has ended
    KeepAlive {
        #[arg(value_parser = lease_id)]
        id: i64,
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
    },
    /// Print the remaining seconds. Fails if the lease has ended
    Timetolive {
        #[arg(value_parser = lease_id)]
        id: i64,
        /// Also print the attached keys
        #[arg(long)]
        keys: bool,
    },
    /// Print the IDs of all leases
    List,
}

impl LeaseCommand {
    pub async fn run(self, invocation: &Invocation) -> Result<()> {
        let client = invocation.client().await?;
        let stub = |connection| LeaseClient::new(connection).max_decoding_message_size(usize::MAX);
        match self {
            LeaseCommand::Grant { ttl } => {
                let request =
                    LeaseGrantRequest { id: 0, ttl: ttl.as_millis().div_ceil(1_000).try_into().unwrap_or(i64::MAX) };
                // The grant is safe to retry, because a lease whose ID is never printed has no keys.
                let lease = client.call_read(|via| async { stub(via).lease_grant(request).await }).await?;
                invocation.print([hex(lease.id)], json!({"id": hex(lease.id), "ttl": lease.ttl}))
            }
            LeaseCommand::Revoke { id } => {
                client.call_write(|via| async { stub(via).lease_revoke(LeaseRevokeRequest { id }).await }).await?;
                invocation.print(["OK"], json!({"id": hex(id)}))
            }
            LeaseCommand::KeepAlive { id, once } => loop {
                let ttl = client.renew_lease(id).await?;
                invocation.print([format!("renewed for {ttl:?}")], json!({"id": hex(id), "ttl": ttl.as_secs()}))?;
                if once {
                    return Ok(());
                }
                tokio::time::sleep(ttl / 3).await;
            },
            LeaseCommand::Timetolive { id, keys } => {
                let request = LeaseTimeToLiveRequest { id, keys };
                let lease = client.call_read(|via| async { stub(via).lease_time_to_live(request).await }).await?;
                ensure!(lease.ttl >= 0, "lease {id:x} has expired or was revoked");
                let keys: Vec<String> = lease.keys.iter().map(base64).collect();
                let json = json!({"id": hex(id), "ttl": lease.ttl, "granted_ttl": lease.granted_ttl, "keys": keys});
                invocation.print_data(std::iter::once(lease.ttl.to_string().into()).chain(lease.keys), json)
            }
            LeaseCommand::List => {
                let all = client.call_read(|via| async { stub(via).lease_leases(LeaseLeasesRequest {}).await }).await?;
                let ids: Vec<String> = all.leases.iter().map(|lease| hex(lease.id)).collect();
                invocation.print(&ids, json!({"leases": ids}))
            }
        }
    }
}
