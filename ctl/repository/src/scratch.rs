//! Private temporary directories. They hold unencrypted data, so each run removes the directories that killed runs left
//! behind.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::error::FailureReason::InvalidConfiguration;
use crate::error::Result;

const PREFIX: &str = ".quorate-scratch-";
const LOCK: &str = "lock";

/// A private temporary directory, which is removed when this value is dropped.
#[derive(Debug)]
pub struct Scratch {
    dir: TempDir,
    _lock: File,
}

impl Scratch {
    pub fn create(parent: &Path) -> Result<Scratch> {
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            let lock = || File::options().read(true).write(true).open(entry.path().join(LOCK));
            if entry.file_name().to_string_lossy().starts_with(PREFIX)
                && lock().is_ok_and(|file| file.try_lock().is_ok())
            {
                // Another process may be removing the same directory, so ignore errors.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        Scratch::locked(parent).map_err(|error| {
            InvalidConfiguration
                .error(format!("cannot write in {parent:?}: {}; choose a writable directory", error.kind()))
        })
    }

    fn locked(parent: &Path) -> io::Result<Scratch> {
        let dir =
            tempfile::Builder::new().prefix(PREFIX).permissions(Permissions::from_mode(0o700)).tempdir_in(parent)?;
        let unlocked = dir.path().join("lock.new");
        let lock = File::create(&unlocked)?;
        // Give the lock file its final name only after locking it, so that other processes never find it unlocked while
        // this directory is in use. On a file system without locks, the file keeps its temporary name.
        if lock.try_lock().is_ok() {
            fs::rename(unlocked, dir.path().join(LOCK))?;
        }
        Ok(Scratch { dir, _lock: lock })
    }

    pub fn join(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}
