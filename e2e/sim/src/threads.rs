//! Schedules the disk work that a node does on threads other than the log's. A call that hangs delays the work of its
//! thread, while the other threads continue.

use quorate_raft::types::MemberId;

use crate::oracle::SimViolation;
use crate::world::{World, WorldEvent};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DiskWork {
    Checkpoint,
    Install,
    RenewEnds,
    Check,
    /// Writes the register file again after an error. A hang of this thread also delays requests to the registers.
    Registers,
    LowerPromise,
}

impl World {
    pub(crate) fn plan_disk_work(&mut self, id: MemberId, work: DiskWork, after_us: u64) {
        self.at(self.now + after_us, WorldEvent::Disk { member: id, life: self.members[&id].life, work });
    }

    /// For how much longer the thread that does `work` hangs.
    pub(crate) fn hang_us(&self, id: MemberId, work: DiskWork) -> u64 {
        let hang = self.members[&id].process.as_ref().and_then(|process| process.hang);
        hang.filter(|(hung, _)| *hung == work).map_or(0, |(_, until)| until.saturating_sub(self.now))
    }

    pub(crate) fn do_disk_work(&mut self, id: MemberId, life: u64, work: DiskWork) -> Result<(), SimViolation> {
        let hang_us = self.hang_us(id, work);
        let Some(process) = self.alive(id, life) else { return Ok(()) };
        match work {
            _ if hang_us > 0 => {
                self.count("hung call");
                self.plan_disk_work(id, work, hang_us);
            }
            DiskWork::Checkpoint => self.complete_checkpoint(id)?,
            DiskWork::Install => self.complete_install(id)?,
            DiskWork::RenewEnds => self.renew_ends(id)?,
            DiskWork::Check => self.check_directory(id)?,
            DiskWork::Registers => self.rewrite_registers(id),
            // After a failure, the file keeps the longer time.
            DiskWork::LowerPromise => drop(process.promise.lower()),
        }
        self.end_if_crashed(id)
    }

    /// Ends the process if its machine has crashed during a disk operation.
    pub(crate) fn end_if_crashed(&mut self, id: MemberId) -> Result<(), SimViolation> {
        if !self.is_up(id) || !self.members[&id].storage.disk.is_crashed() {
            return Ok(());
        }
        let (back, power) = (self.rng.between(1_000, 2_000_000), self.rng.chance(500));
        self.schedule_restart(id, back);
        self.count("crash inside a write");
        self.crash(id, power)
    }
}
