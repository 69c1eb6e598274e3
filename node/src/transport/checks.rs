//! Requests that the leader's consistency check sends to other members. They occur only every few seconds, so each
//! request uses a new connection.

use std::sync::Arc;

use anyhow::{Result, bail};
use quorate_raft::types::MemberId;

use super::Local;
use super::dial::{connect, read_frame, read_request, write_frame};
use super::frame::{CheckAnswer, CheckRequest, ConnectionPurpose, Frame, Hello};
use crate::tls::Stream;

pub(crate) async fn ask_check(local: &Arc<Local>, to: MemberId, request: CheckRequest) -> Result<CheckAnswer> {
    let hello = Hello { purpose: ConnectionPurpose::ConsistencyCheck, to, ..local.hello.clone() };
    let mut stream = connect(&local.urls_of(to), &local.peer_tls, &hello).await?;
    write_frame(&mut stream, &Frame::CheckRequest(request)).await?;
    let Frame::CheckAnswer(answer) = read_frame(&mut stream).await? else { bail!("unexpected response frame") };
    Ok(answer)
}

pub(super) async fn answer(stream: &mut Stream, local: &Local) -> Result<()> {
    let handler = local.handlers.checks.get()?;
    let Frame::CheckRequest(request) = read_request(stream).await? else { bail!("unexpected request frame") };
    write_frame(stream, &Frame::CheckAnswer(handler(request).await)).await
}
