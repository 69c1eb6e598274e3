//! Encoding of requests, replies and records: little-endian and length-prefixed. Lengths are checked before allocating.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::copy::{EpochRequest, RegisterRecord, RegisterRequest, Reply, Stamped, Tag};
use crate::epoch::Epoch;

pub const KEY_BYTES_MAX: usize = 4 << 10;
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of keys in one reply to a key listing.
pub const PAGE_KEYS_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CodecError {
    #[error("unexpected end of input")]
    Short,
    #[error("a length or count exceeds its limit")]
    TooLarge,
    #[error("duplicate member ID")]
    Doubled,
    #[error("unknown message or record type {0}")]
    Kind(u8),
    #[error("unexpected trailing bytes")]
    Trailing,
}

type Result<T> = std::result::Result<T, CodecError>;

pub(crate) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("limits are far below 4 GiB"));
    out.put_slice(bytes);
}

pub(crate) fn get_u8(input: &mut Bytes) -> Result<u8> {
    input.try_get_u8().map_err(|_| CodecError::Short)
}

pub(crate) fn get_u64(input: &mut Bytes) -> Result<u64> {
    input.try_get_u64_le().map_err(|_| CodecError::Short)
}

pub(crate) fn get_bytes(input: &mut Bytes, limit: usize) -> Result<Bytes> {
    let len = usize::try_from(input.try_get_u32_le().map_err(|_| CodecError::Short)?).unwrap_or(usize::MAX);
    if len > limit {
        return Err(CodecError::TooLarge);
    }
    if len > input.len() { Err(CodecError::Short) } else { Ok(input.split_to(len)) }
}

fn put_stamped(out: &mut BytesMut, Stamped { tag, value }: &Stamped) {
    out.put_u64_le(tag.counter);
    out.put_u64_le(tag.nonce);
    put_bytes(out, value);
}

fn get_tag(input: &mut Bytes) -> Result<Tag> {
    Ok(Tag { counter: get_u64(input)?, nonce: get_u64(input)? })
}

fn get_stamped(input: &mut Bytes) -> Result<Stamped> {
    Ok(Stamped { tag: get_tag(input)?, value: get_bytes(input, VALUE_BYTES_MAX)? })
}

fn put_epoch(out: &mut BytesMut, epoch: &Epoch) {
    out.put_u64_le(epoch.number);
    epoch.encode(out);
}

fn get_epoch(input: &mut Bytes) -> Result<Arc<Epoch>> {
    let number = get_u64(input)?;
    Ok(Arc::new(Epoch::decode(number, input)?))
}

fn get_key(input: &mut Bytes) -> Result<Bytes> {
    get_bytes(input, KEY_BYTES_MAX)
}

/// Decodes `input` with `get` and rejects trailing bytes.
fn whole<T>(mut input: Bytes, get: impl FnOnce(&mut Bytes) -> Result<T>) -> Result<T> {
    let got = get(&mut input)?;
    if input.has_remaining() { Err(CodecError::Trailing) } else { Ok(got) }
}

impl EpochRequest {
    pub fn encode(&self, out: &mut BytesMut) {
        put_epoch(out, &self.epoch);
        match &self.question {
            RegisterRequest::Epoch => out.put_u8(0),
            RegisterRequest::Tag { key } => {
                out.put_u8(1);
                put_bytes(out, key);
            }
            RegisterRequest::Value { key } => {
                out.put_u8(2);
                put_bytes(out, key);
            }
            RegisterRequest::Store { key, stamped } => {
                out.put_u8(3);
                put_bytes(out, key);
                put_stamped(out, stamped);
            }
            RegisterRequest::Keys { after } => {
                out.put_u8(4);
                put_bytes(out, after);
            }
        }
    }

    /// # Errors
    /// Fails if the input is not a valid result of [`EpochRequest::encode`].
    pub fn decode(input: Bytes) -> Result<EpochRequest> {
        whole(input, |input| {
            let epoch = get_epoch(input)?;
            let question = match get_u8(input)? {
                0 => RegisterRequest::Epoch,
                1 => RegisterRequest::Tag { key: get_key(input)? },
                2 => RegisterRequest::Value { key: get_key(input)? },
                3 => RegisterRequest::Store { key: get_key(input)?, stamped: get_stamped(input)? },
                4 => RegisterRequest::Keys { after: get_key(input)? },
                other => return Err(CodecError::Kind(other)),
            };
            Ok(EpochRequest { epoch, question })
        })
    }
}

