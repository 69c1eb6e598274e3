//! Levels of reads: what clients ask for, and what they are owed.
//!
//! The member under test decides when a read may be answered. What it owes is known here, from outside: what its client has seen, and
//! what had been acknowledged to anybody by the instant that it accepts.

use quorate_member::{Consistency, ReadDefaults, ReadLevel, ReadWish};

use crate::rng::Rng;
use crate::world::World;

/// Ages that a read accepts.
const AGES_US: [u64; 4] = [0, 20_000, 200_000, 2_000_000];

fn draw_wish(rng: &mut Rng, newest: u64) -> ReadWish {
    let consistency = match rng.below(10) {
        0 => Some(Consistency::Sequential),
        1 => Some(Consistency::Causal),
        2 | 3 => Some(Consistency::Bounded { age_us: rng.pick(&AGES_US).copied().unwrap_or_default() }),
        4 => Some(Consistency::Eventual),
        5 | 6 => Some(Consistency::Lease),
        _ => None,
    };
    let seen = Some(newest).filter(|_| rng.chance(700));
    ReadWish { consistency, is_serializable: rng.chance(50), seen }
}

impl World {
    /// How fresh a client's next read must be, and the revision that it shows at least.
    pub(crate) fn draw_level(&mut self, client: u64) -> (ReadLevel, i64) {
        let newest = self.client_mut(client).map_or((0, 1), |client| client.newest);
        let level = draw_wish(&mut self.rng, newest.0).level(ReadDefaults::default());
        let seen_at = |from| if from > 0 { newest.1 } else { 1 };
        let owed = match level {
            // The history is judged as a whole.
            ReadLevel::Latest(_) => 1,
            ReadLevel::From { from } => seen_at(from),
            ReadLevel::Within { from, .. } if !self.are_clocks_true => seen_at(from),
            ReadLevel::Within { age_us, from } => {
                seen_at(from).max(self.calls.acknowledged_by(self.now.saturating_sub(age_us)))
            }
        };
        (level, owed)
    }
}
