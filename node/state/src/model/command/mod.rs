//! The commands that the log carries. The API layer converts protobuf requests to these types.

mod codec;
pub mod pending_write;
pub(crate) mod validate;

use bytes::Bytes;

use super::auth::{AuthCommand, Caller};
use super::cluster_version::ClusterVersion;
use super::corruption::CorruptAlarm;
use super::guard::Guard;
use super::kv::{DeleteRange, Put, Txn};
use super::lease::LEASE_BYTES;
use super::lease_remainder::LeaseRemainders;
use super::restore::RestoreCommand;
use super::sessions::REQUEST_BYTES;
use super::setting::SettingChange;
use super::transaction::TransactionCommand;
use pending_write::{PendingWrite, WriteDecision};

/// The kind byte of [`Command::As`].
const AS_CALLER: u8 = 42;

/// A request that changes the store and therefore goes through the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
    /// Forgets what only revisions below `revision` can see.
    Compact {
        revision: i64,
    },
    /// A store that nobody ever wrote to goes on from `revision`, as if all before had been made and compacted. Clients that remember a
    /// revision of another cluster are told that it is gone, instead of waiting for it.
    BumpRevision {
        revision: i64,
    },
    /// A step of a restore.
    Restore(RestoreCommand),
    /// Every member understands this version. A lower one than agreed on before changes nothing.
    ClusterVersion(ClusterVersion),
    /// Raises or lowers, by a person's word, the alarm that `member` is out of space. While one is up nothing may grow.
    Alarm {
        member: u64,
        is_raised: bool,
    },
    /// Raises or clears a CORRUPT alarm.
    CorruptAlarm {
        alarm: CorruptAlarm,
        is_raised: bool,
    },
    /// Keeps a write until it is decided on.
    KeepWrite(PendingWrite),
    /// Executes or drops it.
    DecideWrite(WriteDecision),
    /// Changes settings of the cluster, all at once.
    Configure(Vec<SettingChange>),
    /// A step of a transaction across clusters.
    Transaction(TransactionCommand),
    /// Begins an epoch of the registers, if the newest one is the one it follows. Its number will be the index of this entry.
    RegisterEpoch {
        follows: u64,
        epoch: Bytes,
    },
    /// The auditor's mark, to be read back through other members.
    Audit {
        round: u64,
    },
    /// Begins a lease. The id is not 0, and `ttl` is in seconds.
    LeaseGrant {
        id: i64,
        ttl: i64,
    },
    /// Ends a lease by its owner's word and deletes its keys.
    LeaseRevoke {
        id: i64,
    },
    /// Ends a lease that nobody renewed in time, by the clock of the leader of `term`. In any other term it is refused: the
    /// lease may have been renewed there. `granted_at` tells which lease is meant, as ids are used again.
    LeaseExpire {
        id: i64,
        granted_at: u64,
        term: u64,
    },
    /// Notes what is left of leases, or that they were renewed.
    LeaseRemainders(LeaseRemainders),
    /// A put, a deletion or a transaction that is executed only if its guard holds.
    Guarded {
        guard: Guard,
        write: Box<Command>,
    },
    /// Changes users or roles.
    Auth(AuthCommand),
    /// A command with its caller. Without this wrapper the caller is anonymous.
    As {
        caller: Caller,
        command: Box<Command>,
    },
}

impl Command {
    /// Whether carrying it out can make the state larger. What frees room must stay possible on a full volume.
    pub fn grows(&self) -> bool {
        match self {
            Command::DeleteRange(_)
            | Command::Compact { .. }
            | Command::BumpRevision { .. }
            | Command::ClusterVersion(_)
            | Command::Alarm { .. }
            | Command::CorruptAlarm { .. }
            | Command::Configure(_)
            | Command::RegisterEpoch { .. }
            | Command::DecideWrite(_)
            | Command::Audit { .. }
            | Command::LeaseRevoke { .. }
            | Command::LeaseExpire { .. }
            | Command::LeaseRemainders(_)
            | Command::Auth(_) => false,
            Command::As { command, .. } => command.grows(),
            Command::KeepWrite(pending) => pending.write.grows(),
            Command::Restore(command) => command.growth() > 0,
            Command::Txn(txn) => txn.puts(),
            Command::Transaction(command) => command.grows(),
            Command::Guarded { write, .. } => write.grows(),
            Command::Put(_) | Command::LeaseGrant { .. } => true,
        }
    }