impl Reply {
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Reply::Refused { epoch } => {
                out.put_u8(0);
                put_epoch(out, epoch);
            }
            Reply::Holds(stamped) => {
                out.put_u8(1);
                put_stamped(out, stamped);
            }
            Reply::Done => out.put_u8(2),
            Reply::Full => out.put_u8(3),
            Reply::Keys { keys, is_last } => {
                out.put_u8(if *is_last { 5 } else { 4 });
                out.put_u16_le(u16::try_from(keys.len()).expect("a page of a key listing has fewer than 65536 keys"));
                keys.iter().for_each(|key| put_bytes(out, key));
            }
        }
    }

    /// # Errors
    /// Fails if the input is not a valid result of [`Reply::encode`].
    pub fn decode(input: Bytes) -> Result<Reply> {
        whole(input, |input| {
            Ok(match get_u8(input)? {
                0 => Reply::Refused { epoch: get_epoch(input)? },
                1 => Reply::Holds(get_stamped(input)?),
                2 => Reply::Done,
                3 => Reply::Full,
                kind @ (4 | 5) => {
                    let count = usize::from(input.try_get_u16_le().map_err(|_| CodecError::Short)?);
                    if count > PAGE_KEYS_MAX {
                        return Err(CodecError::TooLarge);
                    }
                    let keys = (0..count).map(|_| get_key(input)).collect::<Result<_>>()?;
                    Reply::Keys { keys, is_last: kind == 5 }
                }
                other => return Err(CodecError::Kind(other)),
            })
        })
    }
}

impl RegisterRecord {
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            RegisterRecord::Epoch(epoch) => {
                out.put_u8(1);
                put_epoch(out, epoch);
            }
            RegisterRecord::Stored { key, stamped } => {
                out.put_u8(2);
                put_bytes(out, key);
                put_stamped(out, stamped);
            }
        }
    }

    /// Decodes one record from the front of `input`.
    ///
    /// # Errors
    /// Fails if the input does not start with a valid result of [`RegisterRecord::encode`].
    pub fn decode(input: &mut Bytes) -> Result<RegisterRecord> {
        match get_u8(input)? {
            1 => Ok(RegisterRecord::Epoch(get_epoch(input)?)),
            2 => Ok(RegisterRecord::Stored { key: get_key(input)?, stamped: get_stamped(input)? }),
            other => Err(CodecError::Kind(other)),
        }
    }
}

/// Returns one request, reply and record of each type, for tests and as fuzzing seeds.
#[cfg(any(test, feature = "test-support"))]
pub fn samples() -> (Vec<EpochRequest>, Vec<Reply>, Vec<RegisterRecord>) {
    let key = Bytes::from_static(b"key");
    let members = [quorate_raft::types::MemberId(7)];
    let epoch = Arc::new(Epoch { number: 3, old: members.into(), new: members.into(), ..Epoch::default() });
    let stamped = Stamped { tag: Tag { counter: 1, nonce: 9 }, value: Bytes::from_static(b"value") };
    let questions = [
        RegisterRequest::Epoch,
        RegisterRequest::Tag { key: key.clone() },
        RegisterRequest::Value { key: key.clone() },
        RegisterRequest::Store { key: key.clone(), stamped: stamped.clone() },
        RegisterRequest::Keys { after: Bytes::new() },
    ];
    let asked = questions.into_iter().map(|question| EpochRequest { epoch: epoch.clone(), question }).collect();
    let replies = vec![
        Reply::Refused { epoch: epoch.clone() },
        Reply::Holds(stamped.clone()),
        Reply::Done,
        Reply::Full,
        Reply::Keys { keys: vec![key.clone()], is_last: false },
        Reply::Keys { keys: vec![key.clone(), Bytes::new()], is_last: true },
    ];
    (asked, replies, vec![RegisterRecord::Epoch(epoch), RegisterRecord::Stored { key, stamped }])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(encode: impl FnOnce(&mut BytesMut)) -> Bytes {
        let mut out = BytesMut::new();
        encode(&mut out);
        out.freeze()
    }

    #[test]
    fn all_types_round_trip_and_truncated_messages_are_rejected() {
        let (asked, replies, records) = samples();
        for asked in asked {
            let whole = bytes(|out| asked.encode(out));
            assert_eq!(EpochRequest::decode(whole.clone()), Ok(asked));
            (0..whole.len()).for_each(|end| assert!(EpochRequest::decode(whole.slice(..end)).is_err()));
        }
        for reply in replies {
            let whole = bytes(|out| reply.encode(out));
            assert_eq!(Reply::decode(whole.clone()), Ok(reply));
            (0..whole.len()).for_each(|end| assert!(Reply::decode(whole.slice(..end)).is_err()));
        }
        for record in records {
            let mut whole = bytes(|out| record.encode(out));
            assert_eq!(RegisterRecord::decode(&mut whole), Ok(record));
            assert!(whole.is_empty());
        }
    }

    #[test]
    fn encoded_lengths_are_validated_before_the_data_is_read() {
        let mut out = BytesMut::new();
        out.put_u32_le(u32::MAX);
        assert_eq!(get_bytes(&mut out.clone().freeze(), VALUE_BYTES_MAX), Err(CodecError::TooLarge));
        assert_eq!(get_bytes(&mut out.freeze(), usize::MAX), Err(CodecError::Short));
    }
}
