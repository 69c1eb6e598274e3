//! Integers and strings in frame bodies. Every read checks the remaining length.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::PeerFrameError;

/// Maximum length of a name, URL or reason in a frame.
const TEXT_BYTES_MAX: usize = 4096;

const TEXTS_MAX: usize = 64;

pub(super) fn u8_of(body: &mut Bytes) -> Result<u8, PeerFrameError> {
    body.try_get_u8().map_err(|_| PeerFrameError::Short)
}

pub(super) fn u16_of(body: &mut Bytes) -> Result<u16, PeerFrameError> {
    body.try_get_u16_le().map_err(|_| PeerFrameError::Short)
}

pub(super) fn u64_of(body: &mut Bytes) -> Result<u64, PeerFrameError> {
    body.try_get_u64_le().map_err(|_| PeerFrameError::Short)
}

pub(super) fn i64_of(body: &mut Bytes) -> Result<i64, PeerFrameError> {
    body.try_get_i64_le().map_err(|_| PeerFrameError::Short)
}

pub(super) fn put_text(text: &str, out: &mut BytesMut) {
    let mut end = text.len().min(TEXT_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    out.put_u16_le(u16::try_from(end).expect("texts are short"));
    out.put_slice(&text.as_bytes()[..end]);
}

pub(super) fn text(body: &mut Bytes) -> Result<String, PeerFrameError> {
    let len = usize::from(body.try_get_u16_le().map_err(|_| PeerFrameError::Short)?);
    if len > TEXT_BYTES_MAX {
        return Err(PeerFrameError::Text);
    }
    if len > body.len() {
        return Err(PeerFrameError::Short);
    }
    String::from_utf8(body.split_to(len).to_vec()).map_err(|_| PeerFrameError::Text)
}

pub(super) fn put_texts(texts: &[String], out: &mut BytesMut) {
    out.put_u8(u8::try_from(texts.len().min(TEXTS_MAX)).expect("few texts"));
    texts.iter().take(TEXTS_MAX).for_each(|t| put_text(t, out));
}

pub(super) fn texts(body: &mut Bytes) -> Result<Vec<String>, PeerFrameError> {
    let count = usize::from(u8_of(body)?);
    if count > TEXTS_MAX {
        return Err(PeerFrameError::Text);
    }
    (0..count).map(|_| text(body)).collect()
}
