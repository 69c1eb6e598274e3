//! The file in which a writer records its acknowledged writes. Each entry is flushed to the file before the writer
//! starts its next write.
//!
//! `quorate-checker` defines the line format and checks the file.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use quorate_checker::acks::{self, Ack};

#[derive(Debug)]
pub struct AckFile {
    file: File,
}

impl AckFile {
    /// Creates the file, which must not exist yet. An existing file could end with a line truncated by a crash, and
    /// appending to that line would corrupt the next entry.
    pub fn create(path: &Path) -> Result<AckFile> {
        let file = OpenOptions::new().create_new(true).append(true).open(path);
        Ok(AckFile {
            file: file.with_context(|| format!("cannot create the acknowledgement file {}", path.display()))?,
        })
    }

    /// Appends an acknowledgement and flushes it.
    pub fn record(&mut self, ack: &Ack) -> Result<()> {
        self.file.write_all(ack.to_line().as_bytes())?;
        self.file.sync_data().context("cannot fsync the acknowledgement file")
    }
}

pub fn read(path: &Path) -> Result<Vec<Ack>> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    acks::parse(&text).with_context(|| format!("{}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_acknowledgements_are_read_back() {
        let path = std::env::temp_dir().join(format!("quorate-acks-{}", std::process::id()));
        let ack = Ack { key: "w/0/1".into(), value: "x".into(), revision: 7 };
        AckFile::create(&path).and_then(|mut f| f.record(&ack)).expect("temp dir is writable");
        assert_eq!(read(&path).expect("just written"), [ack]);
        std::fs::remove_file(path).expect("just written");
    }
}
