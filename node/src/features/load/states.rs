//! Collects the states of the other members. Each request also tests the link to that member and compares the clocks.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use quorate_proto::quorate::v1::MemberState;
use quorate_proto::quorate::v1::peer_contact::Failure;
use quorate_raft::types::{MemberId, Membership, Time};

use super::{LoadService, NO_RESPONSE};
use crate::features::transactions::unix_ms;
use crate::system::clock;
use crate::transport::{ConnectionPurpose, PeerLoadRequest};

/// How long a client's call waits for another member.
pub(crate) const STATE_WITHIN: Duration = Duration::from_millis(1_200);
/// The time limit for asking the members that have responded about one that has not.
const WITNESSES_WITHIN: Duration = Duration::from_millis(300);

/// Returns the least distance by which a peer's clock is ahead, if the peer read it between the other two times.
fn clock_offset_ms(sent_ms: u64, peer_ms: u64, received_ms: u64) -> i64 {
    peer_ms.saturating_sub(received_ms).cast_signed() - sent_ms.saturating_sub(peer_ms).cast_signed()
}

impl LoadService {
    /// Makes `report` answer the other members' requests for this member's state.
    pub(crate) fn serve_states<S, F>(&self, source: S, report: impl Fn(S, u32) -> F + Send + Sync + 'static)
    where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = MemberState> + Send + 'static,
    {
        self.local.handlers.state.set(source, move |source, parts| {
            futures::FutureExt::map(report(source, parts), |state| Bytes::from(state.encode_to_vec()))
        });
    }

    /// Makes the next requests use new connections. An open connection hides a certificate, DNS record or firewall rule
    /// that would prevent the next one.
    pub(crate) async fn reconnect(&self) {
        self.peers.renew_all().await;
    }

    /// Returns the states of the other members of `config`. This needs no leader.
    pub(crate) async fn peer_states(&self, config: &Membership, parts: u32, limit: Duration) -> Vec<MemberState> {
        let (began, mut asked) = (clock::now(), Vec::new());
        for (&id, info) in config.members.iter().filter(|(id, _)| **id != self.handle.identity().member_id) {
            let name = if info.name.is_empty() { format!("{:x}", id.0) } else { info.name.clone() };
            let missing = move |error| MemberState { id: id.0, name, error, ..MemberState::default() };
            asked.push(async move { self.ask_state(id, parts, limit).await.unwrap_or_else(missing) });
        }
        let mut states: Vec<(Time, MemberState)> = join_all(asked).await.into_iter().map(|one| (began, one)).collect();
        // Only newer reports can show whether the others have heard from a silent member since it was asked.
        if Duration::from_micros(clock::now().since(began)) >= limit {
            let mut asked = Vec::new();
            for (at, state) in states.iter_mut().filter(|(_, state)| state.error.is_empty()) {
                asked.push(tokio::time::timeout(WITNESSES_WITHIN, self.refresh_contacts(at, state)));
            }
            join_all(asked).await;
        }
        let aged = |(at, mut state): (Time, MemberState)| {
            let age_ms = clock::now().since(at) / 1_000;
            state.peers.iter_mut().filter_map(|peer| peer.silent_ms.as_mut()).for_each(|ms| *ms += age_ms);
            state
        };
        states.into_iter().map(aged).collect()
    }

    async fn refresh_contacts(&self, at: &mut Time, state: &mut MemberState) {
        let began = clock::now();
        if let Ok(newer) = self.ask::<MemberState>(MemberId(state.id), PeerLoadRequest::State { parts: 0 }).await {
            (*at, state.peers) = (began, newer.peers);
        }
    }

    fn last_error(&self, member: MemberId) -> String {
        self.local.traffic.of(member).contact().error().map_or(NO_RESPONSE, |(_, why)| why).to_owned()
    }

    async fn ask_state(&self, member: MemberId, parts: u32, limit: Duration) -> Result<MemberState, String> {
        let (traffic, began) = (self.local.traffic.of(member), clock::now());
        // Only the handshake of a control connection checks this member's data directory in full.
        if !traffic.contact().is_connected() {
            let why = self.last_error(member);
            traffic.contact().note(began, ConnectionPurpose::Load, None);
            return Err(why);
        }
        let answer =
            tokio::time::timeout(limit, self.ask::<MemberState>(member, PeerLoadRequest::State { parts })).await;
        let (now, now_ms) = (clock::now(), unix_ms());
        let mut contact = traffic.contact();
        match answer.unwrap_or(Err(NO_RESPONSE)) {
            Ok(state) => {
                contact.note(now, ConnectionPurpose::Load, None);
                contact.note_heard(now);
                let sent_ms = now_ms.saturating_sub(now.since(began).div_ceil(1_000));
                contact.clock_offset_ms = Some(clock_offset_ms(sent_ms, state.time_ms, now_ms));
                Ok(state)
            }
            Err(why) => {
                // A failed connection has recorded a more specific error.
                let error = contact.error().cloned().unwrap_or_else(|| (Failure::NoResponse, why.to_owned()));
                contact.note(began, ConnectionPurpose::Load, Some(error.clone()));
                Err(error.1)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_response_is_not_a_difference_between_clocks() {
        assert_eq!(
            [1_000, 2_900, 9_000, 400].map(|peer_ms| clock_offset_ms(1_000, peer_ms, 3_000)),
            [0, 0, 6_000, -600]
        );
    }
}
