//! The framing of peer messages: a little-endian length and checksum, followed by the body.
//!
//! The transport and the simulator share this code. [`crate::codec`] and the transport define the bodies.

use bytes::{BufMut, BytesMut};

/// The size of the length and the checksum.
pub const HEADER_BYTES: usize = 8;

/// An invalid frame. Its connection is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    #[error("a frame of {bytes} bytes is above the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
    #[error("a frame's checksum does not match its bytes")]
    Checksum,
}

/// Reserves the header and returns its offset. Write the body next, and then pass the offset to [`seal`].
pub fn begin(out: &mut BytesMut) -> usize {
    let start = out.len();
    out.put_u64_le(0);
    start
}

/// Writes the header of the frame that starts at offset `start` and extends to the end of `out`.
///
/// # Panics
/// Panics if the body is 4 GiB or larger. The senders' size limits are far below that.
pub fn seal(out: &mut BytesMut, start: usize) {
    let body = start + HEADER_BYTES;
    let len = u32::try_from(out.len() - body).expect("a frame is below 4 GiB");
    let crc = crc32c::crc32c(&out[body..]);
    out[start..start + 4].copy_from_slice(&len.to_le_bytes());
    out[start + 4..body].copy_from_slice(&crc.to_le_bytes());
}

/// Reads the length of the body from the header, so that it can be checked before allocating.
///
/// # Errors
/// Returns `TooLarge` if the length exceeds `limit`.
pub fn body_bytes(header: [u8; HEADER_BYTES], limit: usize) -> Result<usize, FrameError> {
    let [a, b, c, d, ..] = header;
    let bytes = usize::try_from(u32::from_le_bytes([a, b, c, d])).unwrap_or(usize::MAX);
    if bytes > limit { Err(FrameError::TooLarge { bytes, limit }) } else { Ok(bytes) }
}

/// # Errors
/// Returns `Checksum` if the body does not match the checksum in the header.
pub fn check(header: [u8; HEADER_BYTES], body: &[u8]) -> Result<(), FrameError> {
    let [.., a, b, c, d] = header;
    if crc32c::crc32c(body) == u32::from_le_bytes([a, b, c, d]) { Ok(()) } else { Err(FrameError::Checksum) }
}
