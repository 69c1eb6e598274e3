//! Detects packet loss on the connections with a peer, so that writes can be followed by loss probes.
//!
//! TCP resends a lost segment quickly only if a later segment arrives. Otherwise Linux waits for at least 200 ms. A
//! member usually sends one small batch and waits for the response, so a lost segment would stall it until the next
//! heartbeat or that timeout. A loss probe is the later segment: a frame with no messages, which every release accepts.
//!
//! Loss on any connection with a peer starts the probes on both outgoing ones. A proxy hides retransmissions from the
//! sender, so segments that arrive out of order count too. Without loss, no probe is sent and no timer runs.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use quorate_raft::types::Time;

/// The pause before each probe after the latest write. The later probes cover a lost probe or retransmission.
pub(super) const PROBE_GAPS_MS: [u64; 4] = [1, 2, 6, 16];
/// The kernel's counters are read once in this many reads or writes.
const SAMPLE_USES: u32 = 128;
/// Fewer losses between two samples start no probes.
const LOSSES_MIN: u32 = 3;
const PROBING_US: u64 = 10_000_000;

/// Until when the writes to a peer are followed by probes.
#[derive(Debug, Default)]
pub(super) struct PacketLoss {
    until_us: AtomicU64,
}

impl PacketLoss {
    pub(super) fn note(&self, now: Time) {
        self.until_us.store(now.after(PROBING_US).0, Relaxed);
    }

    pub(super) fn is_recent(&self, now: Time) -> bool {
        now.0 < self.until_us.load(Relaxed)
    }
}

/// Samples the loss count of one connection.
#[derive(Debug, Default)]
pub(super) struct LossSampler {
    uses: AtomicU32,
    losses: AtomicU32,
}

impl LossSampler {
    /// Counts one read or write. If a sample is due, returns whether `loss_count` has grown enough to start probes.
    pub(super) fn finds_loss(&self, loss_count: impl FnOnce() -> u32) -> bool {
        if self.uses.fetch_add(1, Relaxed) % SAMPLE_USES != SAMPLE_USES - 1 {
            return false;
        }
        let losses = loss_count();
        losses.wrapping_sub(self.losses.swap(losses, Relaxed)) >= LOSSES_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_and_recent_loss_causes_probes() {
        let (sampler, loss) = (LossSampler::default(), PacketLoss::default());
        let findings = |losses: u32| (0..SAMPLE_USES).filter(|_| sampler.finds_loss(|| losses)).count();
        assert_eq!([0, 2, 4, 10, 10].map(findings), [0, 0, 0, 1, 0]);
        assert!(!loss.is_recent(Time(0)));
        loss.note(Time(0));
        assert!(loss.is_recent(Time(1)) && !loss.is_recent(Time(PROBING_US)));
    }
}
