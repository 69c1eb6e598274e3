//! `quoratectl replica`: keeps a read-only copy of a cluster, and moves the primary role between clusters.

mod args;
mod follow;
mod report;
mod roles;
mod switchover;

use anyhow::Result;
use clap::Subcommand;
use quorate_follower::replica_status;

use crate::ConnectionArgs;
use crate::invocation::Invocation;

pub use args::ReplicaSourceArgs;
pub(crate) use args::replica_config;
pub use roles::FailoverArgs;
pub use switchover::SwitchoverArgs;

#[derive(Subcommand, Debug)]
pub enum ReplicaSubcommand {
    /// Make an empty cluster a replica of a cluster or a log archive, and keep it current
    Follow(Box<follow::FollowArgs>),
    /// Show the role of the cluster, and the lag of a replica
    Status,
    /// Make this replica the primary and its source a replica, without losing a write
    Switchover(Box<SwitchoverArgs>),
    /// Stop this primary from accepting writes, and print the switchover token
    Demote(roles::DemoteArgs),
    /// Make this replica the primary once it has every write of its demoted source
    Promote(roles::PromoteArgs),
    /// Refuse promotion with a demotion token, and print the receipt that lets the source resume
    Decline(roles::DeclineArgs),
    /// Make a demoted cluster, or a replica that has no data yet, the primary again
    Resume(roles::ResumeArgs),
    /// Make this replica the primary without contacting its source. Writes that the replica has not received are lost
    Failover(FailoverArgs),
}

impl ReplicaSubcommand {
    pub fn switchover(source: ConnectionArgs) -> ReplicaSubcommand {
        ReplicaSubcommand::Switchover(Box::new(ReplicaSourceArgs::from(source).into()))
    }

    pub(crate) async fn run(&self, invocation: &Invocation) -> Result<()> {
        match self {
            ReplicaSubcommand::Follow(args) => args.run(&invocation.connection).await,
            ReplicaSubcommand::Status => {
                let status = replica_status(invocation.client().await?).await?;
                invocation.print(report::status_lines(&status), report::status_json(&status))
            }
            ReplicaSubcommand::Switchover(args) => args.run(invocation).await,
            ReplicaSubcommand::Demote(args) => args.run(invocation).await,
            ReplicaSubcommand::Promote(args) => args.run(invocation).await,
            ReplicaSubcommand::Decline(args) => args.run(invocation).await,
            ReplicaSubcommand::Resume(args) => args.run(invocation).await,
            ReplicaSubcommand::Failover(args) => args.run(invocation).await,
        }
    }
}
