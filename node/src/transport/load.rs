//! Asks other members for their load summaries. Members before release 0.4 do not support this kind of connection.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use quorate_raft::types::MemberId;

use super::Local;
use super::frame::{ConnectionPurpose, Frame};
use super::questions::{self, Inquiry, MemberLinks};
use crate::tls::Stream;

#[derive(Debug)]
struct AboutLoad;

impl Inquiry for AboutLoad {
    type Question = u32;
    type Answer = Bytes;
    const PURPOSE: ConnectionPurpose = ConnectionPurpose::Load;
    const NEEDS_IDENTITY: bool = false;
    const AT_ONCE: usize = 4;
    const REDIAL_PAUSE: Duration = Duration::ZERO;
    const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

    fn asked(number: u64, window_seconds: u32) -> Frame {
        Frame::LoadRequest { number, window_seconds }
    }
    fn answered(number: u64, summary: Bytes) -> Frame {
        Frame::LoadResponse { number, summary }
    }
    fn question(frame: Frame) -> Option<(u64, u32)> {
        if let Frame::LoadRequest { number, window_seconds } = frame { Some((number, window_seconds)) } else { None }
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

    /// Returns the member's encoded summary, or `None` if it did not arrive in time.
    pub(crate) async fn ask(&self, member: MemberId, window_seconds: u32) -> Option<Bytes> {
        self.0.to(member).ask(window_seconds).await
    }
}

pub(super) async fn answer(stream: Stream, local: &Local) -> Result<()> {
    let handler = local.handlers.load.get()?;
    questions::answer::<AboutLoad, _>(stream, |window_seconds| futures::FutureExt::map(handler(window_seconds), Ok))
        .await
}
