//! Renews the recorded ends of the log and the registers, records them at a clean stop, and checks their age.

use quorate_datadir::ends::RENEW_EVERY;
use quorate_datadir::layout::{LOG, REGISTERS};
use quorate_log::faulty::Survival;
use quorate_log::{DiskDirectory, DurableEnd};
use quorate_raft::types::MemberId;
use quorate_register::DurableCopy;

use crate::oracle::{SimViolation, hold};
use crate::threads::DiskWork;
use crate::world::World;

pub(crate) const RENEW_US: u64 = RENEW_EVERY.as_micros() as u64;
const RECORDED_WITHIN_US: u64 = 1_000_000;

/// How far the log and the registers were durable at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EndsSample {
    at: u64,
    failures: u64,
    ends: [Option<DurableEnd>; 2],
}

impl World {
    pub(crate) fn renew_ends(&mut self, id: MemberId) -> Result<(), SimViolation> {
        self.plan_disk_work(id, DiskWork::RenewEnds, RENEW_US);
        let member = &self.members[&id];
        let failures = member.storage.disk.failure_count();
        if let Some(Err(error)) = member.process.as_ref().map(|process| process.files.ends.renew()) {
            hold!(member.storage.explains_failure(failures), "I1 {id} cannot record its ends: {error}");
            self.count("failed renewal");
        }
        Ok(())
    }

    /// Stops a member as a signal does. Returns false if a disk fault has turned the stop into a crash.
    pub(crate) fn stop(&mut self, id: MemberId, power: bool) -> Result<bool, SimViolation> {
        let is_lying = self.members[&id].is_lying;
        let Some(process) = self.process(id) else { return Ok(false) };
        // The log thread completes its batch, but no longer acknowledges it.
        let batch = process.flushing.take().unwrap_or_default();
        let is_clean = !is_lying && process.files.ends.close().is_ok();
        let _ = if batch.is_empty() { process.log.seal_tail() } else { process.log.append(&batch) };
        self.count("clean stop");
        self.crash(id, power)?;
        self.members.get_mut(&id).expect("it has just run").under_way = batch;
        Ok(is_clean)
    }

    /// I1: unless a fault has delayed the renewal, what was durable a second ago is recorded on the device.
    pub(crate) fn check_recorded_ends(&mut self, id: MemberId) -> Result<(), SimViolation> {
        let (now, is_hung) = (self.now, self.hang_us(id, DiskWork::RenewEnds) > 0);
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let Some(process) = member.process.as_mut() else { return Ok(()) };
        let failures = member.storage.disk.failure_count();
        if is_hung || member.paused || member.is_behind || member.storage.is_damaged {
            process.ends_sample = None;
            return Ok(());
        }
        let ends = [Some(process.log.durable_end()), process.registers.as_ref().and_then(DurableCopy::durable_end)];
        let earlier = process.ends_sample.take_if(|sample| sample.at + RECORDED_WITHIN_US <= now);
        process.ends_sample.get_or_insert(EndsSample { at: now, failures, ends });
        let Some(earlier) = earlier.filter(|sample| sample.failures == failures) else { return Ok(()) };
        let root = member.storage.fork_after(Survival::Nothing, now).disk.root();
        for ((store, due), current) in [LOG, REGISTERS].into_iter().zip(earlier.ends).zip(ends) {
            // A rewritten register file has its length in its header.
            let Some(due) = due.filter(|due| current.is_some_and(|current| current.store == due.store)) else {
                continue;
            };
            let found =
                DiskDirectory::read_only(&root.join(store)).and_then(|mut dir| DurableEnd::read(&mut dir, due.store));
            hold!(
                found.as_ref().is_ok_and(|found| found.position >= due.position),
                "I1 {id} has recorded {found:?} in {store}, which was durable up to {due:?} a second ago"
            );
        }
        Ok(())
    }
}
