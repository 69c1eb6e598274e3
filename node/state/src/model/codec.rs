//! The primitives of every encoding in this crate.
//!
//! Integers are encoded as LEB128 of their 64-bit representation. Byte strings are preceded by their length, and lists
//! by their number of elements. Boolean flags share one byte. Decoders check each length against the remaining input
//! before they allocate. Decoded byte strings are slices of the input, not copies.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// First byte of every command. A format change needs a new value.
pub const FORMAT_VERSION: u8 = 1;
/// The maximum nesting depth of transactions. By default a request may have 128 operations, and each level of nesting
/// uses at least one of them.
pub const TXN_DEPTH_MAX: usize = 128;
/// Maximum length of a list of compares or operations in the log. Requests have a lower, configurable limit.
pub const LIST_LEN_MAX: usize = 65_536;

/// A decoding failure. In a committed entry it indicates corruption or a newer format, and the member must stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("{field}: unexpected end of input")]
    Short { field: &'static str },
    #[error("{field}: unknown tag {got}")]
    Tag { field: &'static str, got: u8 },
    #[error("{field}: {got} is above the limit of {limit}")]
    TooLarge { field: &'static str, got: u64, limit: usize },
    #[error("format version {got} is unknown (this program writes {FORMAT_VERSION}); upgrade this member")]
    Version { got: u8 },
    #[error("{field}: the value is invalid or contradicts another field")]
    Invalid { field: &'static str },
    #[error("{left} bytes follow the command")]
    Trailing { left: usize },
}

pub(crate) type Result<T> = std::result::Result<T, DecodeError>;

pub(crate) fn put_u64(out: &mut BytesMut, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.put_u8(number.to_le_bytes()[0]);
}

pub(crate) fn put_i64(out: &mut BytesMut, number: i64) {
    put_u64(out, number.cast_unsigned());
}

pub(crate) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    put_u64(out, bytes.len() as u64);
    out.put_slice(bytes);
}

pub(crate) fn get_u8(input: &mut impl Buf, field: &'static str) -> Result<u8> {
    if input.has_remaining() { Ok(input.get_u8()) } else { Err(DecodeError::Short { field }) }
}

pub(crate) fn get_u64(input: &mut impl Buf, field: &'static str) -> Result<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = get_u8(input, field)?;
        if shift == 63 && byte > 1 {
            return Err(DecodeError::Tag { field, got: byte });
        }
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(DecodeError::Tag { field, got: 0x80 })
}

pub(crate) fn get_i64(input: &mut impl Buf, field: &'static str) -> Result<i64> {
    Ok(get_u64(input, field)?.cast_signed())
}

pub(crate) fn get_u16(input: &mut impl Buf, field: &'static str) -> Result<u16> {
    let got = get_u64(input, field)?;
    u16::try_from(got).map_err(|_| DecodeError::TooLarge { field, got, limit: u16::MAX.into() })
}

pub(crate) fn get_bytes(input: &mut Bytes, field: &'static str) -> Result<Bytes> {
    let len = get_u64(input, field)?;
    match usize::try_from(len) {
        Ok(len) if len <= input.len() => Ok(input.split_to(len)),
        Ok(_) | Err(_) => Err(DecodeError::Short { field }),
    }
}

/// Reads a list length and checks it against the remaining input, since each element takes at least one byte.
pub(crate) fn get_len(input: &mut Bytes, field: &'static str) -> Result<usize> {
    let got = get_u64(input, field)?;
    match usize::try_from(got) {
        Ok(len) if len > LIST_LEN_MAX => Err(DecodeError::TooLarge { field, got, limit: LIST_LEN_MAX }),
        Ok(len) if len <= input.len() => Ok(len),
        Ok(_) | Err(_) => Err(DecodeError::Short { field }),
    }
}

pub(crate) fn put_flags<const N: usize>(out: &mut BytesMut, flags: [bool; N]) {
    out.put_u8(flags.iter().rev().fold(0, |byte, flag| byte << 1 | u8::from(*flag)));
}

pub(crate) fn get_flags<const N: usize>(input: &mut Bytes, field: &'static str) -> Result<[bool; N]> {
    let got = get_u8(input, field)?;
    if got >> N != 0 {
        return Err(DecodeError::Tag { field, got });
    }
    Ok(std::array::from_fn(|bit| got >> bit & 1 == 1))
}
