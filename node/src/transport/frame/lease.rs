//! Lease requests that a member forwards to the leader.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_member::LeaseTime;

use super::PeerFrameError;
use super::fields::{i64_of, u8_of};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseRequest {
    /// Renews the lease and returns its TTL.
    KeepAlive(i64),
    TimeToLive(i64),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseAnswer {
    /// This member is not the leader.
    NotLeading,
    /// The lease does not exist or is about to expire.
    NotFound,
    Lives(LeaseTime),
}

pub(super) fn put_request(request: &LeaseRequest, out: &mut BytesMut) {
    let (kind, id) = match request {
        LeaseRequest::KeepAlive(id) => (0, id),
        LeaseRequest::TimeToLive(id) => (1, id),
    };
    out.put_u8(kind);
    out.put_i64_le(*id);
}

pub(super) fn request(body: &mut Bytes) -> Result<LeaseRequest, PeerFrameError> {
    match u8_of(body)? {
        0 => Ok(LeaseRequest::KeepAlive(i64_of(body)?)),
        1 => Ok(LeaseRequest::TimeToLive(i64_of(body)?)),
        other => Err(PeerFrameError::Kind(other)),
    }
}

pub(super) fn put_answer(answer: &LeaseAnswer, out: &mut BytesMut) {
    match answer {
        LeaseAnswer::NotLeading => out.put_u8(0),
        LeaseAnswer::NotFound => out.put_u8(1),
        LeaseAnswer::Lives(LeaseTime { remaining, granted }) => {
            out.put_u8(2);
            out.put_i64_le(*remaining);
            out.put_i64_le(*granted);
        }
    }
}

pub(super) fn answer(body: &mut Bytes) -> Result<LeaseAnswer, PeerFrameError> {
    match u8_of(body)? {
        0 => Ok(LeaseAnswer::NotLeading),
        1 => Ok(LeaseAnswer::NotFound),
        2 => Ok(LeaseAnswer::Lives(LeaseTime { remaining: i64_of(body)?, granted: i64_of(body)? })),
        other => Err(PeerFrameError::Kind(other)),
    }
}
