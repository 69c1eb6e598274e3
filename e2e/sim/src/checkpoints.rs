//! Writes checkpoints with the production code, as the node's apply thread and checkpoint thread do.

use anyhow::{Result, anyhow};
use quorate_datadir::checkpoints::{Checkpoint, SpaceLoan};
use quorate_log::LogError;
use quorate_member::MemberInput;
use quorate_member::checkpointing::{CheckpointCosts, CheckpointPlan};
use quorate_member::sizing::{MemberLimits, Sizing};
use quorate_raft::types::{Index, MemberId, SnapshotMeta};
use quorate_state::{KeyValue, View};

use crate::oracle::{SimViolation, hold};
use crate::process::Process;
use crate::threads::DiskWork;
use crate::world::World;

const AWAIT_SPACE_US: u64 = 20_000;
const RETRY_US: u64 = 200_000;

#[derive(Debug, Default)]
pub(crate) struct CheckpointWriter {
    /// The index of the last checkpoint or snapshot, and the changes since.
    pub since: Index,
    pub changes: Vec<KeyValue>,
    /// The checkpoint that is being written. Its calls reach the disk when it completes, or at a crash.
    pub running: Option<Checkpoint>,
    /// Whether a repair needs a checkpoint.
    pub is_requested: bool,
    pub retry_at: u64,
    /// The compact revision of the last checkpoint that a low volume made due.
    pub compacted: i64,
    pub loan: SpaceLoan,
    /// Whether the last snapshot that this member sent has failed. It then tolerates less obsolete data.
    pub has_transfer_failed: bool,
}

impl Process {
    /// Chooses the kind of the checkpoint, and frees reserved space for it if necessary.
    fn plan_checkpoint(&mut self, checkpoint: &Checkpoint, sizing: Option<Sizing>) -> Result<CheckpointPlan, LogError> {
        let (snapshots, log_bytes) = (&self.files.snapshots, self.backlog.up_to(checkpoint.meta.index).disk);
        snapshots.measure(&mut self.log, || 0)?;
        let costs = CheckpointCosts { log_bytes, ..snapshots.costs(checkpoint) };
        let sizing = sizing.unwrap_or_else(|| Sizing::of(MemberLimits::default(), 0));
        let sizing = sizing.of_rewrites(self.checkpoints.has_transfer_failed);
        Ok(snapshots.plan(&mut self.checkpoints.loan, |volume| costs.plan(volume, &sizing)))
    }

    fn write_checkpoint(&self, checkpoint: Checkpoint, plan: CheckpointPlan) -> Result<bool> {
        match plan {
            CheckpointPlan::Full => self.files.snapshots.rewrite(checkpoint),
            CheckpointPlan::Incremental => self.files.snapshots.write(checkpoint),
            CheckpointPlan::AwaitSpace(_) | CheckpointPlan::NoSpace(_) => Err(anyhow!("it does not fit: {plan:?}")),
        }
    }

    /// Makes the calls of the running checkpoint, on a disk that is about to crash.
    pub(crate) fn interrupt_checkpoint(&mut self, sizing: Option<Sizing>) {
        if let Some(checkpoint) = self.checkpoints.running.take().filter(|_| !self.files.is_gone())
            && let Ok(plan) = self.plan_checkpoint(&checkpoint, sizing)
        {
            let _ = self.write_checkpoint(checkpoint, plan);
        }
    }
}

impl World {
    /// Starts a checkpoint if one is due and every applied entry is durable in the local log. The member keeps running
    /// while the checkpoint is written.
    pub(crate) fn maybe_checkpoint(&mut self, id: MemberId) {
        let every = self.shape.persist_every;
        let Some(member) = self.members.get_mut(&id) else { return };
        let Some(process) = member.process.as_mut() else { return };
        let writer = &mut process.checkpoints;
        if writer.running.is_some() || self.now < writer.retry_at || process.installing.is_some() {
            return;
        }
        let applied = process.machine.applied();
        process.backlog.cover(writer.since);
        let view = process.volume.is_low().then(|| process.machine.view()).filter(|view| !view.compaction_pending());
        let compacted = view.map_or(writer.compacted, |view| view.compact_revision());
        let is_log_due =
            |sizing: Sizing| process.backlog.is_due(applied, &process.volume, &sizing, compacted > writer.compacted);
        let due = (applied >= writer.since + every
            || (applied > 0 && writer.is_requested)
            || (applied > writer.since && member.storage.sizing().is_some_and(is_log_due)))
            && applied <= process.member.node().durable_index();
        if !due {
            return;
        }
        let (config_at, config) = process.applied_config.clone();
        let meta = SnapshotMeta { index: applied, term: process.applied_term, config, config_at };
        (writer.is_requested, writer.compacted) = (false, compacted);
        writer.running = Some(Checkpoint {
            since: Some(std::mem::replace(&mut writer.since, applied)),
            changes: std::mem::take(&mut writer.changes),
            ..Checkpoint::full(meta, View::clone(&process.machine.view()))
        });
        let wait = self.rng.between(self.shape.persist_us.0, self.shape.persist_us.1);
        self.plan_disk_work(id, DiskWork::Checkpoint, wait);
    }

    pub(crate) fn complete_checkpoint(&mut self, id: MemberId) -> Result<(), SimViolation> {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let Some(process) = member.process.as_mut().filter(|process| !process.files.is_gone()) else { return Ok(()) };
        let Some(checkpoint) = process.checkpoints.running.take() else { return Ok(()) };
        let (storage, meta) = (&mut member.storage, checkpoint.meta.clone());
        let failures = storage.disk.failure_count();
        let _ = process.files.snapshots.discard_abandoned(meta.index);
        let plan = match process.plan_checkpoint(&checkpoint, storage.sizing()) {
            Ok(CheckpointPlan::AwaitSpace(_)) => {
                process.checkpoints.running = Some(checkpoint);
                self.count("space lent to a checkpoint");
                self.plan_disk_work(id, DiskWork::Checkpoint, AWAIT_SPACE_US);
                return Ok(());
            }
            Ok(plan) => plan,
            Err(error) => return self.log_failed(id, &error),
        };
        process.checkpoints.loan = SpaceLoan::default();
        let (since, changes) = (checkpoint.since.unwrap_or_default(), checkpoint.changes.clone());
        match process.write_checkpoint(checkpoint, plan) {
            Ok(true) => process.checkpoints.has_transfer_failed &= plan != CheckpointPlan::Full,
            // An installed snapshot covers it.
            Ok(false) => return Ok(()),
            Err(error) => {
                hold!(storage.explains_failure(failures), "I18 {id} cannot write a checkpoint: {error:#}");
                let writer = &mut process.checkpoints;
                writer.retry_at = self.now + RETRY_US;
                if writer.since == meta.index {
                    writer.since = since;
                    writer.changes.splice(..0, changes);
                }
                self.say(|| format!("{id} cannot write the checkpoint at {}: {error:#}", meta.index));
                self.count("failed checkpoint");
                return Ok(());
            }
        }
        let disk_term = member.durable.term_at(meta.index);
        hold!(
            disk_term == Some(meta.term)
                || meta.index < member.durable.snapshot.index
                || meta.index == storage.checkpoint_index,
            "I1 {id} writes a checkpoint at {} of term {}, its log holds {disk_term:?}",
            meta.index,
            meta.term
        );
        storage.checkpoint_index = meta.index;
        self.count("checkpoints");
        self.input(id, MemberInput::Persisted { meta })
    }
}
