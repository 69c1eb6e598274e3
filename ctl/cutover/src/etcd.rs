//! The observed state of etcd, and the marks that migrations leave on it.
//!
//! From its cutover until a move back, the primary's site has at least one mark on etcd. No cluster begins to follow a
//! marked etcd, and no cluster takes over from an etcd with another cluster's mark. Each mark is unique, so a late
//! request cannot remove a newer one.
//!
//! The fence is a CORRUPT alarm, because NOSPACE allows deletions and lease expiry, and changing
//! users could lock the owner out. Its member ID encodes the target and the attempt, so a process
//! lifts only its own fence.

use serde::{Deserialize, Serialize};

/// The upper 24 bits of the member ID in a fence's alarm: "QRT" in ASCII. They are followed by the mark's owner and
/// number.
const FENCE_PREFIX: u64 = 0x51_52_54;
const CLAIM_PREFIX: &str = "quorate-sync-";
const FIELD_BITS: u32 = 20;
const FIELD_MASK: u64 = (1 << FIELD_BITS) - 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MarkKind {
    /// A CORRUPT alarm for a member ID that no member has. It stops writes, compactions, lease grants and lease expiry.
    /// It does not stop reads, watches, lease renewals or changes to users.
    Fence,
    /// A role without permissions, which shows that a cluster replays its writes to this etcd. Unlike a key or a lease,
    /// a role uses no revision, does not expire, and can be added under a fence.
    Claim,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EtcdMark {
    pub kind: MarkKind,
    /// The low bits of the owner's cluster ID, followed by the low bits of a random number.
    bits: u64,
}

impl EtcdMark {
    pub fn new(kind: MarkKind, cluster_id: u64, number: u64) -> EtcdMark {
        EtcdMark { kind, bits: ((cluster_id & FIELD_MASK) << FIELD_BITS) | (number & FIELD_MASK) }
    }

    /// Returns `None` for an alarm that etcd raised itself.
    pub fn of_alarm(member_id: u64) -> Option<EtcdMark> {
        let bits = member_id ^ (FENCE_PREFIX << (2 * FIELD_BITS));
        (bits >> (2 * FIELD_BITS) == 0).then_some(EtcdMark { kind: MarkKind::Fence, bits })
    }

    pub fn of_role(name: &[u8]) -> Option<EtcdMark> {
        let digits = str::from_utf8(name).ok()?.strip_prefix(CLAIM_PREFIX)?;
        let claim = EtcdMark { kind: MarkKind::Claim, bits: u64::from_str_radix(digits, 16).ok()? };
        (digits.len() == 10 && claim.role().as_bytes() == name).then_some(claim)
    }

    /// The member ID of a fence's alarm.
    pub fn member_id(self) -> u64 {
        (FENCE_PREFIX << (2 * FIELD_BITS)) | self.bits
    }

    /// The name of a claim's role.
    pub fn role(self) -> String {
        format!("{CLAIM_PREFIX}{:010x}", self.bits)
    }

    /// The last five hexadecimal digits of the owner's cluster ID.
    pub(crate) fn owner(self) -> u64 {
        self.bits >> FIELD_BITS
    }

    pub(crate) fn is_for(self, cluster_id: u64) -> bool {
        self.owner() == cluster_id & FIELD_MASK
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct EtcdSite {
    pub marks: Vec<EtcdMark>,
    /// A member for which etcd itself has raised the CORRUPT alarm.
    pub corrupt_member: Option<u64>,
    /// Whether etcd has the NOSPACE alarm.
    pub is_full: bool,
    /// Whether the replay lease exists. The process that writes to etcd renews it.
    pub has_replayer: bool,
}

impl EtcdSite {
    pub fn marks_of(&self, kind: MarkKind) -> impl Iterator<Item = EtcdMark> {
        self.marks.iter().copied().filter(move |mark| mark.kind == kind)
    }

    pub fn has(&self, kind: MarkKind) -> bool {
        self.marks_of(kind).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fence_keeps_the_member_id_of_release_0_4() {
        let fence = EtcdMark::new(MarkKind::Fence, 0xABCD_1234_5678, 7);
        assert_eq!(fence.member_id(), 0x5152_5445_6780_0007);
        assert_eq!(EtcdMark::of_alarm(fence.member_id()), Some(fence));
        assert!(fence.is_for(0xABCD_1234_5678) && !fence.is_for(1));
        assert_eq!([0, 0x8E9E_05C5_2164_694D].map(EtcdMark::of_alarm), [None, None]);
    }

    #[test]
    fn only_a_role_with_the_exact_name_of_a_claim_is_a_claim() {
        let claim = EtcdMark::new(MarkKind::Claim, 0x1F, u64::MAX);
        assert_eq!(claim.role(), "quorate-sync-0001ffffff");
        assert_eq!(EtcdMark::of_role(claim.role().as_bytes()), Some(claim));
        for name in ["root", "quorate-sync-", "quorate-sync-add", "quorate-sync-0001FFFFFF", "quorate-sync-+001ffffff"]
        {
            assert_eq!(EtcdMark::of_role(name.as_bytes()), None, "{name}");
        }
    }
}
