//! Fuzz targets for this crate's decoders, used by `e2e/fuzz`. No input from a peer or a disk may crash a member.

mod backup;
mod clients;
#[cfg(test)]
mod tests;

use bytes::{Bytes, BytesMut};
use quorate_datadir::checkpoints::RunReader;
use quorate_member::{SessionToken, fence_text, parse_fences, parse_request_id};

use crate::config::{consistency, settings, synchronous};
use crate::transport::{self, Frame};
pub use backup::{backup_file, backup_file_seeds};
pub use clients::{hpack_rewriter, hpack_rewriter_seeds, json_gateway, json_gateway_seeds};

/// Decodes a frame body. An accepted frame must survive a round trip.
pub fn frame(data: &[u8]) {
    let Ok(frame) = Frame::decode(Bytes::copy_from_slice(data)) else { return };
    let encoded = encode(&frame);
    let again = Frame::decode(encoded.slice(transport::frame::FRAME_HEADER_BYTES..));
    assert_eq!(again.expect("an encoded frame can be decoded"), frame);
}

/// Reads frames from a byte stream until the first error.
pub fn frame_stream(mut data: &[u8]) {
    futures_executor::block_on(async { while transport::read_frame(&mut data).await.is_ok() {} });
}

/// Parses the file in which a member records its peers' identities.
pub fn peers_file(data: &[u8]) {
    if let Ok(text) = std::str::from_utf8(data) {
        transport::reread_identities(text);
    }
}

/// Parses session tokens, fences and request IDs from headers. Accepted tokens and fences must survive a round trip.
pub fn carried(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(token) = text.parse::<SessionToken>() {
        assert_eq!(token.to_string().parse(), Ok(token));
    }
    for fence in parse_fences(text, 1).unwrap_or_default() {
        assert_eq!(parse_fences(&fence_text(&fence, 1), 1), Ok(vec![fence]));
    }
    let _ = parse_request_id(text);
}

/// Parses a replication policy. An accepted policy must survive a round trip.
pub fn policy(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(policy) = synchronous::policy(text) {
        assert_eq!(synchronous::policy(&policy.to_string()), Ok(policy));
    }
}

/// Parses a read consistency level and the timeout options of a write.
pub fn level(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let _ = (consistency::parse(text), synchronous::timeout(text), synchronous::on_timeout(text));
}

/// Validates a `NAME=VALUE` setting. An error message must be nonempty and of bounded length.
pub fn setting(data: &[u8]) {
    let Some((name, value)) = std::str::from_utf8(data).ok().and_then(|text| text.split_once('=')) else { return };
    if let Err(why) = settings::check(name, value) {
        // Escaping can make control characters up to eight times longer.
        assert!(!why.is_empty() && why.len() < 4_096 + 16 * data.len(), "{why}");
    }
}

/// Writes `data` to `path`, replacing the file, and reads it back as checkpoint chunks.
pub fn run_file(path: &std::path::Path, data: &[u8]) {
    std::fs::write(path, data).expect("a temporary file can be written");
    let mut chunks = RunReader::open(&quorate_log::DiskPath::real(path)).expect("the file was just written");
    let mut at = 0;
    while let Ok(Some(chunk)) = chunks.next_chunk() {
        if quorate_state::snapshot::check(&chunk).is_ok() {
            let _ = quorate_state::snapshot::decode(&chunk, at);
        }
        at += 1;
    }
}

/// Returns a seed corpus with one frame of each type.
pub fn frame_seeds() -> Vec<Vec<u8>> {
    let body = |frame: &Frame| encode(frame)[transport::frame::FRAME_HEADER_BYTES..].to_vec();
    transport::frame::samples().iter().map(body).collect()
}

fn encode(frame: &Frame) -> Bytes {
    let mut out = BytesMut::new();
    frame.encode(&mut out);
    out.freeze()
}
