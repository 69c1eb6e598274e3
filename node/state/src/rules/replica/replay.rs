//! Applies the entries of a Quorate source's log to a replica.
//!
//! Each entry of the source's log becomes one entry of the replica's log, so an entry still makes
//! at most one revision. While the replica applies the inner command, the source's index, term and
//! conditions take the place of its own. Lease expiries, pending writes and transaction numbers
//! refer to the log, and so have the same results as on the source.
//!
//! Compaction frees versions in steps, one after each entry, and the hash covers that progress. A
//! replica takes these steps only for its source's entries, including the empty ones. A fenced
//! cluster takes none.
//!
//! A replica halts when its source becomes a replica.

use std::mem::{replace, swap};

use super::record::ensure;
use crate::model::command::Command;
use crate::model::command::replica::ReplicaCommand;
use crate::model::replica::{DataCheck, FollowedSource, ReplicaHalt, ReplicaRefusal, SourceIdentity, SourcePosition};
use crate::model::response::Event;
use crate::rules::execute::authorize_and_execute;
use crate::storage::state::{ALARMS_MAX, State};
use crate::storage::store::Store;

impl<S: Store> State<S> {
    pub(super) fn replay(
        &mut self,
        source: SourceIdentity,
        after: SourcePosition,
        term: u64,
        command: Option<&Command>,
        check: Option<DataCheck>,
    ) -> Result<Vec<Event>, ReplicaRefusal> {
        let (mut followed, index) = self.followed_at(source, after)?;
        ensure(!followed.follows_etcd(), ReplicaRefusal::NotReplica)?;
        ensure(term >= after.term, ReplicaRefusal::OtherPosition)?;
        let position = SourcePosition { index, term };
        let replayed = match command.and_then(|command| command.outgrows_replica(self.cluster_version)) {
            Some(problem) => Err((ReplicaHalt::SourceNewer, problem)),
            None => self.as_source(&mut followed, position, command),
        };
        let events = match replayed {
            Ok(events) => {
                followed.position = Some(position);
                self.clear_halt(&mut followed);
                check.into_iter().for_each(|check| self.verify(&mut followed, check));
                events
            }
            Err((halt, problem)) => {
                followed.stop(halt, problem);
                Vec::new()
            }
        };
        self.store_followed(followed);
        Ok(events)
    }

    /// Applies an entry as the source cluster did. For the duration of the call, this cluster's index, term, cluster
    /// version and alarms are replaced with those of the source.
    fn as_source(
        &mut self,
        followed: &mut FollowedSource,
        position: SourcePosition,
        command: Option<&Command>,
    ) -> Result<Vec<Event>, (ReplicaHalt, String)> {
        let own = (replace(&mut self.applied_index, position.index), replace(&mut self.applied_term, position.term));
        self.swap_conditions(followed);
        let was_fenced = followed.fence.is_some();
        let replayed = command.map_or(Ok(Vec::new()), |command| self.replay_command(followed, command));
        if let Ok(events) = &replayed
            && !was_fenced
            && followed.fence.is_none()
        {
            self.forget_some(command, events.len());
        }
        self.swap_conditions(followed);
        (self.applied_index, self.applied_term) = own;
        replayed
    }

    fn swap_conditions(&mut self, followed: &mut FollowedSource) {
        swap(&mut self.cluster_version, &mut followed.conditions.cluster_version);
        swap(&mut self.alarms, &mut followed.conditions.no_space_alarms);
    }

    fn replay_command(
        &mut self,
        followed: &mut FollowedSource,
        command: &Command,
    ) -> Result<Vec<Event>, (ReplicaHalt, String)> {
        match command.without_caller() {
            Command::Replica(change) => self.replay_role_change(followed, change)?,
            Command::CorruptAlarm { alarm, is_raised } => {
                let alarms = &mut followed.conditions.corrupt_alarms;
                alarms.retain(|other| other != alarm);
                alarms.extend((*is_raised && alarms.len() < ALARMS_MAX).then_some(*alarm));
            }
            Command::RegisterEpoch { follows, .. } if *follows == followed.conditions.register_epoch => {
                followed.conditions.register_epoch = self.applied_index;
            }
            // At this point, the state holds the source's cluster version and alarms in place of this cluster's own
            // values. Executing these two commands therefore changes only the values that are recorded for the source,
            // as intended.
            Command::ClusterVersion(_) | Command::Alarm { .. } => drop(authorize_and_execute(self, command)),
            _ if command.is_site_local() || followed.fence.is_some() => {}
            _ => return Ok(authorize_and_execute(self, command).1),
        }
        Ok(Vec::new())
    }

    fn replay_role_change(
        &mut self,
        followed: &mut FollowedSource,
        change: &ReplicaCommand,
    ) -> Result<(), (ReplicaHalt, String)> {
        match change {
            ReplicaCommand::Demote { nonce, successor, cluster_id, register_epoch }
                if followed.fence.is_none() && *register_epoch == followed.conditions.register_epoch =>
            {
                followed.fence = self.fence_data(*nonce, *successor, *cluster_id).ok();
                if followed.fence.is_some() {
                    followed.conditions.register_epoch = self.applied_index;
                }
            }
            ReplicaCommand::Resume { token } if followed.fence == Some(*token) => {
                self.restart_leases(self.applied_index);
                followed.fence = None;
            }
            // The source has become a replica, so stop following it. Keep the recorded handover token, so that this
            // replica can still be promoted or follow the source's successor.
            ReplicaCommand::Follow { request } if self.plan_follow(followed.fence, request).is_ok() => {
                let problem = "the source has become a replica itself: follow the new primary".to_owned();
                return Err((ReplicaHalt::SourceChanged, problem));
            }
            _ => {}
        }
        Ok(())
    }
}
