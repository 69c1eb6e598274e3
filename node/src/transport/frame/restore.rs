//! The messages of [`quorate_member::restore_agreement`].

use bytes::{BufMut, Bytes, BytesMut};
use quorate_member::restore_agreement::{RestoreBallot, RestoreIdentity, RestoreReply, RestoreRequest, RestoreSubject};
use quorate_raft::types::MemberId;
use quorate_state::RestoreStamp;

use super::PeerFrameError;
use super::fields::{u8_of, u64_of};

fn put(kind: u8, ballot: Option<RestoreBallot>, identity: Option<RestoreIdentity>, out: &mut BytesMut) {
    out.put_u8(kind);
    let ballot = ballot.into_iter().flat_map(|ballot| [ballot.round, ballot.proposer.0]);
    let identity = identity.into_iter().flat_map(|id| [id.cluster_id, id.stamp.unix_us, id.stamp.nonce]);
    ballot.chain(identity).for_each(|word| out.put_u64_le(word));
}

fn ballot(body: &mut Bytes) -> Result<RestoreBallot, PeerFrameError> {
    Ok(RestoreBallot { round: u64_of(body)?, proposer: MemberId(u64_of(body)?) })
}

fn identity(body: &mut Bytes) -> Result<RestoreIdentity, PeerFrameError> {
    Ok(RestoreIdentity {
        cluster_id: u64_of(body)?,
        stamp: RestoreStamp { unix_us: u64_of(body)?, nonce: u64_of(body)? },
    })
}

pub(super) fn put_request(subject: RestoreSubject, request: RestoreRequest, out: &mut BytesMut) {
    out.put_u64_le(subject.snapshot);
    out.put_u64_le(subject.setup);
    match request {
        RestoreRequest::Prepare(ballot) => put(0, Some(ballot), None, out),
        RestoreRequest::Accept(ballot, identity) => put(1, Some(ballot), Some(identity), out),
        RestoreRequest::Join { is_alone } => out.put_u8(2 + u8::from(is_alone)),
    }
}

pub(super) fn subject(body: &mut Bytes) -> Result<RestoreSubject, PeerFrameError> {
    Ok(RestoreSubject { snapshot: u64_of(body)?, setup: u64_of(body)? })
}

pub(super) fn request(body: &mut Bytes) -> Result<RestoreRequest, PeerFrameError> {
    Ok(match u8_of(body)? {
        0 => RestoreRequest::Prepare(ballot(body)?),
        1 => RestoreRequest::Accept(ballot(body)?, identity(body)?),
        kind @ (2 | 3) => RestoreRequest::Join { is_alone: kind == 3 },
        other => return Err(PeerFrameError::Kind(other)),
    })
}

pub(super) fn put_reply(reply: RestoreReply, out: &mut BytesMut) {
    match reply {
        RestoreReply::Granted(None) => out.put_u8(0),
        RestoreReply::Granted(Some((ballot, identity))) => put(1, Some(ballot), Some(identity), out),
        RestoreReply::Outbid { round } => {
            out.put_u8(2);
            out.put_u64_le(round);
        }
        RestoreReply::Decided(identity) => put(3, None, Some(identity), out),
        RestoreReply::AlreadyRan(identity) => put(4, None, Some(identity), out),
        RestoreReply::OtherSnapshot => out.put_u8(5),
        RestoreReply::OtherSetup => out.put_u8(6),
        RestoreReply::NotRestored => out.put_u8(7),
        RestoreReply::Added => out.put_u8(8),
        RestoreReply::Busy => out.put_u8(9),
    }
}

pub(super) fn reply(body: &mut Bytes) -> Result<RestoreReply, PeerFrameError> {
    Ok(match u8_of(body)? {
        0 => RestoreReply::Granted(None),
        1 => RestoreReply::Granted(Some((ballot(body)?, identity(body)?))),
        2 => RestoreReply::Outbid { round: u64_of(body)? },
        3 => RestoreReply::Decided(identity(body)?),
        4 => RestoreReply::AlreadyRan(identity(body)?),
        5 => RestoreReply::OtherSnapshot,
        6 => RestoreReply::OtherSetup,
        7 => RestoreReply::NotRestored,
        8 => RestoreReply::Added,
        9 => RestoreReply::Busy,
        other => return Err(PeerFrameError::Kind(other)),
    })
}

#[cfg(any(test, feature = "test-support"))]
pub(super) fn samples() -> impl Iterator<Item = super::Frame> {
    let ballot = RestoreBallot { round: 1, proposer: MemberId(2) };
    let identity = RestoreIdentity { cluster_id: 3, stamp: RestoreStamp { unix_us: 4, nonce: 5 } };
    let requests = [
        RestoreRequest::Prepare(ballot),
        RestoreRequest::Accept(ballot, identity),
        RestoreRequest::Join { is_alone: true },
    ];
    let replies = [
        RestoreReply::Granted(None),
        RestoreReply::Granted(Some((ballot, identity))),
        RestoreReply::Outbid { round: 6 },
        RestoreReply::Decided(identity),
        RestoreReply::AlreadyRan(identity),
        RestoreReply::OtherSnapshot,
        RestoreReply::OtherSetup,
        RestoreReply::NotRestored,
        RestoreReply::Added,
        RestoreReply::Busy,
    ];
    let asked = requests.map(|request| super::Frame::RestoreRequest(RestoreSubject { snapshot: 7, setup: 8 }, request));
    asked.into_iter().chain(replies.map(super::Frame::RestoreAnswer))
}
