//! The only source of randomness in a run: the Raft crate's SplitMix64, with helpers for the simulation.

use quorate_raft::rng::SplitMix;

#[derive(Clone, Debug)]
pub struct Rng(SplitMix);

impl Rng {
    pub fn new(seed: u64) -> Rng {
        Rng(SplitMix::new(seed))
    }
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }
    /// Returns a uniformly distributed number in `0..bound`. The modulo bias does not matter here.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "the bound must be positive");
        self.0.below(bound)
    }
    /// Returns a uniformly distributed number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }
    /// Returns true with a probability of `per_mille` in 1000.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.0.chance(per_mille)
    }
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        if items.is_empty() {
            return None;
        }
        let at = usize::try_from(self.below(items.len() as u64)).expect("an index fits");
        items.get(at)
    }
    /// Derives an independent generator, so that extra draws in one component do not affect the others.
    pub fn fork(&mut self) -> Rng {
        Rng::new(self.next_u64())
    }
}
