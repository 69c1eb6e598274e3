//! Asks other members for their load summaries, their state and the times of their calls to participants.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use quorate_raft::types::MemberId;

use super::Local;
use super::frame::{ConnectionPurpose, Frame};
use super::requests::{self, Inquiry, MemberLinks};
use crate::system::clock;
use crate::tls::Stream;

#[derive(Clone, Copy, Debug)]
pub(crate) enum PeerLoadRequest {
    Summary { window_seconds: u32 },
    State { parts: u32 },
    ParticipantCalls { transaction: u64 },
}

#[derive(Debug)]
struct AboutLoad;

impl Inquiry for AboutLoad {
    type Request = PeerLoadRequest;
    type Answer = Bytes;
    const PURPOSE: ConnectionPurpose = ConnectionPurpose::Load;
    const NEEDS_IDENTITY: bool = false;
    const AT_ONCE: usize = 4;
    const REDIAL_PAUSE: Duration = Duration::ZERO;
    const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

    fn request_frame(number: u64, request: PeerLoadRequest) -> Frame {
        match request {
            PeerLoadRequest::Summary { window_seconds } => Frame::LoadRequest { number, window_seconds },
            PeerLoadRequest::State { parts } => Frame::StateRequest { number, parts },
            PeerLoadRequest::ParticipantCalls { transaction } => Frame::ParticipantCallsRequest { number, transaction },
        }
    }
    fn answer_frame(number: u64, summary: Bytes) -> Frame {
        Frame::LoadResponse { number, summary }
    }
    fn request(frame: Frame) -> Option<(u64, PeerLoadRequest)> {
        match frame {
            Frame::LoadRequest { number, window_seconds } => {
                Some((number, PeerLoadRequest::Summary { window_seconds }))
            }
            Frame::StateRequest { number, parts } => Some((number, PeerLoadRequest::State { parts })),
            Frame::ParticipantCallsRequest { number, transaction } => {
                Some((number, PeerLoadRequest::ParticipantCalls { transaction }))
            }
            _ => None,
        }
    }
    fn answer(frame: Frame) -> Option<(u64, Bytes)> {
        if let Frame::LoadResponse { number, summary } = frame { Some((number, summary)) } else { None }
    }
}

#[derive(Debug)]
pub(crate) struct LoadLinks(MemberLinks<AboutLoad>);

impl LoadLinks {
    pub(crate) fn new(local: Arc<Local>) -> LoadLinks {
        LoadLinks(MemberLinks::new(local))
    }

    /// Returns the member's encoded answer, or `None` if it did not arrive in time.
    pub(crate) async fn ask(&self, member: MemberId, request: PeerLoadRequest) -> Option<Bytes> {
        self.0.to(member).ask(request).await
    }

    pub(crate) async fn renew_all(&self) {
        self.0.renew_all(PeerLoadRequest::Summary { window_seconds: 1 }).await;
    }
}

pub(super) async fn answer(stream: Stream, local: &Local, caller: MemberId) -> Result<()> {
    let answer = |request| async move {
        local.traffic.of(caller).contact().note_heard(clock::now());
        Ok(match request {
            PeerLoadRequest::Summary { window_seconds } => local.handlers.load.get()?(window_seconds).await,
            PeerLoadRequest::State { parts } => local.handlers.state.get()?(parts).await,
            PeerLoadRequest::ParticipantCalls { transaction } => {
                local.handlers.participant_calls.get()?(transaction).await
            }
        })
    };
    requests::answer::<AboutLoad, _>(stream, answer).await
}
