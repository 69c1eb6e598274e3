//! Messages between the leader's consistency check and the other members.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_raft::types::Index;
use quorate_state::CheckMark;

use super::PeerFrameError;
use super::fields::{u8_of, u64_of};

/// An operation that the consistency check asks a member to perform. The member performs it in the same way as a client
/// request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckRequest {
    Write {
        round: u64,
    },
    /// Reads the probe value linearizably. Also returns the state hash that the member had after it applied the probe
    /// write at log index `index`.
    Read {
        index: Index,
    },
    /// Reads the probe value from a state that has applied the log at least up to `index`.
    ReadAfter {
        index: Index,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckAnswer {
    /// The member cannot answer now.
    Unavailable,
    Written {
        mark: CheckMark,
    },
    Seen {
        mark: Option<CheckMark>,
        state_hash: Option<u64>,
    },
}

pub(super) fn put_request(request: &CheckRequest, out: &mut BytesMut) {
    let (kind, number) = match request {
        CheckRequest::Write { round } => (0, round),
        CheckRequest::Read { index } => (1, index),
        CheckRequest::ReadAfter { index } => (2, index),
    };
    out.put_u8(kind);
    out.put_u64_le(*number);
}

pub(super) fn request(body: &mut Bytes) -> Result<CheckRequest, PeerFrameError> {
    match (u8_of(body)?, u64_of(body)?) {
        (0, round) => Ok(CheckRequest::Write { round }),
        (1, index) => Ok(CheckRequest::Read { index }),
        (2, index) => Ok(CheckRequest::ReadAfter { index }),
        (other, _) => Err(PeerFrameError::Kind(other)),
    }
}

pub(super) fn put_answer(answer: &CheckAnswer, out: &mut BytesMut) {
    match answer {
        CheckAnswer::Unavailable => out.put_u8(0),
        CheckAnswer::Written { mark } => {
            out.put_u8(1);
            put_mark(*mark, out);
        }
        CheckAnswer::Seen { mark, state_hash } => {
            out.put_u8(2);
            out.put_u8(u8::from(mark.is_some()) | u8::from(state_hash.is_some()) << 1);
            put_mark(mark.unwrap_or(CheckMark { index: 0, round: 0 }), out);
            out.put_u64_le(state_hash.unwrap_or_default());
        }
    }
}

pub(super) fn answer(body: &mut Bytes) -> Result<CheckAnswer, PeerFrameError> {
    match u8_of(body)? {
        0 => Ok(CheckAnswer::Unavailable),
        1 => Ok(CheckAnswer::Written { mark: mark(body)? }),
        2 => {
            let known = u8_of(body)?;
            let (mark, hash) = (mark(body)?, u64_of(body)?);
            let (has_mark, has_hash) = (known & 1 != 0, known & 2 != 0);
            Ok(CheckAnswer::Seen { mark: has_mark.then_some(mark), state_hash: has_hash.then_some(hash) })
        }
        other => Err(PeerFrameError::Kind(other)),
    }
}

fn put_mark(mark: CheckMark, out: &mut BytesMut) {
    out.put_u64_le(mark.index);
    out.put_u64_le(mark.round);
}

fn mark(body: &mut Bytes) -> Result<CheckMark, PeerFrameError> {
    Ok(CheckMark { index: u64_of(body)?, round: u64_of(body)? })
}
