//! Synchronous replication: a write is acknowledged only once more than a majority holds it.
//!
//! Raft commits at a majority, and that costs nothing here: a write whose demand is a plain majority never comes this way. For more
//! there are two ways to wait.
//!
//! **Report.** The write is committed and applied like any other. Then the member that took it asks the leader to say when the
//! entry is held as the [`ReplicationDemand`] wants, and for how long to wait for that (`asking`, [`PeerMessage::ReplicasAsked`]). The
//! leader answers from the durable matches it keeps for its own sake (`watching`). Three rules make each answer true:
//!
//! 1. A leader answers for entries at or below its own commit index only. Such an entry is the same in every log, so a former leader
//!    that knows nothing of its successor tells no lie either.
//! 2. It counts what its own term has matched. A new leader therefore knows nothing at first and everything soon, and the question
//!    is put again to whoever leads.
//! 3. The set is judged on the newest committed configuration (`judge`).
//!
//! **Rollback.** The write is kept in the log unevaluated ([`quorate_state::pending_write`]), and a second entry executes or drops it.
//! The leader decides as soon as the first entry is held as demanded, or when the time is over (`deciding`). A new leader decides on every
//! write it finds once it has applied its own term's first entry: by then it knows all decisions there are. A caller that
//! hears of none in time is told that the outcome is unknown.
//!
//! [`PeerMessage::ReplicasAsked`]: crate::io::PeerMessage::ReplicasAsked

mod asking;
mod deciding;
mod judge;
mod lock_recipe;
mod policy;
mod report;
mod watching;

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub(crate) use asking::ReplicaQuestions;
pub use judge::{FAILURE_DOMAIN, FailureDomains, ReplicaState, is_there};
pub use lock_recipe::is_lock_recipe;
pub use policy::{POLICY_BYTES_MAX, PolicyError, ReplicationPolicy};
pub use report::ReplicationReport;
pub(crate) use watching::Watching;

/// What must be true of a write before it is acknowledged.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct ReplicationDemand {
    pub policy: ReplicationPolicy,
    /// A replica counts only once it serves the value, not as soon as it holds it.
    pub needs_applied: bool,
    /// Replicas that nobody has heard of lately are not waited for.
    pub may_degrade: bool,
}

impl ReplicationDemand {
    /// Every committed write meets it.
    pub fn is_plain(&self) -> bool {
        self.policy == ReplicationPolicy::Majority && !self.needs_applied
    }

    pub fn encode(&self, out: &mut BytesMut) {
        out.put_u8(u8::from(self.needs_applied) | u8::from(self.may_degrade) << 1);
        let policy = self.policy.to_string();
        out.put_u16_le(u16::try_from(policy.len()).expect("policies are short"));
        out.put_slice(policy.as_bytes());
    }

    /// Takes a demand off the front. None: these are not the bytes of one.
    pub fn decode(input: &mut Bytes) -> Option<ReplicationDemand> {
        let flags = input.try_get_u8().ok().filter(|flags| *flags < 4)?;
        let bytes = usize::from(input.try_get_u16_le().ok()?);
        let policy = (bytes <= input.len()).then(|| input.split_to(bytes))?;
        let policy = std::str::from_utf8(&policy).ok()?.parse().ok()?;
        Some(ReplicationDemand { policy, needs_applied: flags & 1 != 0, may_degrade: flags & 2 != 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_demand_survives_its_bytes() {
        let policy = "FIRST 2 (zone-a, \"zone b\", *)".parse().expect("a policy");
        let demand = ReplicationDemand { policy, needs_applied: true, may_degrade: false };
        let mut out = BytesMut::new();
        demand.encode(&mut out);
        let bytes = out.freeze();
        assert_eq!(ReplicationDemand::decode(&mut bytes.clone()), Some(demand));
        for end in 0..bytes.len() {
            assert_eq!(ReplicationDemand::decode(&mut bytes.slice(..end)), None);
        }
        assert!(ReplicationDemand::default().is_plain());
    }
}
