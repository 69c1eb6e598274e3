//! Escapes text that another user may have chosen, before a program prints it.

/// Escapes control characters and invalid UTF-8, so that stored data cannot forge a line or control the terminal.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\'' => text.push(character),
                // Invisible characters appear as their bytes, as in the console.
                _ if character.escape_debug().nth(1) == Some('u') => {
                    text.extend(character.to_string().bytes().map(|byte| format!("\\x{byte:02x}")));
                }
                _ => text.extend(character.escape_debug()),
            }
        }
        text.push_str(&chunk.invalid().escape_ascii().to_string());
    }
    text
}

/// Like [`printable`], but escapes only invalid UTF-8 and the characters that can end a line, reorder it or control the
/// terminal. Ordinary text is unchanged, and so is text that is already escaped.
pub fn printable_line(bytes: impl AsRef<[u8]>) -> String {
    let mut text = String::new();
    for chunk in bytes.as_ref().utf8_chunks() {
        for character in chunk.valid().chars() {
            let changes_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            if changes_layout || (character.is_control() && character != '\t') {
                text.push_str(&printable(character.encode_utf8(&mut [0; 4]).as_bytes()));
            } else {
                text.push(character);
            }
        }
        text.push_str(&printable(chunk.invalid()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_keeps_ordinary_text_and_cannot_control_the_terminal() {
        assert_eq!(printable_line("\x1b[2J\r\n\x7f\u{9b}\u{202e}"), r"\x1b[2J\r\n\x7f\xc2\x9b\xe2\x80\xae");
        assert_eq!(printable_line(b"a\x9b"), r"a\x9b");
        for text in [r#"{"path": "C:\\x1b"}"#, "e\u{301}\t'x'"] {
            assert_eq!(printable_line(text), text);
        }
    }
}
