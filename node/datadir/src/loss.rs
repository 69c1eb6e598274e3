//! Describes the data that was lost through damage to a data directory, and decides whether a recovery may continue.

use std::collections::BTreeSet;
use std::fmt;

use anyhow::{Result, ensure};
use quorate_log::LogLoss;
use quorate_member::decode_proposal;
use quorate_raft::types::{Index, Payload};
use quorate_state::{Command, KeyRange, TransactionCommand, Txn, TxnOp};
use quorate_units::{counted, counted_as};

/// Maximum number of damaged locations that a message lists. Messages must fit into a container's termination message.
const PLACES_SHOWN: usize = 2;

/// The policy for a recovery when damage has made durable writes unrecoverable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataLoss {
    Refuse,
    /// Accept the loss and recover the writes that precede the damage.
    Accept,
}

impl DataLoss {
    /// The policy that the flag `--accept-data-loss` selects.
    pub fn from_flag(is_set: bool) -> DataLoss {
        if is_set { DataLoss::Accept } else { DataLoss::Refuse }
    }

    /// Checks that the policy permits `loss`. A torn last write is always permitted, because any power loss can cause a
    /// torn write.
    pub(crate) fn permit(self, loss: &Loss, revision: i64) -> Result<()> {
        ensure!(
            self == DataLoss::Accept || loss.may_be_torn_write,
            "{loss}: use another member or a backup, or add --accept-data-loss to recover the state at revision {revision}"
        );
        Ok(())
    }
}

/// The log entries that a recovery leaves out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loss {
    pub first_index: Index,
    /// The index of the last lost entry, or `None` if the damage makes it unknown.
    pub last_index: Option<Index>,
    /// The keys and key ranges that the lost entries write or delete, as far as those entries are still readable.
    /// Non-ASCII bytes are escaped.
    pub keys: BTreeSet<String>,
    readable_entries: u64,
    places: String,
    may_be_torn_write: bool,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Loss { first_index, last_index, keys, readable_entries, places, may_be_torn_write } = self;
        let entries = match last_index {
            Some(last) if last == first_index => format!("log entry {last} is lost"),
            Some(last) => format!("log entries {first_index} to {last} are lost"),
            None => format!("any log entries from {first_index} on are lost"),
        };
        if *may_be_torn_write {
            write!(f, "the last write to the log is incomplete or damaged, and may have been acknowledged: {entries}")?;
        } else if places.is_empty() {
            write!(f, "a checkpoint or a part of the log is missing: {entries}")?;
        } else {
            write!(f, "damage in {places}: {entries}")?;
        }
        if *readable_entries > 0 {
            let entries = counted_as(readable_entries, "readable entry writes", "readable entries write");
            let keys = counted(keys.len(), "key");
            write!(
                f,
                " (the keys of unreadable entries are unknown; {entries} to {keys}, which \
                 `backup inspect --accept-data-loss` lists)"
            )?;
        }
        Ok(())
    }
}

/// The damage found while reading a data directory.
#[derive(Default, Debug)]
pub(crate) struct Findings {
    /// The damaged files and positions, with paths relative to the data directory.
    pub(crate) damaged: Vec<String>,
    /// The log index of the newest checkpoint, whether or not it is readable.
    pub(crate) checkpoint_index: Index,
}

impl Findings {
    /// Returns the writes that are lost if recovery stops at log index `recovered`. An unreadable checkpoint can cause
    /// a loss even if the log is intact, because a snapshot from the leader can be ahead of the log.
    pub(crate) fn loss(&self, recovered: Index, in_log: Option<LogLoss>) -> Option<Loss> {
        let is_checkpoint_lost = self.checkpoint_index > recovered;
        let in_checkpoint = || LogLoss {
            first_index: recovered + 1,
            last_index: Some(self.checkpoint_index),
            readable: Vec::new(),
            may_be_torn_write: false,
        };
        let LogLoss { first_index, last_index, readable, may_be_torn_write } =
            in_log.or_else(|| is_checkpoint_lost.then(in_checkpoint))?;
        let mut keys = BTreeSet::new();
        for entry in &readable {
            if let Payload::Data(data) = &entry.payload
                && let Some(proposal) = decode_proposal(data.clone())
            {
                collect_keys(&proposal.command, &mut keys);
            }
        }
        Some(Loss {
            first_index,
            last_index: last_index.map(|last| last.max(self.checkpoint_index)),
            keys,
            readable_entries: readable.len() as u64,
            places: self.places(),
            may_be_torn_write: may_be_torn_write && !is_checkpoint_lost,
        })
    }

    /// The warning for damage that caused no loss.
    pub(crate) fn passed_over(&self) -> Option<String> {
        let warning = || format!("damage in {} caused no loss; check the disk", self.places());
        (!self.damaged.is_empty()).then(warning)
    }

    fn places(&self) -> String {
        let (shown, others) = self.damaged.split_at(self.damaged.len().min(PLACES_SHOWN));
        if others.is_empty() {
            shown.join(" and ")
        } else {
            format!("{} and {} more places", shown.join(", "), others.len())
        }
    }
}

fn collect_keys(command: &Command, keys: &mut BTreeSet<String>) {
    match command {
        Command::Put(put) => keys.extend([put.key.escape_ascii().to_string()]),
        Command::DeleteRange(delete) => keys.extend([describe(&delete.range)]),
        Command::Txn(txn)
        | Command::Transaction(
            TransactionCommand::Prepare { share: txn, .. } | TransactionCommand::PrepareWithList { share: txn, .. },
        ) => collect_txn_keys(txn, keys),
        Command::KeepWrite(pending) => collect_keys(&pending.write, keys),
        Command::Guarded { write: command, .. } | Command::As { command, .. } => collect_keys(command, keys),
        Command::Compact { .. }
        | Command::BumpRevision { .. }
        | Command::Restore(_)
        | Command::ClusterVersion(_)
        | Command::Alarm { .. }
        | Command::CorruptAlarm { .. }
        | Command::DecideWrite(_)
        | Command::Configure(_)
        | Command::SetQuotas(_)
        | Command::Transaction(_)
        | Command::RegisterEpoch { .. }
        | Command::ConsistencyCheck { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. }
        | Command::LeaseExpire { .. }
        | Command::LeaseRemainders(_)
        | Command::Auth(_)
        | Command::Replica(_) => {}
    }
}

/// Collects the keys of both branches, because the outcome of the comparisons depends on the unreadable entries.
fn collect_txn_keys(txn: &Txn, keys: &mut BTreeSet<String>) {
    for operation in txn.success.iter().chain(&txn.failure) {
        match operation {
            TxnOp::Put(put) => keys.extend([put.key.escape_ascii().to_string()]),
            TxnOp::DeleteRange(delete) => keys.extend([describe(&delete.range)]),
            TxnOp::Txn(nested) => collect_txn_keys(nested, keys),
            TxnOp::Range(_) => {}
        }
    }
}

fn describe(range: &KeyRange) -> String {
    let (start, end) = (range.key.escape_ascii(), range.range_end.escape_ascii());
    if range.is_one() { start.to_string() } else { format!("[{start}, {end})") }
}
