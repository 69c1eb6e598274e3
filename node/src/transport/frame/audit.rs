//! Messages between the leader's auditor and the other members.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_raft::types::Index;
use quorate_state::AuditMark;

use super::PeerFrameError;
use super::fields::{u8_of, u64_of};

/// An operation that the auditor asks a member to perform. The member performs it in the same way as a client request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AuditQuestion {
    Write {
        round: u64,
    },
    /// Reads the auditor's probe value linearizably. Also returns the state hash that the member had after it applied the probe write
    /// at log index `index`.
    Read {
        index: Index,
    },
    /// Reads the auditor's probe value from a state that has applied the log at least up to `index`.
    ReadAfter {
        index: Index,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AuditAnswer {
    /// The member cannot answer now.
    Unavailable,
    Written {
        mark: AuditMark,
    },
    Seen {
        mark: Option<AuditMark>,
        state_hash: Option<u64>,
    },
}

pub(super) fn put_question(question: &AuditQuestion, out: &mut BytesMut) {
    let (kind, number) = match question {
        AuditQuestion::Write { round } => (0, round),
        AuditQuestion::Read { index } => (1, index),
        AuditQuestion::ReadAfter { index } => (2, index),
    };
    out.put_u8(kind);
    out.put_u64_le(*number);
}

pub(super) fn question(body: &mut Bytes) -> Result<AuditQuestion, PeerFrameError> {
    match (u8_of(body)?, u64_of(body)?) {
        (0, round) => Ok(AuditQuestion::Write { round }),
        (1, index) => Ok(AuditQuestion::Read { index }),
        (2, index) => Ok(AuditQuestion::ReadAfter { index }),
        (other, _) => Err(PeerFrameError::Kind(other)),
    }
}

pub(super) fn put_answer(answer: &AuditAnswer, out: &mut BytesMut) {
    match answer {
        AuditAnswer::Unavailable => out.put_u8(0),
        AuditAnswer::Written { mark } => {
            out.put_u8(1);
            put_mark(*mark, out);
        }
        AuditAnswer::Seen { mark, state_hash } => {
            out.put_u8(2);
            out.put_u8(u8::from(mark.is_some()) | u8::from(state_hash.is_some()) << 1);
            put_mark(mark.unwrap_or(AuditMark { index: 0, round: 0 }), out);
            out.put_u64_le(state_hash.unwrap_or_default());
        }
    }
}

pub(super) fn answer(body: &mut Bytes) -> Result<AuditAnswer, PeerFrameError> {
    match u8_of(body)? {
        0 => Ok(AuditAnswer::Unavailable),
        1 => Ok(AuditAnswer::Written { mark: mark(body)? }),
        2 => {
            let known = u8_of(body)?;
            let (mark, hash) = (mark(body)?, u64_of(body)?);
            let (has_mark, has_hash) = (known & 1 != 0, known & 2 != 0);
            Ok(AuditAnswer::Seen { mark: has_mark.then_some(mark), state_hash: has_hash.then_some(hash) })
        }
        other => Err(PeerFrameError::Kind(other)),
    }
}

fn put_mark(mark: AuditMark, out: &mut BytesMut) {
    out.put_u64_le(mark.index);
    out.put_u64_le(mark.round);
}

fn mark(body: &mut Bytes) -> Result<AuditMark, PeerFrameError> {
    Ok(AuditMark { index: u64_of(body)?, round: u64_of(body)? })
}
