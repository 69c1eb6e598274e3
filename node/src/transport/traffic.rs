//! What goes to each other member and comes from it, what could not be sent, and how long a heartbeat takes there and back.
//! Counted for the metrics alone.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use quorate_raft::types::{MemberId, Membership, Term, Time};
use quorate_raft::wire::Msg;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::{InspectReader, InspectWriter};

use crate::system::clock;
use crate::system::durations::Durations;

/// Of every other member.
#[derive(Debug, Default)]
pub(crate) struct Traffic(Mutex<BTreeMap<MemberId, Arc<PeerTraffic>>>);

impl Traffic {
    pub(super) fn of(&self, member: MemberId) -> Arc<PeerTraffic> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(member).or_default().clone()
    }

    pub(crate) fn all(&self) -> Vec<(MemberId, Arc<PeerTraffic>)> {
        let peers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        peers.iter().map(|(member, traffic)| (*member, traffic.clone())).collect()
    }

    /// Ends the series of members that left, once their connections have ended.
    pub(super) fn forget_strangers(&self, config: &Membership) {
        let mut peers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        peers.retain(|member, traffic| config.contains(*member) || Arc::strong_count(traffic) > 1);
    }
}

#[derive(Debug, Default)]
pub(crate) struct PeerTraffic {
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
    /// Messages that were dropped: there was no connection, or too much waited for it.
    pub unsent: AtomicU64,
    pub round_trips: Durations,
    awaited: Mutex<Option<AwaitedHeartbeat>>,
}

impl PeerTraffic {
    pub(super) fn sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// A connection that counts what passes.
    pub(super) fn counted<S: AsyncRead + AsyncWrite>(
        self: &Arc<PeerTraffic>,
        stream: S,
    ) -> impl AsyncRead + AsyncWrite + use<S> {
        let (to, from) = (self.clone(), self.clone());
        let writer = InspectWriter::new(stream, move |bytes| to.sent(bytes.len()));
        InspectReader::new(writer, move |bytes| {
            from.received_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        })
    }

    pub(super) fn note_sent(&self, msg: &Msg) {
        if let Msg::Heartbeat { term, round, .. } = *msg {
            let mut awaited = self.awaited.lock().unwrap_or_else(PoisonError::into_inner);
            // Others may leave before the answer comes.
            if awaited.is_none_or(|before| before.term != term) {
                *awaited = Some(AwaitedHeartbeat { term, round, sent: clock::now() });
            }
        }
    }

    pub(super) fn note_received(&self, msg: &Msg) {
        if let Msg::HeartbeatReply { term, round, .. } = *msg {
            let mut awaited = self.awaited.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(heartbeat) = awaited.filter(|heartbeat| heartbeat.term == term && heartbeat.round <= round) else {
                return;
            };
            *awaited = None;
            // The answer to a later one says that this one, or its answer, was lost.
            if heartbeat.round == round {
                self.round_trips.record(clock::now().since(heartbeat.sent));
            }
        }
    }
}

/// A heartbeat whose answer will tell how long the way is.
#[derive(Clone, Copy, Debug)]
struct AwaitedHeartbeat {
    term: Term,
    round: u64,
    sent: Time,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_answer_to_the_same_heartbeat_tells_how_long_the_way_is() {
        let traffic = PeerTraffic::default();
        let sent = |term, round| traffic.note_sent(&Msg::Heartbeat { term, commit: 0, round });
        let answered = |term, round| {
            let (received, durable, promise_us, last_index) = (0, 0, 0, 0);
            traffic.note_received(&Msg::HeartbeatReply { term, round, received, durable, promise_us, last_index });
            traffic.round_trips.sample().get_histogram().get_sample_count()
        };
        assert_eq!(answered(1, 1), 0, "nobody asked");
        sent(1, 5);
        sent(1, 6);
        assert_eq!(answered(1, 4), 0, "a late answer to an earlier one");
        assert_eq!(answered(1, 5), 1);
        assert_eq!(answered(1, 6), 1, "each is measured alone");
        sent(1, 7);
        assert_eq!(answered(1, 8), 1, "the answer to 7 was lost");
        sent(1, 9);
        sent(2, 1);
        assert_eq!(answered(1, 9), 1, "of a term that has ended");
        assert_eq!(answered(2, 1), 2);
    }
}
