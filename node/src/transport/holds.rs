//! Sends to the other members the requests with which reads delay transaction votes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use quorate_raft::types::MemberId;
use quorate_state::request::holds::HoldUpdate;

use super::Local;
use super::frame::{ConnectionPurpose, Frame};
use super::requests::{self, Inquiry, MemberLinks};
use crate::tls::Stream;

#[derive(Debug)]
struct AboutHolds;

impl Inquiry for AboutHolds {
    type Request = HoldUpdate;
    type Answer = ();
    const PURPOSE: ConnectionPurpose = ConnectionPurpose::VoteHolds;
    const NEEDS_IDENTITY: bool = false;
    const AT_ONCE: usize = 1_024;
    const REDIAL_PAUSE: Duration = Duration::from_millis(100);
    const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

    fn request_frame(number: u64, update: HoldUpdate) -> Frame {
        Frame::HoldSent { number, update }
    }
    fn answer_frame(number: u64, (): ()) -> Frame {
        Frame::HoldReceived { number }
    }
    fn request(frame: Frame) -> Option<(u64, HoldUpdate)> {
        if let Frame::HoldSent { number, update } = frame { Some((number, update)) } else { None }
    }
    fn answer(frame: Frame) -> Option<(u64, ())> {
        if let Frame::HoldReceived { number } = frame { Some((number, ())) } else { None }
    }
}

#[derive(Debug)]
pub(crate) struct HoldLinks(MemberLinks<AboutHolds>);

impl HoldLinks {
    pub(crate) fn new(local: Arc<Local>) -> HoldLinks {
        HoldLinks(MemberLinks::new(local))
    }

    /// Asks a member to start, renew or stop delaying transaction votes for a read. Updates may be lost, but are never
    /// reordered.
    pub(crate) fn send(&self, to: MemberId, update: HoldUpdate) {
        self.0.to(to).send(update);
    }
}

pub(super) async fn answer(stream: Stream, local: &Local) -> Result<()> {
    let handler = local.handlers.holds.get()?;
    requests::answer::<AboutHolds, _>(stream, |update| futures::FutureExt::map(handler(update), Ok)).await
}
