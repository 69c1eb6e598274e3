//! Which process may speak for a member: the rule its peers judge a data directory by.
//!
//! Each start of a data directory raises its generation and draws a nonce, and the directory remembers the starts before
//! it. A lower generation than one seen before is an old copy; another nonce at the generation that was seen, now or among
//! the earlier starts, is a second copy, or a member that lost its disk and begins anew under its old id. Neither may vote:
//! what it promised is forgotten. Peers keep what they saw durably, before they listen.

use quorate_log::{Boot, Lineage};

/// Why a peer is not who it says.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(
        "its data directory is at generation {told}, but {seen} was seen before: an old copy, or its disk was lost; \
         replace it under a new id"
    )]
    StaleCopy { told: u64, seen: u64 },
    #[error(
        "two data directories at generation {generation} with one id: a copy, or its disk was lost; replace it under \
         a new id"
    )]
    Duplicate { generation: u64 },
}

/// Judges what a member tells of itself, with the starts `before` this one, against the newest start of it that was seen.
///
/// # Errors
/// The peer is refused. Not every copy shows: one taken after the last start that was seen passes, and so does one whose
/// starts before are forgotten ([`LINEAGE_MAX`]).
pub fn check_identity(seen: Option<Boot>, told: Boot, before: &Lineage) -> Result<(), IdentityError> {
    let Some(seen) = seen else { return Ok(()) };
    if seen.generation > told.generation {
        return Err(IdentityError::StaleCopy { told: told.generation, seen: seen.generation });
    }
    // A start whose slot was damaged is missing in the lineage: that says nothing.
    let then = if seen.generation == told.generation { Some(told) } else { before.at(seen.generation) };
    match then {
        Some(then) if then.nonce != seen.nonce => Err(IdentityError::Duplicate { generation: seen.generation }),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot(generation: u64, nonce: u64) -> Boot {
        Boot { generation, nonce }
    }

    #[test]
    fn a_copy_is_detected_after_many_starts() {
        let original = Lineage::of([boot(2, 20), boot(1, 10)]);
        let seen = Some(boot(3, 30));
        assert_eq!(check_identity(seen, boot(3, 30), &original), Ok(()));
        assert_eq!(check_identity(seen, boot(4, 40), &original.after(boot(3, 30))), Ok(()), "started again");
        let mut copy = original;
        for generation in 3..20 {
            copy = copy.after(boot(generation, 99));
        }
        assert_eq!(check_identity(seen, boot(20, 99), &copy), Err(IdentityError::Duplicate { generation: 3 }));
        assert_eq!(check_identity(seen, boot(2, 99), &original), Err(IdentityError::StaleCopy { told: 2, seen: 3 }));
        assert_eq!(check_identity(seen, boot(3, 99), &original), Err(IdentityError::Duplicate { generation: 3 }));
    }

    #[test]
    fn a_missing_record_does_not_reject_a_member() {
        assert_eq!(check_identity(None, boot(9, 1), &Lineage::default()), Ok(()));
        let with_a_gap = Lineage::of([boot(2, 20), boot(1, 10)]);
        assert_eq!(check_identity(Some(boot(3, 30)), boot(5, 50), &with_a_gap), Ok(()), "the slot of 3 was damaged");
    }
}
