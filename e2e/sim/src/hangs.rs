//! Checks that no request hangs (I18). The check runs periodically and before every crash, because a crash ends a hanging request and
//! would hide it.

use quorate_raft::types::MemberId;

use crate::oracle::SimViolation;
use crate::process::TokenPurpose;
use crate::world::World;

/// A request counts as lost if a running process has not answered it for this long. This is well above the request timeout, even on
/// the slowest clock.
const ANSWER_US: u64 = 3_000_000;
/// A read that accepts stale data can also wait for a log entry. The member waits five seconds, on a clock that may be 20% slow.
const ENTRY_WITHIN_US: u64 = 5_000_000;

impl World {
    pub(crate) fn check_all_answered(&self) -> Result<(), SimViolation> {
        self.members.keys().try_for_each(|id| self.check_answered(*id))
    }

    pub(crate) fn check_answered(&self, id: MemberId) -> Result<(), SimViolation> {
        let running = self.members.get(&id).filter(|member| !member.paused);
        let Some(process) = running.and_then(|member| member.process.as_ref()) else { return Ok(()) };
        let is_lost = |(at, asked): &(u64, TokenPurpose)| {
            let entry_us = if matches!(asked, TokenPurpose::Read(_, None)) { ENTRY_WITHIN_US } else { 0 };
            process.resumed_at.max(*at) + ANSWER_US + entry_us < self.now
        };
        let Some((token, (since, asked))) = process.asked.iter().find(|(_, waiting)| is_lost(waiting)) else {
            return Ok(());
        };
        let waited_us = self.now - since;
        Err(SimViolation(format!(
            "I18 {id} has not answered {token:?} ({asked:?}) for {waited_us} µs; {}",
            self.describe()
        )))
    }
}
