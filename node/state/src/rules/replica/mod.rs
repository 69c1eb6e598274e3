//! Applies the commands of [`crate::replica`].
//!
//! `model::replica` describes the division of the state into data and site. In this directory,
//! `roles` describes the switchover, `replay` and `etcd` the two kinds of source, and `seed` the
//! first copy.
//!
//! On a cluster that is not the primary:
//!
//! - Lease expiry, automatic compaction and transaction coordination stop.
//! - Decisions on pending writes are refused on a fenced cluster, and are not made on a replica.
//! - Audits, membership changes, readiness probes, backups and archiving continue, because they
//!   concern the cluster's own log.
//! - A read with a session token of the source is served once the replica has reached that token.
//!   With a token of any other cluster, the read must be linearizable.
//! - Linearizable reads are refused. Confirming them with the primary would need a client in the
//!   member, and would cost as much as reading from the primary.
//! - Register calls are refused by the role that the member has applied, and after a demotion also
//!   by the closed epoch.
//!
//! Each cluster keeps its own cluster ID and settings. Some clients reject a lower Raft term under
//! the same ID, and settings name the members and addresses of one site. Sources below cluster
//! version 0.4 are refused, because they record no data hash and cannot be demoted.

mod etcd;
mod record;
mod replay;
mod roles;
mod seed;

use super::execute::Executed;
use crate::model::cluster_version::Feature;
use crate::model::command::replica::ReplicaCommand;
use crate::model::error::StateError;
use crate::model::response::Response;
use crate::storage::state::State;
use crate::storage::store::Store;
use seed::SeedLoader;

impl<S: Store> State<S> {
    /// Applies a replica command. A command that makes the replica stop following its source still returns success,
    /// because it changes the state by recording the reason.
    pub(crate) fn apply_replica_command(&mut self, command: &ReplicaCommand, load_seed: SeedLoader) -> Executed {
        if let Err(too_old) = self.require(Feature::Replicas) {
            return (Err(too_old), Vec::new());
        }
        let mut events = Vec::new();
        let outcome = match command {
            ReplicaCommand::Follow { request } => self.follow(request),
            ReplicaCommand::Stage { source, upload, number, reseed, part } => {
                self.stage_seed(*source, *upload, *number, *reseed, part)
            }
            ReplicaCommand::Install { source, upload, parts, reseed } => {
                self.install_seed(*source, *upload, *parts, *reseed, load_seed)
            }
            ReplicaCommand::Entry { source, after, term, check, command } => {
                self.replay(*source, *after, *term, command.as_deref(), *check).map(|made| events = made)
            }
            ReplicaCommand::Etcd { source, after, term, change } => {
                self.apply_etcd_change(*source, *after, *term, change).map(|made| events = made)
            }
            ReplicaCommand::Report { report } => self.record_report(report),
            ReplicaCommand::Demote { nonce, successor, cluster_id, register_epoch } => {
                self.demote(*nonce, *successor, *cluster_id, *register_epoch)
            }
            ReplicaCommand::Resume { token } => self.resume(token),
            ReplicaCommand::Abandon => self.abandon_following(),
            ReplicaCommand::Promote { token } => self.promote(token),
            ReplicaCommand::Decline { token } => self.decline(token),
            ReplicaCommand::BeginCutover { cutover } => self.begin_cutover(*cutover),
            ReplicaCommand::FinishCutover { cutover, revision } => self.finish_cutover(*cutover, *revision),
            ReplicaCommand::Failover { revision, cluster_id, stamp } => self.fail_over(*revision, *cluster_id, *stamp),
        };
        (outcome.map(|()| Response::Nothing { revision: self.revision }).map_err(StateError::Replica), events)
    }
}
