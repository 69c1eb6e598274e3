//! Text files as editors and shells save them: UTF-8, or UTF-16 with a byte order mark.

use crate::Error;

/// Decodes a file and removes its byte order mark.
///
/// # Errors
/// Fails if the file has another encoding.
pub fn decode(bytes: &[u8]) -> Result<String, Error> {
    let invalid = |what: &str| Error(format!("{what}: save the file as UTF-8"));
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks();
        let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
        text.ok().filter(|_| rest.is_empty()).ok_or_else(|| invalid("invalid UTF-16"))
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => std::str::from_utf8(rest).map(str::to_owned).map_err(|error| {
            let line = rest[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            invalid(&format!("invalid UTF-8 in line {line}"))
        }),
    }?;
    // UTF-16 without a byte order mark, and UTF-32, decode to text with NUL characters.
    if text.contains('\0') { Err(invalid("the encoding is not supported")) } else { Ok(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_select_the_encoding() {
        let marked = "\u{feff}name: é\n";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for bytes in [marked.into(), marked[3..].into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).expect("the encoding is supported"), "name: é\n");
        }
    }

    #[test]
    fn unsupported_text_encodings_are_rejected() {
        assert!(decode(b"a: b\nname: \xe9").is_err_and(|error| error.to_string().contains("line 2")));
        assert!(decode(b"\xff\xfea").is_err());
        assert!(decode(b"a\0:\0").is_err());
    }
}