    /// Most bytes by which its puts make the state larger. `value_bytes` tells how long the value of a key is, for puts that keep
    /// it. Deletions are not among them: they must stay possible.
    pub fn growth(&self, value_bytes: &dyn Fn(&[u8]) -> u64) -> u64 {
        match self {
            Command::DeleteRange(_)
            | Command::Compact { .. }
            | Command::BumpRevision { .. }
            | Command::ClusterVersion(_)
            | Command::Alarm { .. }
            | Command::CorruptAlarm { .. }
            | Command::Configure(_)
            | Command::RegisterEpoch { .. }
            | Command::DecideWrite(_)
            | Command::Audit { .. }
            | Command::LeaseRevoke { .. }
            | Command::LeaseExpire { .. }
            | Command::LeaseRemainders(_)
            | Command::Auth(_) => 0,
            Command::As { command, .. } => command.growth(value_bytes),
            Command::KeepWrite(pending) => pending.growth(),
            Command::Restore(command) => command.growth(),
            Command::LeaseGrant { .. } => LEASE_BYTES,
            Command::Txn(txn) => txn.growth(value_bytes),
            Command::Transaction(command) => command.growth(value_bytes),
            Command::Put(put) => put.growth(value_bytes),
            Command::Guarded { guard, write } if guard.request.is_some() && write.grows() => {
                write.growth(value_bytes) + REQUEST_BYTES
            }
            Command::Guarded { write, .. } => write.growth(value_bytes),
        }
    }

    /// Whether it takes microseconds: it names the few keys that it touches. What is not brief is right anywhere, only dearer.
    pub(crate) fn is_brief(&self) -> bool {
        match self {
            Command::As { command, .. } => command.is_brief(),
            Command::Put(put) => put.is_brief(),
            Command::LeaseGrant { .. } => true,
            Command::DeleteRange(delete) => delete.range.is_one(),
            Command::Txn(txn) => txn.is_brief(),
            // A fence looks at all who stand in line for its lock.
            Command::Guarded { guard, write } => guard.fence.is_none() && write.is_brief(),
            _ => false,
        }
    }
}

impl From<Put> for Command {
    fn from(put: Put) -> Command {
        Command::Put(put)
    }
}

impl From<DeleteRange> for Command {
    fn from(delete: DeleteRange) -> Command {
        Command::DeleteRange(delete)
    }
}

impl From<Txn> for Command {
    fn from(txn: Txn) -> Command {
        Command::Txn(txn)
    }
}

impl Command {
    #[must_use]
    pub fn on_behalf_of(self, caller: Caller) -> Command {
        Command::As { caller, command: Box::new(self) }
    }

    pub fn without_caller(&self) -> &Command {
        if let Command::As { command, .. } = self { command } else { self }
    }

    /// Lease expiry, the decision of a prepared transaction, and administration continue under the alarm.
    pub(crate) fn obeys_write_protection(&self) -> bool {
        match self {
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::KeepWrite(_)
            | Command::Compact { .. }
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. } => true,
            Command::Transaction(step) => step.grows(),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::kv::{KeyRange, TxnOp};

    #[test]
    fn what_makes_room_does_not_grow() {
        let put = Put { key: "k".into(), ..Put::default() };
        let delete = DeleteRange { range: KeyRange::one("k"), prev_kv: false };
        assert!(Command::Put(put.clone()).grows());
        assert!(!Command::DeleteRange(delete.clone()).grows());
        assert!(!Command::Compact { revision: 3 }.grows());
        let deleting = Txn { success: vec![TxnOp::DeleteRange(delete)], ..Txn::default() };
        assert!(!Command::Txn(deleting.clone()).grows());
        let nested =
            Txn { failure: vec![TxnOp::Txn(Txn { success: vec![TxnOp::Put(put)], ..deleting })], ..Txn::default() };
        assert!(Command::Txn(nested).grows());
    }
}
