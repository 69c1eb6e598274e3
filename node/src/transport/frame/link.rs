//! Messages about a control or bulk connection itself.

use bytes::{BufMut, Bytes, BytesMut};

use super::PeerFrameError;
use super::fields::{u8_of, u64_of};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkMessage {
    /// How many bytes the receiver has read since the handshake. Before the welcome frame, it promises such reports.
    Received { bytes: u64 },
    /// Data without a meaning, which the receiver counts like any other.
    Ping { padding: usize },
    /// Says before the welcome frame that the caller was removed from the cluster.
    CallerRemoved,
}

pub(super) fn put_message(message: LinkMessage, out: &mut BytesMut) {
    match message {
        LinkMessage::Received { bytes } => {
            out.put_u8(0);
            out.put_u64_le(bytes);
        }
        LinkMessage::Ping { padding } => {
            out.put_u8(1);
            out.put_bytes(0, padding);
        }
        LinkMessage::CallerRemoved => out.put_u8(2),
    }
}

pub(super) fn message(body: &mut Bytes) -> Result<LinkMessage, PeerFrameError> {
    Ok(match u8_of(body)? {
        0 => LinkMessage::Received { bytes: u64_of(body)? },
        1 => LinkMessage::Ping { padding: std::mem::take(body).len() },
        2 => LinkMessage::CallerRemoved,
        other => return Err(PeerFrameError::Kind(other)),
    })
}
