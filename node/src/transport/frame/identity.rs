//! Messages with which a member verifies the identity of a caller's data directory. They are exchanged between the
//! hello and the welcome frame.
//!
//! These messages are used only on control and bulk connections, and only if the caller's hello announces version 0.4
//! or later.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_log::Boot;
use quorate_raft::types::MemberId;

use super::PeerFrameError;
use super::fields::{u8_of, u64_of};
use crate::transport::identities::KnownStart;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IdentityMessage {
    /// The latest process start of each other member, as recorded by the sender.
    KnownStarts(Vec<KnownStart>),
    /// Asks the caller for the nonce that its data directory recorded for the process start with this generation
    /// number.
    NonceRequest { generation: u64 },
    /// The requested nonce, or `None` if the caller has no record of that process start.
    NonceResponse { nonce: Option<u64> },
    /// The dataset ID of a caller that another cluster has refused.
    Dataset { id: u64 },
}

pub(super) fn put_message(message: &IdentityMessage, out: &mut BytesMut) {
    match message {
        IdentityMessage::KnownStarts(starts) => {
            out.put_u8(0);
            for KnownStart { member, boot, is_halted } in starts {
                [member.0, boot.generation, boot.nonce].into_iter().for_each(|word| out.put_u64_le(word));
                out.put_u8(u8::from(*is_halted));
            }
        }
        IdentityMessage::NonceRequest { generation } => {
            out.put_u8(1);
            out.put_u64_le(*generation);
        }
        IdentityMessage::NonceResponse { nonce } => {
            out.put_u8(2);
            nonce.iter().for_each(|nonce| out.put_u64_le(*nonce));
        }
        IdentityMessage::Dataset { id } => {
            out.put_u8(3);
            out.put_u64_le(*id);
        }
    }
}

pub(super) fn message(body: &mut Bytes) -> Result<IdentityMessage, PeerFrameError> {
    Ok(match u8_of(body)? {
        0 => {
            let mut starts = Vec::new();
            while body.has_remaining() {
                let member = MemberId(u64_of(body)?);
                let boot = Boot { generation: u64_of(body)?, nonce: u64_of(body)? };
                starts.push(KnownStart { member, boot, is_halted: u8_of(body)? != 0 });
            }
            IdentityMessage::KnownStarts(starts)
        }
        1 => IdentityMessage::NonceRequest { generation: u64_of(body)? },
        2 => IdentityMessage::NonceResponse { nonce: body.has_remaining().then(|| u64_of(body)).transpose()? },
        3 => IdentityMessage::Dataset { id: u64_of(body)? },
        other => return Err(PeerFrameError::Kind(other)),
    })
}
