//! PEM as editors, templates and `cat` produce it.

use crate::system::text;

/// Removes byte order marks and indentation, unifies line endings, and separates files joined without a newline.
pub(crate) fn normalize(bytes: &[u8]) -> Vec<u8> {
    // The blocks are ASCII, so the encoding of comments around them does not matter.
    let text = text::decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
    let text = text.replace('\u{feff}', "").replace("----------BEGIN ", "-----\n-----BEGIN ");
    let lines = text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
    lines.flat_map(|line| line.bytes().chain(*b"\n")).collect()
}
