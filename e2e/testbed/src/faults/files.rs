//! Damages a file, as a failing disk or a careless administrator does.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Each kind affects the middle of the data, which ends before any preallocated zeros.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileDamage {
    FlipBit,
    /// The second half of the data reads as zeros.
    Zero,
    Truncate,
    /// Removes a file, or a directory with its contents.
    Remove,
}

impl FileDamage {
    pub const ALL: [FileDamage; 4] = [FileDamage::FlipBit, FileDamage::Zero, FileDamage::Truncate, FileDamage::Remove];

    /// Changes the file in place, so that a process that has it open is affected too.
    pub fn apply(self, path: &Path) -> io::Result<()> {
        if self == FileDamage::Remove {
            return match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
                // A running member has added a file meanwhile.
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => self.apply(path),
                removed => removed,
            };
        }
        let (bytes, file) = (fs::read(path)?, fs::File::options().write(true).open(path)?);
        let end =
            bytes.iter().rposition(|byte| *byte != 0).ok_or_else(|| io::Error::other("the file has no data"))? + 1;
        // Skip padding, in which damage has no effect.
        let at = (end / 2..end).find(|at| bytes[*at] != 0).unwrap_or_default();
        match self {
            FileDamage::FlipBit => file.write_all_at(&[bytes[at] ^ 0x10], at as u64),
            FileDamage::Zero => file.write_all_at(&vec![0; end - at], at as u64),
            FileDamage::Truncate | FileDamage::Remove => file.set_len(at as u64),
        }
    }
}
