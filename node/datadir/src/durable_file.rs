//! Writes small files so that they survive a power loss, also on a full volume.

use std::io::{self, ErrorKind};

use quorate_log::{DiskPath, OpenMode, incompressible};

use crate::layout::RESERVE_FILE;

/// The size of the file that holds space for small files and for a start.
pub(crate) const RESERVE_FILE_BYTES: u64 = 512 << 10;

/// Removes the reserve file, and returns whether there was one.
pub fn release_space(data_dir: &DiskPath) -> bool {
    data_dir.join(RESERVE_FILE).remove_file().is_ok()
}

/// Creates the reserve file, or extends it to its full size. If that fails, small files can be written only while the
/// volume has free space.
pub fn reserve_space(data_dir: &DiskPath) {
    let file = data_dir.join(RESERVE_FILE);
    let missing_bytes = RESERVE_FILE_BYTES.saturating_sub(file.stat().map_or(0, |found| found.len_bytes));
    if missing_bytes == 0 {
        return;
    }
    let made = file.open(OpenMode::Append).and_then(|mut file| {
        file.write_all(&incompressible(missing_bytes, missing_bytes))?;
        file.sync_all()
    });
    if let Err(error) = made {
        tracing::debug!("cannot reserve disk space in {}: {error}", file.display());
    }
}

/// Atomically and durably replaces a file. If the volume is full, this deletes the reserve file to free space and tries
/// again. Peer identities and the reason for halting the member must be recorded even on a full volume.
pub fn write_durably(path: &DiskPath, bytes: &[u8]) -> io::Result<()> {
    let written = write_at_once(path, bytes);
    let is_full = |error: &io::Error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
    let dir = path.parent();
    if !written.as_ref().is_err_and(is_full) || !release_space(&dir) {
        return written;
    }
    let written = write_at_once(path, bytes);
    // Replacing the old file has freed enough space to recreate the reserve file.
    reserve_space(&dir);
    written
}

fn write_at_once(path: &DiskPath, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = temporary.open(OpenMode::Overwrite)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename_durably(&temporary, path)
}

/// Formats the text and its checksum as one line, so that a flipped bit cannot change a digit undetected. Readers
/// accept only this exact form.
pub fn checked_line(text: &str) -> String {
    format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// Renames a file and flushes its directory. After a failure, the file can have either name.
pub fn rename_durably(from: &DiskPath, to: &DiskPath) -> io::Result<()> {
    from.rename(to)?;
    to.parent().sync()
}
