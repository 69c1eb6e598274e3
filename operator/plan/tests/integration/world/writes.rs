//! Faults that make writes fail while a leader serves reads, and how members report them.

use quorate_plan::{AlarmReport, MemberId, ReplicationHealth};

use super::World;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteFault {
    /// The data has reached the quota, so every member has the NOSPACE alarm.
    Quota,
    /// One member is short of memory. Only that member has the alarm, and refuses the puts that are sent to it.
    Memory(MemberId),
    /// An administrator raised the CORRUPT alarm.
    Corrupt,
    /// The followers answer heartbeats, but store nothing.
    StalledDisks,
    /// The replication policy names a zone that has no member.
    UnknownZone,
}

impl World {
    pub(super) fn fail_writes(&mut self, fault: WriteFault) {
        self.write_fault = Some((fault, self.now_ms));
    }

    fn has_fault(&self, fault: WriteFault) -> bool {
        self.write_fault.is_some_and(|(active, _)| active == fault)
    }

    /// Whether a put succeeds, whichever member the Service sends it to.
    pub(super) fn accepts_writes(&self) -> bool {
        self.serves() && self.raft.activated && self.write_fault.is_none() && self.is_primary()
    }

    pub(super) fn alarms(&self, member: MemberId) -> AlarmReport {
        let is_full = self.has_fault(WriteFault::Quota) || self.has_fault(WriteFault::Memory(member));
        let is_write_protected = self.has_fault(WriteFault::Corrupt);
        AlarmReport {
            no_space: is_full.then_some(member).into_iter().collect(),
            corrupt: is_write_protected.then_some(member).into_iter().collect(),
            is_write_protected,
            ..AlarmReport::default()
        }
    }

    pub(super) fn commit_wait_ms(&self) -> Option<u64> {
        self.write_fault.filter(|(fault, _)| *fault == WriteFault::StalledDisks).map(|(_, since)| self.now_ms - since)
    }

    pub(super) fn replication(&self) -> Option<ReplicationHealth> {
        self.has_fault(WriteFault::UnknownZone).then(|| ReplicationHealth {
            policy: "ANY 1 (west)".to_owned(),
            is_satisfied: false,
            is_degraded: false,
            missing: vec!["west".to_owned()],
        })
    }
}
