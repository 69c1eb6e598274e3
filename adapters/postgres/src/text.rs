//! Reads text files in the encodings and with the line endings that common editors produce.

use std::path::Path;

use anyhow::{Context, Result};

pub fn read_bytes(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and converts line endings to LF.
pub fn read(path: &Path) -> Result<String> {
    let text = quorate_yaml::decode(&read_bytes(path)?).with_context(|| path.display().to_string())?;
    Ok(text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n"))
}
