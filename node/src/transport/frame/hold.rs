//! The encoding of a [`HoldUpdate`]. The encoded update takes up the rest of its frame.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_state::KeyRange;
use quorate_state::request::holds::HoldUpdate;

use super::PeerFrameError;
use super::fields::u64_of;

pub(super) fn put_update(update: &HoldUpdate, out: &mut BytesMut) {
    out.put_u64_le(update.read);
    for key in update.ranges.iter().flat_map(|range| [&range.key, &range.range_end]) {
        out.put_u64_le(key.len() as u64);
        out.put_slice(key);
    }
}

pub(super) fn update(body: &mut Bytes) -> Result<HoldUpdate, PeerFrameError> {
    let (read, mut ranges) = (u64_of(body)?, Vec::new());
    while body.has_remaining() {
        ranges.push(KeyRange { key: key(body)?, range_end: key(body)? });
    }
    Ok(HoldUpdate { read, ranges })
}

fn key(body: &mut Bytes) -> Result<Bytes, PeerFrameError> {
    let length = usize::try_from(u64_of(body)?).ok().filter(|length| *length <= body.len());
    Ok(body.split_to(length.ok_or(PeerFrameError::Short)?))
}
