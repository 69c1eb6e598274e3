//! Estimates the network distance to a peer, which can change while the connection stays open.

use quorate_raft::types::Time;

/// A longer route becomes the distance after one to two periods.
const PERIOD_US: u64 = 10_000_000;

#[derive(Debug)]
pub(super) struct PeerDistance {
    /// The shortest round trips of the current and the previous period.
    recent_us: [u64; 2],
    period_began: Time,
    shortest_us: u64,
}

impl PeerDistance {
    pub fn new(now: Time, round_trip_us: u64) -> PeerDistance {
        PeerDistance { recent_us: [round_trip_us; 2], period_began: now, shortest_us: round_trip_us }
    }

    /// Records a round trip, and returns by how much it exceeds the distance.
    pub fn excess_us(&mut self, now: Time, round_trip_us: u64) -> u64 {
        if now.since(self.period_began) >= PERIOD_US {
            (self.recent_us, self.period_began) = ([round_trip_us, self.recent_us[0]], now);
        }
        self.recent_us[0] = self.recent_us[0].min(round_trip_us);
        self.shortest_us = self.shortest_us.min(round_trip_us);
        round_trip_us - self.current_us()
    }

    pub fn current_us(&self) -> u64 {
        self.recent_us[0].min(self.recent_us[1])
    }

    /// How much the distance exceeds its lowest value. The configured timeouts may not allow for that.
    pub fn growth_us(&self) -> u64 {
        self.current_us() - self.shortest_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_delay_becomes_the_distance_but_jitter_does_not() {
        let after_a_minute = |round_trip_us: fn(u64) -> u64| {
            let (mut distance, mut excess_us) = (PeerDistance::new(Time(0), 1_000), 0);
            for second in 1..60 {
                excess_us = distance.excess_us(Time(second * 1_000_000), round_trip_us(second));
            }
            (excess_us, distance.growth_us())
        };
        assert_eq!(after_a_minute(|_| 81_000), (0, 80_000));
        assert_eq!(after_a_minute(|second| if second > 50 { 81_000 } else { 1_000 }), (80_000, 0));
        assert_eq!(after_a_minute(|second| if second % 9 == 0 { 1_000 } else { 81_000 }), (80_000, 0));
    }
}
