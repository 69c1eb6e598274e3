//! Forwards lease requests to the leader.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use quorate_raft::types::MemberId;

use super::Local;
use super::frame::{ConnectionPurpose, Frame, LeaseAnswer, LeaseRequest};
use super::requests::{self, Inquiry, RequestLink};
use crate::tls::Stream;

#[derive(Debug)]
struct AboutLeases;

impl Inquiry for AboutLeases {
    type Request = LeaseRequest;
    type Answer = LeaseAnswer;
    const PURPOSE: ConnectionPurpose = ConnectionPurpose::Leases;
    const NEEDS_IDENTITY: bool = false;
    const AT_ONCE: usize = 1_024;
    const REDIAL_PAUSE: Duration = Duration::ZERO;
    const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

    fn request_frame(number: u64, request: LeaseRequest) -> Frame {
        Frame::LeaseRequest { number, request }
    }
    fn answer_frame(number: u64, answer: LeaseAnswer) -> Frame {
        Frame::LeaseAnswer { number, answer }
    }
    fn request(frame: Frame) -> Option<(u64, LeaseRequest)> {
        if let Frame::LeaseRequest { number, request } = frame { Some((number, request)) } else { None }
    }
    fn answer(frame: Frame) -> Option<(u64, LeaseAnswer)> {
        if let Frame::LeaseAnswer { number, answer } = frame { Some((number, answer)) } else { None }
    }
}

/// The connection to the current leader.
#[derive(Debug)]
pub(crate) struct LeaderLink {
    local: Arc<Local>,
    current: Mutex<Option<(MemberId, RequestLink<AboutLeases>)>>,
}

impl LeaderLink {
    pub(crate) fn new(local: Arc<Local>) -> LeaderLink {
        LeaderLink { local, current: Mutex::default() }
    }

    pub(crate) async fn ask(&self, leader: MemberId, request: LeaseRequest) -> Option<LeaseAnswer> {
        let link = self.link_to(leader);
        link.ask(request).await
    }

    /// Reconnects if the leader has changed or the connection has closed.
    fn link_to(&self, leader: MemberId) -> RequestLink<AboutLeases> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((to, link)) = &*current
            && *to == leader
            && !link.is_over()
        {
            return link.clone();
        }
        let link = RequestLink::begin(self.local.clone(), leader);
        *current = Some((leader, link.clone()));
        link
    }
}

/// Serves lease requests until the peer closes the connection.
pub(super) async fn answer(stream: Stream, local: &Local) -> Result<()> {
    let handler = local.handlers.leases.get()?;
    requests::answer::<AboutLeases, _>(stream, |request| async move { Ok(handler(request).await) }).await
}
