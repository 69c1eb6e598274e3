//! Register requests between members.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_raft::types::MemberId;
use quorate_register::{EpochRequest, Reply};

use super::Local;
use super::frame::{ConnectionPurpose, Frame};
use super::requests::{self, Inquiry, MemberLinks};
use crate::tls::Stream;

#[derive(Debug)]
struct AboutRegisters;

impl Inquiry for AboutRegisters {
    type Request = EpochRequest;
    type Answer = Reply;
    const PURPOSE: ConnectionPurpose = ConnectionPurpose::Registers;
    const NEEDS_IDENTITY: bool = true;
    /// The maximum number of requests in flight. Each may carry a value of the maximum size.
    const AT_ONCE: usize = 64;
    const REDIAL_PAUSE: Duration = Duration::from_millis(100);
    const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

    fn request_frame(number: u64, asked: EpochRequest) -> Frame {
        Frame::RegisterRequest { number, asked }
    }
    fn answer_frame(number: u64, reply: Reply) -> Frame {
        Frame::RegisterReply { number, reply }
    }
    fn request(frame: Frame) -> Option<(u64, EpochRequest)> {
        if let Frame::RegisterRequest { number, asked } = frame { Some((number, asked)) } else { None }
    }
    fn answer(frame: Frame) -> Option<(u64, Reply)> {
        if let Frame::RegisterReply { number, reply } = frame { Some((number, reply)) } else { None }
    }
}

#[derive(Debug)]
pub(crate) struct RegisterLinks(MemberLinks<AboutRegisters>);

impl RegisterLinks {
    pub(crate) fn new(local: Arc<Local>) -> RegisterLinks {
        RegisterLinks(MemberLinks::new(local))
    }

    pub(crate) async fn ask(&self, to: MemberId, asked: EpochRequest) -> Option<Reply> {
        self.0.to(to).ask(asked).await
    }
}

/// Serves register requests until the peer closes the connection. If this member has lost its registers, it closes the
/// connection instead of responding.
pub(super) async fn answer(mut stream: Stream, local: &Local, from: MemberId) -> Result<()> {
    let handler = local.handlers.registers.get()?;
    requests::introduce(local, ConnectionPurpose::Registers, from, &mut stream).await?;
    let reply = |asked| async move { handler(asked).await.context("this member does not serve registers") };
    requests::answer::<AboutRegisters, _>(stream, reply).await
}
