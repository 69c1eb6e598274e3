//! Determines which user or process created a revision, and which revision was current at a given time.
//!
//! Neither the author nor the time is part of the replicated state. A member records both as it applies entries, and a
//! replay of the log archive derives them from the archived entries and timestamps.
//!
//! Storing them with each version would add memory to every key and change the state hash.

use bytes::Bytes;

use crate::model::auth::Caller;
use crate::model::command::Command;
use crate::storage::catalog::Catalog;

/// The kind of request that caused a change. The discriminants match `RevisionChanges.Cause` in the History service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeCause {
    Request = 1,
    /// A request through the admin port, or by the member itself.
    System = 2,
    LeaseRevoked = 3,
    LeaseExpired = 4,
    /// The commit of a cross-cluster transaction.
    Transaction = 5,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangeAuthor {
    pub cause: ChangeCause,
    /// The user who made the change. Empty if the command names no user. An administrator's unverified name has a
    /// suffix, so that it is not mistaken for a user of the cluster.
    pub user: Bytes,
}

impl ChangeAuthor {
    /// Returns the author of the changes that `command` makes. `catalog` must be the catalog from before the command is
    /// applied, because a command that executes a pending write also removes that write and its caller from the
    /// catalog.
    pub fn of(command: &Command, catalog: &Catalog) -> ChangeAuthor {
        let cause = match command.as_on_primary() {
            Command::As { caller, command } => {
                let author = ChangeAuthor::of(command, catalog);
                return match caller {
                    Caller::Token { user, .. } | Caller::Certificate { user } => {
                        ChangeAuthor { user: user.clone(), ..author }
                    }
                    Caller::System if author.cause == ChangeCause::Request => {
                        ChangeAuthor { cause: ChangeCause::System, ..author }
                    }
                    Caller::Administrator { name } => {
                        ChangeAuthor { cause: ChangeCause::System, user: [name, &b" (admin port)"[..]].concat().into() }
                    }
                    _ => author,
                };
            }
            Command::DecideWrite(decision) => match catalog.pending_writes(decision.index).next() {
                Some((index, pending)) if index == decision.index => return ChangeAuthor::of(&pending.write, catalog),
                _ => ChangeCause::Request,
            },
            Command::LeaseRevoke { .. } => ChangeCause::LeaseRevoked,
            Command::LeaseExpire { .. } => ChangeCause::LeaseExpired,
            Command::Transaction(_) => ChangeCause::Transaction,
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Compact { .. }
            | Command::BumpRevision { .. }
            | Command::Restore(_)
            | Command::ClusterVersion(_)
            | Command::Alarm { .. }
            | Command::CorruptAlarm { .. }
            | Command::KeepWrite(_)
            | Command::Configure(_)
            | Command::SetQuotas(_)
            | Command::RegisterEpoch { .. }
            | Command::ConsistencyCheck { .. }
            | Command::LeaseGrant { .. }
            | Command::LeaseRemainders(_)
            | Command::Guarded { .. }
            | Command::Auth(_)
            | Command::Replica(_) => ChangeCause::Request,
        };
        ChangeAuthor { cause, user: Bytes::new() }
    }
}

/// Bounds on the period during which a revision was current, in Unix microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeMark {
    pub revision: i64,
    /// All revisions up to `revision` were committed by this time.
    pub applied_us: u64,
    /// No later revision was acknowledged before this time. 0 if unknown.
    pub complete_us: u64,
}

/// Returns the last revision that is known to have been committed by `time_us`, and the uncertainty of that result. The
/// uncertainty is the number of microseconds before `time_us` at which the next revision may already have been
/// acknowledged. `marks` must be in log order. Returns `None` if the first mark is later than `time_us`.
pub fn revision_at(marks: impl IntoIterator<Item = TimeMark>, time_us: u64) -> Option<(i64, u64)> {
    let mut marks = marks.into_iter();
    let mut last = marks.next().filter(|first| first.applied_us <= time_us)?;
    for mark in marks {
        if mark.revision == last.revision {
            last.complete_us = last.complete_us.max(mark.complete_us);
        } else if mark.applied_us > time_us {
            return Some((last.revision, time_us.saturating_sub(last.complete_us)));
        } else {
            last = mark;
        }
    }
    Some((last.revision, 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_resolves_to_the_last_revision_committed_by_then() {
        let marks = [(5, 100, 110), (5, 150, 190), (6, 200, 0), (9, 900, 900)]
            .map(|(revision, applied_us, complete_us)| TimeMark { revision, applied_us, complete_us });
        let resolved = [99, 100, 195, 200, 800, 5_000].map(|time_us| revision_at(marks, time_us));
        assert_eq!(resolved, [None, Some((5, 0)), Some((5, 5)), Some((6, 200)), Some((6, 800)), Some((9, 0))]);
    }
}
