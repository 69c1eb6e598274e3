//! Walks through JSON text without allocating. The text must already be known to be valid JSON.

#[derive(Clone, Copy)]
pub(super) struct JsonCursor<'a>(pub &'a [u8]);

impl<'a> JsonCursor<'a> {
    /// Skips white space, commas and colons, and returns the next byte, which is a bracket or the start of a value.
    pub(super) fn peek(&mut self) -> u8 {
        let start = self.0.iter().position(|byte| !byte.is_ascii_whitespace() && !b",:".contains(byte));
        self.0 = &self.0[start.unwrap_or(self.0.len())..];
        // At the end of the text, return a closing brace so that every loop terminates. Valid JSON never ends inside an
        // object or array, so this is only a safeguard.
        self.0.first().copied().unwrap_or(b'}')
    }

    /// Moves the cursor into the next object or array if it begins with `bracket`, and returns whether it did.
    pub(super) fn enter(&mut self, bracket: u8) -> bool {
        let is_match = self.peek() == bracket;
        self.0 = &self.0[usize::from(is_match)..];
        is_match
    }

    /// Whether the current object or array has another item. If it has none, the cursor moves past the closing bracket.
    pub(super) fn has_item(&mut self) -> bool {
        let is_end = matches!(self.peek(), b'}' | b']');
        self.0 = self.0.get(usize::from(is_end)..).unwrap_or_default();
        !is_end
    }

    /// Returns the text of the next value, including everything that it contains.
    pub(super) fn value(&mut self) -> &'a [u8] {
        let is_delimited = matches!(self.peek(), b'"' | b'{' | b'[');
        let (mut depth, mut is_in_text, mut is_escaped) = (0_usize, false, false);
        let end = self.0.iter().position(|&byte| {
            match byte {
                _ if !is_delimited => return byte.is_ascii_whitespace() || b",]}".contains(&byte),
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = true,
                b'"' => is_in_text = !is_in_text,
                b'{' | b'[' if !is_in_text => depth += 1,
                b'}' | b']' if !is_in_text => depth -= 1,
                _ => {}
            }
            depth == 0 && !is_in_text
        });
        let (value, rest) = self.0.split_at(end.map_or(self.0.len(), |end| end + usize::from(is_delimited)));
        self.0 = rest;
        value
    }
}
