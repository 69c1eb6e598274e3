//! The header of every command entry, which identifies the request that proposed it.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_raft::types::{MemberId, Token};
use quorate_state::Command;

/// The header consists of the member ID and the request token, both little-endian.
const HEADER_BYTES: usize = 16;

/// A command, together with the member that proposed it and that member's token for the request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Proposal {
    pub origin: MemberId,
    pub token: Token,
    pub command: Command,
}

/// Encodes a command and its origin as the payload of a log entry.
pub fn encode_proposal(origin: MemberId, token: Token, command: &Command) -> Bytes {
    let mut payload = BytesMut::with_capacity(64);
    payload.put_u64_le(origin.0);
    payload.put_u64_le(token.0);
    command.encode(&mut payload);
    // The buffer can have twice the size of its contents, and the log counts only the contents.
    Vec::from(payload).into_boxed_slice().into()
}

/// Decodes the payload of a log entry. Returns `None` if the payload is malformed. A correct member never produces such
/// a payload.
pub fn decode_proposal(mut payload: Bytes) -> Option<Proposal> {
    if payload.len() < HEADER_BYTES {
        return None;
    }
    let (origin, token) = (MemberId(payload.get_u64_le()), Token(payload.get_u64_le()));
    Some(Proposal { origin, token, command: Command::decode(payload).ok()? })
}

/// Whether the payload holds a replica command.
pub(crate) fn is_replica_proposal(payload: &[u8]) -> bool {
    payload.get(HEADER_BYTES..).is_some_and(Command::is_encoded_replica_command)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs on disk contain this encoding, so it must not change.
    #[test]
    fn the_proposal_header_encodes_the_member_id_and_token() {
        let command = Command::Compact { revision: 3 };
        let payload = encode_proposal(MemberId(0x0102), Token(0x0304), &command);
        assert_eq!(payload[..HEADER_BYTES], [2, 1, 0, 0, 0, 0, 0, 0, 4, 3, 0, 0, 0, 0, 0, 0]);
        let proposal = Proposal { origin: MemberId(0x0102), token: Token(0x0304), command };
        assert_eq!(decode_proposal(payload.clone()), Some(proposal));
        assert_eq!(decode_proposal(payload.slice(..HEADER_BYTES - 1)), None);
        assert_eq!(decode_proposal(payload.slice(..HEADER_BYTES)), None, "a header without a command is invalid");
    }
}
