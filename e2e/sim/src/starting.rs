//! Starts from a data directory with the production code, in the order of the node's `startup` module, and checks the
//! result.
//!
//! A member whose repair lacks data keeps asking its peers until the operator replaces it. Here it asks those that it
//! can reach once, and is then replaced.

use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use quorate_datadir::start::{
    self, DirectoryState, LostCheckpoint, OpenedDirectory, PermanentLoss, REPAIRS_MAX, mark_if_permanent,
};
use quorate_datadir::vote_promise::VotePromise;
use quorate_datadir::{starts, swap};
use quorate_log::{DiskDirectory, LogError, MissingEntries, Repair, RepairStatus};
use quorate_raft::types::{Entry, MemberId, Payload, SnapshotMeta};
use quorate_register::DurableCopy;

use crate::oracle::{SimViolation, hold};
use crate::registers::{self, RegisterTags};
use crate::storage::Storage;
use crate::transfers::SnapshotOffer;
use crate::world::World;

/// Checkpoints have small chunks, so that a transfer can be interrupted within a file.
const CHUNK_BYTES: usize = 8 << 10;

pub(crate) struct StartedMember {
    pub opened: OpenedDirectory,
    pub promise: VotePromise,
    /// `None` if the member has lost its registers.
    pub registers: Option<DurableCopy<DiskDirectory>>,
}

impl StartedMember {
    pub fn checkpoint(&self) -> &SnapshotMeta {
        self.opened.state.as_ref().map_or(&self.opened.recovered.snapshot, |(meta, _)| meta)
    }
}

pub(crate) enum StartOutcome {
    Started(Box<StartedMember>),
    /// A crash, a failed call or a full volume has ended this attempt.
    Interrupted,
    /// The member refuses to start from its damaged directory.
    Refused,
}

/// What the oracle observes during a start.
#[derive(Default)]
struct StartSteps {
    is_new: bool,
    /// The last damage that the member has reported.
    damage: Option<String>,
    /// The disk's change count before the last examination, unless that may install a received snapshot.
    changes_before: Option<u64>,
}

impl World {
    /// The other running members that `id` can exchange messages with.
    pub(crate) fn reachable_peers(&self, id: MemberId) -> Vec<MemberId> {
        let is_cut = |peer| self.net.is_cut(id, peer, self.now) || self.net.is_cut(peer, id, self.now);
        self.up().into_iter().filter(|peer| *peer != id && !is_cut(*peer)).collect()
    }

    /// Starts from `storage`, with repairs from `peers`. The caller checks the contents of the log.
    pub(crate) fn start_from(
        &mut self,
        storage: &Storage,
        nonce: u64,
        peers: &[MemberId],
    ) -> Result<StartOutcome, SimViolation> {
        let (id, disk) = (storage.member(), &storage.disk);
        let (failures, mut steps) = (disk.failure_count(), StartSteps::default());
        let opened = self.open_directory(storage, nonce, peers, &mut steps);
        let started = opened.and_then(|opened| load_other_files(storage, opened, nonce, self.members[&id].election_us));
        let has_failed_call = disk.failure_count() > failures;
        hold!(!(steps.is_new && storage.has_run), "I1 {id} takes the directory in which it has run for a new one");
        if let Some(damage) = steps.damage {
            hold!(storage.was_damaged || has_failed_call, "I13 {id} finds damage on a disk that had none: {damage}");
        }
        let error = match started {
            Ok(_) if disk.is_crashed() => return Ok(StartOutcome::Interrupted),
            Ok(started) => {
                let (index, durable) = (started.checkpoint().index, storage.checkpoint_index);
                hold!(
                    index >= durable || storage.is_damaged || has_failed_call,
                    "I1 {id} loads a checkpoint at index {index}, but one at index {durable} was durable"
                );
                let (refusal_us, election_us) = (started.promise.refusal_us(), self.members[&id].election_us);
                hold!(refusal_us >= election_us, "I7 {id} refuses votes for only {refusal_us} µs after its start");
                if let Some(found) = started.registers.as_ref().map(RegisterTags::of) {
                    let had = storage.registers;
                    hold!(found.includes(&had), "I1 {id} serves the registers {found:?}, but it had {had:?}");
                }
                return Ok(StartOutcome::Started(Box::new(started)));
            }
            Err(error) => error,
        };
        self.say(|| format!("{id} cannot start: {error:#}"));
        if disk.is_crashed() || (has_failed_call && !error.is::<PermanentLoss>()) {
            return Ok(StartOutcome::Interrupted);
        }
        hold!(storage.is_damaged, "I1 {id} cannot start again: {error:#}");
        hold!(
            steps.changes_before.is_none_or(|before| before == disk.change_count()),
            "I1 {id} changes its files in a start that it refuses: {error:#}"
        );
        Ok(StartOutcome::Refused)
    }

