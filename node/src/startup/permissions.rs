//! Makes the data directory private. This concerns only the modes of real files, and none of their contents.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use quorate_datadir::layout;

const GROUP_AND_OTHERS: u32 = 0o077;

/// Creates the data directory, and makes the member's files accessible only to the user that runs the member. This
/// includes files written by earlier releases. If the directory also contains unrelated files, the permissions of those
/// files and of the directory are left unchanged.
pub(super) fn keep_private(data_dir: &Path) -> io::Result<()> {
    fs::create_dir_all(data_dir)?;
    let mut is_shared = false;
    for entry in fs::read_dir(data_dir)? {
        let (entry, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        let is_own = layout::is_own(&name.to_string_lossy());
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
