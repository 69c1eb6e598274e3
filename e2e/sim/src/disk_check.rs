//! Runs the production check of a running member's directory, and repairs what it finds as the node's `disk_check`
//! does.
//!
//! The check must find no damage on a disk that has none. After it has passed, a fork of the disk must survive a power
//! cut and start without the help of peers.

use std::ops::ControlFlow;

use anyhow::{Context, Result, bail, ensure};
use quorate_datadir::check::DirectoryDamage;
use quorate_datadir::files::MemberFiles;
use quorate_datadir::layout::LOG;
use quorate_log::faulty::Survival;
use quorate_log::{DiskDirectory, META_NAME, Repair, RepairStatus, segment_id_of};
use quorate_raft::types::MemberId;

use crate::oracle::{SimViolation, hold};
use crate::threads::DiskWork;
use crate::world::{ELECTION_US, World};

/// The range of intervals between checks. Faults bring the next check forward.
pub(crate) const INTERVAL_US: (u64, u64) = (5_000_000, 90_000_000);
const RETRY_US: u64 = 2_000_000;

fn check_log(files: &MemberFiles) -> DirectoryDamage {
    let mut damage = DirectoryDamage::default();
    let _ = files.check_log(&mut damage, &mut |_| ControlFlow::Continue(()));
    damage
}

impl World {
    /// Sets the time of the member's next check.
    pub(crate) fn plan_check(&mut self, id: MemberId, (low, high): (u64, u64)) {
        let (now, after_us) = (self.now, self.rng.between(low, high));
        let Some(process) = self.process(id) else { return };
        process.check_at = now + after_us;
        self.plan_disk_work(id, DiskWork::Check, after_us);
    }

    pub(crate) fn check_directory(&mut self, id: MemberId) -> Result<(), SimViolation> {
        let Some(member) = self.members.get_mut(&id).filter(|member| !member.is_gone()) else { return Ok(()) };
        let Some(process) = member.process.as_mut().filter(|process| process.check_at <= self.now) else {
            return Ok(());
        };
        let (files, storage) = (process.files.clone(), member.storage.clone());
        let failures = storage.disk.failure_count();
        // The log thread does this twice a second.
        if let Err(error) = process.log.check_files() {
            return self.log_failed(id, &error);
        }
        let has_failed_registers = process.registers.as_ref().is_some_and(|copy| copy.durable_end().is_none());
        let mut damage = check_log(&files);
        let pace = &mut |_| ControlFlow::Continue(());
        let is_complete = files.check_small_files_and_registers(&mut damage, pace).is_continue()
            && files.check_checkpoint(&mut damage, pace).is_continue();
        let may_discard = std::mem::replace(&mut process.had_log_damage, !damage.log.is_empty());
        process.checkpoints.is_requested |= damage.is_checkpoint_damaged;
        self.say(|| format!("{id} checks its directory: {damage:?}"));
        let has_failed_call = storage.disk.failure_count() > failures;
        if damage.is_empty() && is_complete && !has_failed_call {
            self.plan_check(id, INTERVAL_US);
            return self.check_passed(id);
        }
        hold!(
            storage.was_damaged || has_failed_call || has_failed_registers,
            "I13 the check of {id} finds damage on a disk that had none: {damage:?}"
        );
        self.plan_check(id, (RETRY_US, RETRY_US));
        if damage.registers.is_some() && !has_failed_registers {
            self.rewrite_registers(id);
        }
        if let Err(error) = self.repair_running_log(id, &damage, may_discard) {
            self.say(|| format!("{id} has not repaired its log: {error:#}"));
        }
        let Some(process) = self.process(id) else { return Ok(()) };
        if process.log.is_stopped() {
            return self.exit_after_failure(id, "failed repair");
        }
        let _ = files.ends.log.publish(process.log.durable_end());
        Ok(())
    }

    fn check_passed(&mut self, id: MemberId) -> Result<(), SimViolation> {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        // A member that has lost its registers reports that, and must be replaced.
        let Some(process) = member.process.as_ref().filter(|process| process.registers.is_some()) else {
            return Ok(());
        };
        let mut fork = member.storage.fork_after(Survival::Subset, self.now);
        fork.is_damaged = false;
        // The check does not read an incoming snapshot, and a member that has lost its promise does not vote for long.
        let is_restored = !fork.disk.has("snap/incoming") && process.promise.refusal_us() <= ELECTION_US[1];
        if is_restored && std::mem::take(&mut member.storage.is_damaged) {
            self.count("check passed after damage");
        }
        self.count("restart after a passed check");
        self.try_start(&fork, "a passed check and a power cut")
    }

    fn repair_running_log(&mut self, id: MemberId, damage: &DirectoryDamage, may_discard: bool) -> Result<()> {
        let process = self.process(id).context("it has exited")?;
        if damage.log.contains_key(META_NAME) {
            process.log.replace_meta()?;
        }
        let Some(last) = damage.log.keys().filter_map(|name| segment_id_of(name)).max() else { return Ok(()) };
        process.log.finish_segment(last)?;
        let files = process.files.clone();
        let Err(error) = self.rebuild_segments(id, &files) else { return Ok(()) };
        let process = self.process(id).context("it has exited")?;
        process.checkpoints.is_requested = true;
        let checkpoint =
            files.snapshots.newest().filter(|_| may_discard && !files.snapshots.is_damaged()).ok_or(error)?;
        process.log.discard_covered(&checkpoint.meta)?;
        self.count("damaged segment discarded");
        Ok(())
    }

    fn rebuild_segments(&mut self, id: MemberId, files: &MemberFiles) -> Result<()> {
        let nonce = self.process(id).context("it has exited")?.boot.nonce;
        let disk = &mut DiskDirectory::beside(&files.dir.join(LOG))?;
        let mut repair = Repair::of_finished_segments(self.members[&id].storage.options(nonce), Vec::new());
        let holders = [self.reachable_peers(id), vec![id]].concat();
        loop {
            match repair.examine(disk, Some(&files.owner))? {
                RepairStatus::Intact => bail!("the repair finds no damage"),
                RepairStatus::Repairable(_) => {
                    return Ok(repair.write(disk).map(|()| self.count("running log repaired"))?);
                }
                RepairStatus::NeedsEntries(wanted) => {
                    ensure!(self.offer_entries(&mut repair, &wanted, &holders), "no member has the damaged entries");
                }
            }
        }
    }
}
