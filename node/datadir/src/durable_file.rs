//! Small files that must survive a power loss, and the permissions of a data directory.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The names of all files and directories that a member creates in its data directory.
const OWN_NAMES: [&str; 17] = [
    "log",
    "snap",
    "peers",
    "starts",
    "promise",
    "activated",
    "halted",
    "cluster-version",
    "registers",
    "has-registers",
    "forced",
    "restore",
    "before-recovery",
    RESERVE_FILE,
    crate::layout::LOST_IDS,
    crate::layout::RESTORE_AGREEMENT,
    crate::layout::ETCD_GUARD,
];
const GROUP_AND_OTHERS: u32 = 0o077;
/// A file that reserves space, so that small files and a small checkpoint can be written on a full volume.
const RESERVE_FILE: &str = "room";
/// Less than the smallest log segment, so that the log cannot take this space when it is released.
pub const RESERVE_FILE_BYTES: u64 = 512 << 10;
/// The part of the reserve file that a checkpoint may not use.
const SMALL_FILES_BYTES: u64 = 64 << 10;

/// Creates the data directory, and makes the member's files accessible only to the user that runs the member. This
/// includes files written by earlier releases. If the directory also contains unrelated files, the permissions of those
/// files and of the directory are left unchanged.
pub fn keep_private(data_dir: &Path) -> io::Result<()> {
    fs::create_dir_all(data_dir)?;
    let mut is_shared = false;
    for entry in fs::read_dir(data_dir)? {
        let (entry, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        let is_own = OWN_NAMES.iter().any(|own| Path::new(&name).file_stem().is_some_and(|stem| stem == *own));
        if is_own {
            close(&entry);
        }
        is_shared |= !is_own;
    }
    if !is_shared {
        close_one(data_dir);
    }
    Ok(())
}

/// Recursively restricts access to a path to its owner.
fn close(path: &Path) {
    close_one(path);
    // Ignore a failure to list the directory. It causes an error later, when the directory is used.
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => close(&entry.path()),
            Ok(kind) if kind.is_file() => close_one(&entry.path()),
            Ok(_) | Err(_) => {}
        }
    }
}

fn close_one(path: &Path) {
    let closed = fs::metadata(path).and_then(|found| {
        let mode = found.permissions().mode();
        if mode & GROUP_AND_OTHERS == 0 {
            return Ok(());
        }
        fs::set_permissions(path, Permissions::from_mode(mode & !GROUP_AND_OTHERS))
    });
    match closed {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::warn!(
                "cannot restrict access to {}, so other users of this machine may read it: {error}",
                path.display()
            );
        }
        Ok(()) | Err(_) => {}
    }
}

fn reserve_file_bytes(data_dir: &Path) -> u64 {
    fs::metadata(data_dir.join(RESERVE_FILE)).map_or(0, |found| found.len())
}

/// The space that [`release_checkpoint_reserve`] would free.
pub fn checkpoint_reserve_bytes(data_dir: &Path) -> u64 {
    reserve_file_bytes(data_dir).saturating_sub(SMALL_FILES_BYTES)
}

/// Shrinks the reserve file to the part that small files need.
pub fn release_checkpoint_reserve(data_dir: &Path) -> io::Result<()> {
    if checkpoint_reserve_bytes(data_dir) == 0 {
        return Ok(());
    }
    OpenOptions::new().write(true).open(data_dir.join(RESERVE_FILE))?.set_len(SMALL_FILES_BYTES)
}

/// Creates the reserve file, or extends it to its full size. If that fails, small files can be written only while the
/// volume has free space.
pub fn reserve_space(data_dir: &Path) {
    let missing_bytes = RESERVE_FILE_BYTES.saturating_sub(reserve_file_bytes(data_dir));
    if missing_bytes == 0 {
        return;
    }
    let file = data_dir.join(RESERVE_FILE);
    let made = OpenOptions::new().create(true).append(true).open(&file).and_then(|mut file| {
        io::copy(&mut io::repeat(0).take(missing_bytes), &mut file)?;
        file.sync_all()
    });
    if let Err(error) = made {
        tracing::debug!("cannot reserve disk space in {}: {error}", file.display());
    }
}

/// Atomically and durably replaces a file. If the volume is full, this deletes the reserve file to free space and tries
/// again. Peer identities and the reason for halting the member must be recorded even on a full volume.
pub fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let written = write_at_once(path, bytes);
    let is_full = |error: &io::Error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
    let Some(dir) = path.parent().filter(|dir| written.as_ref().is_err_and(is_full) && dir.join(RESERVE_FILE).exists())
    else {
        return written;
    };
    fs::remove_file(dir.join(RESERVE_FILE))?;
    let written = write_at_once(path, bytes);
    // Replacing the old file has freed enough space to recreate the reserve file.
    reserve_space(dir);
    written
}

fn write_at_once(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = OpenOptions::new().create(true).write(true).truncate(true).open(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename_durably(&temporary, path)
}

/// Formats the text and its checksum as one line, so that a flipped bit cannot change a digit undetected. Readers
/// accept only this exact form.
pub fn checked_line(text: &str) -> String {
    format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// Renames a file and flushes its directory.
pub fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    let dir = to.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(dir)?.sync_all()
}
