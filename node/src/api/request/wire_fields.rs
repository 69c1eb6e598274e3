//! Reads the fields of an encoded protobuf message without decoding or copying it.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

#[derive(Clone, Copy, Debug)]
pub(crate) enum WireValue<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// The number and value of each field, up to the first malformed field.
pub(crate) fn fields(message: &[u8]) -> impl Iterator<Item = (u32, WireValue<'_>)> {
    encoded_fields(message).map(|(number, value, _)| (number, value))
}

/// Like [`fields`], with the whole encoding of each field.
pub(crate) fn encoded_fields(mut message: &[u8]) -> impl Iterator<Item = (u32, WireValue<'_>, &[u8])> {
    std::iter::from_fn(move || {
        // Check for the end of the input first, because `decode_key` would allocate an error value at the end of the
        // input.
        message.first()?;
        let whole = message;
        let (number, wire_type) = decode_key(&mut message).ok()?;
        let start = message;
        skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
        let mut encoded = &start[..start.len() - message.len()];
        let value = match wire_type {
            WireType::Varint => WireValue::Number(decode_varint(&mut encoded).ok()?),
            WireType::LengthDelimited => {
                decode_varint(&mut encoded).ok()?;
                WireValue::Bytes(encoded)
            }
            // A protobuf group is decoded as a meaningless number. That is harmless, because no known field is a group.
            WireType::SixtyFourBit | WireType::ThirtyTwoBit | WireType::StartGroup | WireType::EndGroup => {
                WireValue::Number(encoded.iter().take(8).rev().fold(0, |number, byte| (number << 8) | u64::from(*byte)))
            }
        };
        Some((number, value, &whole[..whole.len() - message.len()]))
    })
}

/// The number and content of each nested message, string or byte string.
pub(crate) fn byte_fields(message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    fields(message).filter_map(|(number, value)| match value {
        WireValue::Bytes(bytes) => Some((number, bytes)),
        WireValue::Number(_) => None,
    })
}

/// Returns the content of a field, which is empty if the field is absent. If the field occurs more than once, the last
/// occurrence is used, as in the protobuf decoder.
pub(crate) fn bytes_of(message: &[u8], wanted: u32) -> &[u8] {
    byte_fields(message).filter(|(number, _)| *number == wanted).last().map_or(&[], |(_, bytes)| bytes)
}