    /// Starts from a fork of a member's volume without the help of peers. The member must have all that was durable, or
    /// refuse a damaged volume.
    pub(crate) fn try_start(&mut self, fork: &Storage, what: &str) -> Result<(), SimViolation> {
        let checked = self.start_from(fork, self.now, &[]).and_then(|outcome| {
            let StartOutcome::Started(started) = outcome else { return Ok(()) };
            let member = &self.members[&fork.member()];
            member.durable.clone().check_started(fork, &started, &member.under_way)?;
            self.check_loaded_state(fork.member(), &started)
        });
        checked.map_err(|broken| SimViolation(format!("{} (on a copy of its volume, after {what})", broken.0)))
    }

    /// I3: a checkpoint holds the state that every member had at its index.
    pub(crate) fn check_loaded_state(&mut self, id: MemberId, started: &StartedMember) -> Result<(), SimViolation> {
        let Some((meta, machine)) = &started.opened.state else { return Ok(()) };
        let committed = usize::try_from(meta.index - 1).ok().and_then(|at| self.oracle.committed.get(at));
        hold!(
            committed.is_some_and(|entry| entry.term == meta.term),
            "I3 {id} loads a checkpoint at {:?}, which is not committed",
            meta.position()
        );
        self.oracle.applied(id, meta.index, machine.state_hash())
    }

    fn open_directory(
        &mut self,
        storage: &Storage,
        nonce: u64,
        peers: &[MemberId],
        steps: &mut StartSteps,
    ) -> Result<OpenedDirectory> {
        let (dir, options, mut repairs) = (storage.disk.root(), storage.options(nonce), 0);
        swap::resume(&dir)?;
        loop {
            steps.changes_before = (!storage.disk.has("snap/incoming/loading")).then(|| storage.disk.change_count());
            match start::examine(&dir, options)? {
                DirectoryState::New => {
                    steps.is_new = true;
                    return start::create(&dir, options, storage.identity(), storage.bootstrap.config.clone());
                }
                DirectoryState::Intact(intact) => return intact.open(),
                DirectoryState::DamagedLog { error, .. } if repairs == REPAIRS_MAX => {
                    return Err(mark_if_permanent(error));
                }
                DirectoryState::LostCheckpoint(lost) if repairs == REPAIRS_MAX => return Err(lost.error),
                DirectoryState::DamagedLog { error, checkpoint } => {
                    steps.damage = Some(error.to_string());
                    self.repair_log_at_start(storage, nonce, peers, checkpoint.map(|meta| *meta), error)?;
                }
                DirectoryState::LostCheckpoint(lost) => {
                    steps.damage = Some(format!("{:#}", lost.error));
                    self.copy_checkpoint(*lost, peers)?;
                }
            }
            repairs += 1;
        }
    }

