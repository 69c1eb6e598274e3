//! Replaces the contents of a data directory atomically. The directory itself may be a mount point, so it cannot be
//! renamed.
//!
//! The name of the staging directory records the progress, and every start resumes from it:
//!
//! | Name | Meaning |
//! |---|---|
//! | `restore.tmp` | incomplete; discarded |
//! | `restore.ready` | committed; the old files are being moved into its `before-recovery.N` |
//! | `restore.moving` | the old files are aside; its contents are being moved up |

use std::fs::{self, File};
use std::io;
use std::path::Path;

use anyhow::{Context, Result};

use crate::durable_file::rename_durably;
use crate::layout::HISTORY_FILES;

const INCOMPLETE: &str = "restore.tmp";
const READY: &str = "restore.ready";
const MOVING: &str = "restore.moving";

/// Whether a replacement was committed but not completed.
pub fn is_interrupted(data_dir: &Path) -> bool {
    data_dir.join(READY).exists() || data_dir.join(MOVING).exists()
}

/// Calls `write` to fill an empty staging directory, and then replaces the contents of `data_dir` with the staged
/// files. If `write` fails, nothing changes.
pub fn replace(data_dir: &Path, write: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let staging = data_dir.join(INCOMPLETE);
    fs::create_dir(&staging).with_context(|| format!("cannot create {}", staging.display()))?;
    let committed = write(&staging).and_then(|()| Ok(rename_durably(&staging, &data_dir.join(READY))?));
    committed.and(resume(data_dir))
}

/// Completes an interrupted replacement if its staged files were fully written. Otherwise discards the staged files.
pub fn resume(data_dir: &Path) -> Result<()> {
    while step(data_dir).with_context(|| format!("cannot complete the recovery in {}", data_dir.display()))? {}
    Ok(())
}

/// Performs one durable step of the replacement. Returns false if no steps remain.
fn step(data_dir: &Path) -> io::Result<bool> {
    let [incomplete, ready, moving] = [INCOMPLETE, READY, MOVING].map(|name| data_dir.join(name));
    if incomplete.try_exists()? {
        fs::remove_dir_all(incomplete)?;
    } else if ready.try_exists()? {
        match HISTORY_FILES.iter().find(|name| data_dir.join(name).exists()) {
            Some(old) => {
                let mut names = (1..u32::MAX).map(|number| format!("before-recovery.{number}"));
                let aside = ready.join(names.find(|name| !data_dir.join(name).exists()).expect("a name is free"));
                fs::create_dir_all(&aside)?;
                File::open(&ready)?.sync_all()?;
                rename_durably(&data_dir.join(old), &aside.join(old))?;
            }
            None => rename_durably(&ready, &moving)?,
        }
    } else if moving.try_exists()? {
        match fs::read_dir(&moving)?.next().transpose()? {
            Some(new) => rename_durably(&new.path(), &data_dir.join(new.file_name()))?,
            None => fs::remove_dir(moving)?,
        }
    } else {
        return Ok(false);
    }
    File::open(data_dir)?.sync_all()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(dir: &Path, names: &[&str], text: &str) {
        fs::create_dir_all(dir).unwrap();
        names.iter().for_each(|name| fs::write(dir.join(name), text).unwrap());
    }

    #[test]
    fn replacing_the_data_directory_contents_resumes_from_every_intermediate_state() {
        let dir = tempfile::tempdir().unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap_or_default();
        fill(dir.path(), &["log", "snap", "halted", "unrelated"], "old");
        fill(&dir.path().join("before-recovery.1"), &["log"], "older");
        fill(&dir.path().join(READY), &["log", "snap"], "new");
        while is_interrupted(dir.path()) {
            assert!(step(dir.path()).unwrap());
        }
        assert_eq!(["log", "snap", "halted", "unrelated"].map(read), ["new", "new", "", "old"]);
        assert_eq!(["before-recovery.1/log", "before-recovery.2/log"].map(read), ["older", "old"]);
    }

    #[test]
    fn a_failed_write_of_the_replacement_leaves_the_data_directory_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        fill(dir.path(), &["log"], "old");
        let failed = replace(dir.path(), |staging| {
            fill(staging, &["log"], "new");
            anyhow::bail!("disk full")
        });
        assert_eq!(failed.unwrap_err().to_string(), "disk full");
        assert_eq!(fs::read_to_string(dir.path().join("log")).unwrap(), "old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
