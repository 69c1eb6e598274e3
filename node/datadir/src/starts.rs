//! A file that records every start of the member process on a data directory.
//!
//! The write-ahead log records only the last [`LINEAGE_MAX`] process starts. Before the log drops a start, all recorded
//! starts are copied to this file. The member can therefore still prove its identity to a peer that last saw it long
//! ago. Each line describes one start with its generation (a start counter), its random nonce and a checksum.

use std::collections::BTreeMap;
use std::io;

use quorate_log::{Boot, LINEAGE_MAX, Lineage};

use crate::durable_file::checked_line;
use crate::small_files::SmallFile;

/// Returns the nonces of earlier process starts, keyed by generation. Rewrites the file once every [`LINEAGE_MAX`]
/// starts.
pub fn load_and_extend(file: &SmallFile, lineage: &Lineage) -> io::Result<BTreeMap<u64, u64>> {
    let bytes = file.read()?.unwrap_or_default();
    // Skip damaged lines. A missing record of a process start is harmless, but a wrong nonce would halt the member.
    let mut starts: BTreeMap<u64, u64> =
        String::from_utf8_lossy(&bytes).split_inclusive('\n').filter_map(parse).collect();
    let next_to_drop = lineage.boots().nth(LINEAGE_MAX - 1);
    let is_unsaved = next_to_drop.is_some_and(|boot| starts.get(&boot.generation) != Some(&boot.nonce));
    starts.extend(lineage.boots().map(|Boot { generation, nonce }| (generation, nonce)));
    if is_unsaved {
        let text: String = starts.iter().map(|(generation, nonce)| line(*generation, *nonce)).collect();
        file.write(text.as_bytes())?;
    }
    Ok(starts)
}

fn line(generation: u64, nonce: u64) -> String {
    checked_line(&format!("{generation:x} {nonce:x}"))
}

fn parse(text: &str) -> Option<(u64, u64)> {
    let mut numbers = text.split(' ').map(|word| u64::from_str_radix(word, 16).ok());
    let (generation, nonce) = (numbers.next()??, numbers.next()??);
    (line(generation, nonce) == text).then_some((generation, nonce))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_history_lists_every_member_start_and_skips_damaged_lines() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("starts");
        let stored = SmallFile::at(quorate_log::DiskPath::real(&file));
        let mut lineage = Lineage::default();
        for generation in 1..=200 {
            lineage = lineage.after(Boot { generation, nonce: generation + 1_000 });
            let starts = load_and_extend(&stored, &lineage).unwrap();
            assert!(starts.into_iter().eq((1..=generation).map(|generation| (generation, generation + 1_000))));
        }
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replacen("1 3e9", "1 3e8", 1)).unwrap();
        let starts = load_and_extend(&stored, &lineage).unwrap();
        assert_eq!((starts.get(&1), starts.get(&2)), (None, Some(&1_002)));
    }
}
