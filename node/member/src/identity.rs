//! Detects stale and duplicated data directories.
//!
//! Each time a member starts, it increments its data directory's generation number and generates a random nonce. The
//! directory also records the generation and nonce of earlier starts. Before a peer accepts messages from the member,
//! the peer durably records the member's newest known start. Peers share these records with each other.
//!
//! If a member presents a generation below the one that its peers recorded, it runs on an old copy of its directory. If
//! it presents a different nonce for the recorded generation, it runs on a second copy, or it lost its disk and
//! restarted under its old ID. In all these cases the member must halt permanently, because it may have lost votes and
//! acknowledgements.

use quorate_log::{Boot, LINEAGE_MAX, Lineage};

/// Why a peer's data directory is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(
        "its data directory is at generation {claimed}, but {seen} was seen before: it is an old copy, or its disk was lost"
    )]
    StaleCopy { claimed: u64, seen: u64 },
    #[error(
        "two data directories at generation {generation} have the same member ID: one is a copy, or its disk was lost"
    )]
    Duplicate { generation: u64 },
}

/// Whether the process start `seen` is too old to appear in the start history `before`. This is the case if the history
/// has reached its maximum length and `seen` is older than every start in it. The member must then search for `seen` in
/// the file that records all of its starts.
pub fn is_beyond_lineage(seen: Boot, before: &Lineage) -> bool {
    before.boots().nth(LINEAGE_MAX - 1).is_some_and(|oldest| seen.generation < oldest.generation)
}

/// Checks a member's current process start (`claimed`) and its earlier starts (`before`) against the newest start that
/// its peers have recorded (`seen`).
///
/// # Errors
/// Fails if the directory is a copy. A copy is not detected if it was made after the start `seen`, or if `before` has
/// no entry for the generation of `seen`.
pub fn check_identity(seen: Option<Boot>, claimed: Boot, before: &Lineage) -> Result<(), IdentityError> {
    let Some(seen) = seen else { return Ok(()) };
    if seen.generation > claimed.generation {
        return Err(IdentityError::StaleCopy { claimed: claimed.generation, seen: seen.generation });
    }
    // Accept a history that lacks this generation, because that is not evidence of a copy. A start is also missing from
    // the history if the meta file slot that recorded it was damaged.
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
    fn a_member_is_accepted_if_its_start_history_lacks_the_start_that_its_peers_recorded() {
        assert_eq!(check_identity(None, boot(9, 1), &Lineage::default()), Ok(()));
        let with_a_gap = Lineage::of([boot(2, 20), boot(1, 10)]);
        assert_eq!(check_identity(Some(boot(3, 30)), boot(5, 50), &with_a_gap), Ok(()), "the slot of 3 was damaged");
    }
}
