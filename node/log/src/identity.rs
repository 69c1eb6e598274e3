//! The history of process starts on a data directory. Peers use this history to distinguish the original directory from
//! a copy.
//!
//! Each process start increments the directory's generation number and generates a random nonce. The directory records
//! the generation and nonce of its earlier starts. The log only stores this history; peers compare it with the history
//! that they saw before.

/// The number of earlier process starts that a data directory records. Peers cannot detect a copy of the directory if
/// the copy has been started more than this many times since they last saw the original.
pub const LINEAGE_MAX: usize = 64;

/// Identifies one process start on a data directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Boot {
    pub generation: u64,
    /// A random number that is generated at each start.
    pub nonce: u64,
}

/// The earlier process starts on a data directory, newest first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lineage {
    /// The process starts, newest first. An element with generation 0 is unused, because generations start at 1.
    boots: [Boot; LINEAGE_MAX],
}

impl Default for Lineage {
    fn default() -> Lineage {
        Lineage { boots: [Boot::default(); LINEAGE_MAX] }
    }
}

impl Lineage {
    /// Builds the history from at most `LINEAGE_MAX` process starts, which must be given newest first.
    pub fn of(boots: impl IntoIterator<Item = Boot>) -> Lineage {
        let mut lineage = Lineage::default();
        for (place, boot) in lineage.boots.iter_mut().zip(boots) {
            *place = boot;
        }
        lineage
    }

    /// Returns this history with `boot` added as the newest process start.
    #[must_use]
    pub fn after(&self, boot: Boot) -> Lineage {
        Lineage::of(std::iter::once(boot).chain(self.boots()))
    }

    pub fn boots(&self) -> impl Iterator<Item = Boot> {
        self.boots.into_iter().take_while(|boot| boot.generation > 0)
    }

    pub fn at(&self, generation: u64) -> Option<Boot> {
        self.boots().find(|boot| boot.generation == generation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot(generation: u64, nonce: u64) -> Boot {
        Boot { generation, nonce }
    }

    #[test]
    fn a_full_start_history_evicts_its_oldest_member_start() {
        let many = (1..=100).fold(Lineage::default(), |before, generation| before.after(boot(generation, 1)));
        assert_eq!(many.boots().count(), LINEAGE_MAX);
        assert_eq!(many.boots().next(), Some(boot(100, 1)));
        assert_eq!(many.boots().last(), Some(boot(101 - LINEAGE_MAX as u64, 1)));
    }
}
