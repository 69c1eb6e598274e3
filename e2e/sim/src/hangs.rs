//! Checks that no request hangs (I18). The check runs periodically and before every crash, because a crash ends a
//! hanging request and would hide it.

use quorate_raft::types::MemberId;

use crate::oracle::SimViolation;
use crate::process::TokenPurpose;
use crate::world::World;

/// A request counts as lost if a running process has not answered it for this long. This is well above the request
/// timeout, even on the slowest clock.
const ANSWER_US: u64 = 3_000_000;
/// A read that accepts stale data can also wait this long for a log entry.
const ENTRY_WITHIN_US: u64 = 5_000_000;

impl World {
    pub(crate) fn check_all_answered(&mut self) -> Result<(), SimViolation> {
        self.ids().into_iter().try_for_each(|id| self.check_answered(id))
    }

    pub(crate) fn check_answered(&mut self, id: MemberId) -> Result<(), SimViolation> {
        let now = self.now;
        let running = self.members.get_mut(&id).filter(|member| !member.paused);
        let Some(process) = running.and_then(|member| member.process.as_mut()) else { return Ok(()) };
        // Slow disks extend the timeouts, and the member measures the extension on a clock that may be 20% slow.
        process.extension_us = process.extension_us.max(process.member.timeout_extension_us(process.latest) * 5 / 4);
        let is_lost = |(at, asked): &(u64, TokenPurpose)| {
            let entry_us = if matches!(asked, TokenPurpose::Read(_, None)) { ENTRY_WITHIN_US } else { 0 };
            process.resumed_at.max(*at) + ANSWER_US + process.extension_us + entry_us < now
        };
        let Some((&token, &(since, asked))) = process.asked.iter().find(|(_, waiting)| is_lost(waiting)) else {
            return Ok(());
        };
        let (waited_us, members) = (now - since, self.describe());
        Err(SimViolation(format!("I18 {id} has not answered {token:?} ({asked:?}) for {waited_us} µs; {members}")))
    }
}
