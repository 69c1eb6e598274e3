//! Detects stale and duplicated data directories.
//!
//! Each process start on a data directory increments the directory's generation and draws a nonce, and the directory records its
//! earlier starts. Before peers accept messages from a member, they durably record its newest known start. Peers share these records
//! with each other.
//!
//! A generation below the recorded generation indicates an old copy of the directory. A different nonce at the recorded generation
//! indicates a second copy, or a member that lost its disk and restarted under its old ID. Such a member must not vote, because it may
//! have lost votes and acknowledgements.

use quorate_log::{Boot, LINEAGE_MAX, Lineage};

/// Why a peer's data directory is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(
        "its data directory is at generation {claimed}, but {seen} was seen before: an old copy, or its disk was lost; \
         replace it under a new id"
    )]
    StaleCopy { claimed: u64, seen: u64 },
    #[error(
        "two data directories at generation {generation} with one id: a copy, or its disk was lost; replace it under \
         a new id"
    )]
    Duplicate { generation: u64 },
}

/// Whether the lineage `before` has reached its maximum length and the process start `seen` is older than every start in it. The member
/// must then find `seen` in its complete record of starts.
pub fn is_beyond_lineage(seen: Boot, before: &Lineage) -> bool {
    before.boots().nth(LINEAGE_MAX - 1).is_some_and(|oldest| seen.generation < oldest.generation)
}

/// Checks a member's current process start (`claimed`) and its earlier starts (`before`) against the newest start that its peers have
/// recorded (`seen`).
///
/// # Errors
/// Fails if the directory is a copy. A copy is not detected if it was made after `seen`, or if `before` lacks that generation.
pub fn check_identity(seen: Option<Boot>, claimed: Boot, before: &Lineage) -> Result<(), IdentityError> {
    let Some(seen) = seen else { return Ok(()) };
    if seen.generation > claimed.generation {
        return Err(IdentityError::StaleCopy { claimed: claimed.generation, seen: seen.generation });
    }
    // A missing generation is not evidence of a copy, because a start whose meta slot was damaged is not in the lineage.
    let then = if seen.generation == claimed.generation { Some(claimed) } else { before.at(seen.generation) };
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
    fn a_copied_data_directory_is_detected_after_many_starts() {
        let original = Lineage::of([boot(2, 20), boot(1, 10)]);
        let seen = Some(boot(3, 30));
        assert_eq!(check_identity(seen, boot(3, 30), &original), Ok(()));
        assert_eq!(check_identity(seen, boot(4, 40), &original.after(boot(3, 30))), Ok(()), "started again");
        let mut copy = original;
        for generation in 3..20 {
            copy = copy.after(boot(generation, 99));
        }
        assert_eq!(check_identity(seen, boot(20, 99), &copy), Err(IdentityError::Duplicate { generation: 3 }));
        assert_eq!(check_identity(seen, boot(2, 99), &original), Err(IdentityError::StaleCopy { claimed: 2, seen: 3 }));
        assert_eq!(check_identity(seen, boot(3, 99), &original), Err(IdentityError::Duplicate { generation: 3 }));
    }

    #[test]
    fn a_member_is_accepted_if_its_start_history_lacks_an_entry() {
        assert_eq!(check_identity(None, boot(9, 1), &Lineage::default()), Ok(()));
        let with_a_gap = Lineage::of([boot(2, 20), boot(1, 10)]);
        assert_eq!(check_identity(Some(boot(3, 30)), boot(5, 50), &with_a_gap), Ok(()), "the slot of 3 was damaged");
    }
}
