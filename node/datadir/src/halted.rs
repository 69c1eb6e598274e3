//! The files that keep a member from serving again after its data was found to be lost or outdated.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use quorate_log::DiskPath;
use quorate_raft::types::MemberId;

use crate::durable_file::write_durably;
use crate::layout::{HALTED, LOST_IDS};
use crate::small_files::SmallFile;

const WITNESS: &str = "reported by ";

/// Why a member has halted permanently. The file has the reason on its first line, and each URL on a line of its own.
#[derive(Clone, PartialEq, Eq, Debug, Default, thiserror::Error)]
#[error("this member has halted permanently: {why}")]
pub struct HaltRecord {
    pub why: String,
    /// The peer URLs of the member that objected. The directory's configuration may not have that member.
    pub witness_urls: Vec<String>,
}

impl HaltRecord {
    pub fn new(why: String) -> HaltRecord {
        HaltRecord { why, ..HaltRecord::default() }
    }

    /// Returns `None` if the member has not halted. A damaged file still counts as a halt.
    pub fn read(data_dir: &DiskPath) -> Result<Option<HaltRecord>> {
        let Some(text) = read_text(&data_dir.join(HALTED))? else { return Ok(None) };
        Ok(Some(HaltRecord {
            why: text.lines().next().unwrap_or_default().to_owned(),
            witness_urls: text
                .lines()
                .skip(1)
                .filter_map(|line| line.strip_prefix(WITNESS))
                .map(str::to_owned)
                .collect(),
        }))
    }

    pub fn write(&self, data_dir: &DiskPath) -> Result<()> {
        let witness = self.witness_urls.iter().map(|url| format!("{WITNESS}{url}"));
        let lines = [self.why.clone()].into_iter().chain(witness);
        let text: String = lines.map(|line| line.replace('\n', " ") + "\n").collect();
        write_text(&data_dir.join(HALTED), &text)
    }
}

/// Returns the IDs that a joining member must not take, because the cluster has said that they ran on another
/// directory.
pub fn lost_ids(data_dir: &DiskPath) -> Result<BTreeSet<MemberId>> {
    Ok(read_text(&data_dir.join(LOST_IDS))?.unwrap_or_default().lines().filter_map(parse_id).collect())
}

pub fn write_lost_ids(data_dir: &DiskPath, ids: &BTreeSet<MemberId>) -> Result<()> {
    let lines: Vec<String> = ids.iter().map(|id| format!("{:x}\n", id.0)).collect();
    write_text(&data_dir.join(LOST_IDS), &lines.concat())
}

fn parse_id(text: &str) -> Option<MemberId> {
    u64::from_str_radix(text, 16).ok().map(MemberId)
}

fn read_text(file: &DiskPath) -> Result<Option<String>> {
    let bytes = SmallFile::at(file.clone()).read().with_context(|| format!("cannot read {}", file.display()))?;
    Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

fn write_text(file: &DiskPath, text: &str) -> Result<()> {
    write_durably(file, text.as_bytes()).with_context(|| format!("cannot write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_halt_is_read_back_and_so_is_that_of_an_earlier_release() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(HaltRecord::read(&DiskPath::real(&dir)).unwrap(), None);
        let record = HaltRecord { why: "lost".into(), witness_urls: vec!["http://a:1".into()] };
        record.write(&DiskPath::real(&dir)).unwrap();
        assert_eq!(HaltRecord::read(&DiskPath::real(&dir)).unwrap(), Some(record));
        std::fs::write(dir.path().join(HALTED), "its log is short\n").unwrap();
        assert_eq!(HaltRecord::read(&DiskPath::real(&dir)).unwrap(), Some(HaltRecord::new("its log is short".into())));
    }
}