    fn repair_log_at_start(
        &mut self,
        storage: &Storage,
        nonce: u64,
        peers: &[MemberId],
        mut checkpoint: Option<SnapshotMeta>,
        found: LogError,
    ) -> Result<()> {
        let hints = checkpoint.iter().chain([&storage.bootstrap]).cloned().collect();
        let (mut repair, mut disk) =
            (Repair::new(storage.options(nonce), hints), start::lock_log(&storage.disk.root())?);
        loop {
            let failure = match repair.examine(&mut disk, None) {
                Ok(RepairStatus::Intact) if found.is_of_reading() => return Ok(()),
                Ok(RepairStatus::Intact) => return Err(mark_if_permanent(found)),
                Ok(RepairStatus::Repairable(_)) => {
                    return Ok(repair.write(&mut disk).map(|()| self.count("rot repaired"))?);
                }
                Ok(RepairStatus::NeedsEntries(wanted)) if self.offer_entries(&mut repair, &wanted, peers) => continue,
                Ok(RepairStatus::NeedsEntries(_)) => anyhow!("no peer has the damaged entries: {found}"),
                Err(error) => mark_if_permanent(error),
            };
            repair.rely_on(checkpoint.take().ok_or(failure)?);
        }
    }

    /// Offers the entries that `holders` have in memory, and returns whether any is new to the repair. Occasionally
    /// includes an incorrect entry, to test the repair's validation.
    pub(crate) fn offer_entries(
        &mut self,
        repair: &mut Repair,
        wanted: &[MissingEntries],
        holders: &[MemberId],
    ) -> bool {
        let is_wanted = |entry: &&Entry| wanted.iter().any(|range| (range.first..=range.last).contains(&entry.index));
        let processes = holders.iter().filter_map(|id| self.members[id].process.as_ref());
        let found: Vec<Entry> =
            processes.flat_map(|process| process.member.node().entries()).filter(is_wanted).cloned().collect();
        if self.rng.chance(300)
            && let Some(entry) = self.rng.pick(&found).cloned()
        {
            repair.offer(vec![Entry { payload: Payload::Data(Bytes::from_static(b"never proposed")), ..entry }]);
        }
        repair.offer(found)
    }

    fn copy_checkpoint(&mut self, lost: LostCheckpoint, peers: &[MemberId]) -> Result<()> {
        if !lost.may_ask_peers() {
            return Err(lost.error);
        }
        let processes = peers.iter().filter_map(|id| self.members[id].process.as_ref());
        let offers = processes.filter_map(|process| SnapshotOffer::read(&process.files.snapshots));
        let staged = offers
            .filter(|offer| offer.meta.index >= lost.index_min)
            .find_map(|offer| offer.stage(&lost.snapshots).ok());
        staged.with_context(|| format!("no peer has a checkpoint: {:#}", lost.error))?.adopt()?;
        self.count("checkpoint copied from a peer");
        Ok(())
    }
}

fn load_other_files(
    storage: &Storage,
    mut opened: OpenedDirectory,
    nonce: u64,
    election_us: u64,
) -> Result<StartedMember> {
    let snapshots = Arc::get_mut(&mut opened.files).and_then(|files| Arc::get_mut(&mut files.snapshots));
    snapshots.expect("the files are not shared yet").set_chunk_bytes(CHUNK_BYTES);
    let promise = opened.promise_votes(election_us)?;
    starts::load_and_extend(&opened.files.small.starts, opened.log.lineage())?;
    let failures = storage.disk.failure_count();
    let registers = match opened.files.open_registers(!nonce, registers::BYTES_MAX) {
        Err(_) if storage.is_damaged => None,
        Err(error) if storage.disk.failure_count() <= failures + 1 => {
            return Err(anyhow::Error::new(PermanentLoss).context(format!("it gives up its registers: {error}")));
        }
        // After repeated errors, the node runs without registers until a later attempt loads them.
        loaded => Some(loaded?),
    };
    if let Some(end) = registers.as_ref().and_then(DurableCopy::durable_end) {
        let _ = opened.files.ends.registers.publish(end);
    }
    Ok(StartedMember { opened, promise, registers })
}
