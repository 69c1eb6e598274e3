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

use std::io;

use anyhow::{Context, Result};
use quorate_log::DiskPath;

use crate::durable_file::rename_durably;
use crate::layout::{BEFORE_RECOVERY, HISTORY_FILES};

const INCOMPLETE: &str = "restore.tmp";
const READY: &str = "restore.ready";
const MOVING: &str = "restore.moving";

/// Whether a replacement was committed but not completed.
pub fn is_interrupted(data_dir: &DiskPath) -> io::Result<bool> {
    Ok(data_dir.join(READY).is_present()? || data_dir.join(MOVING).is_present()?)
}

/// Calls `write` to fill an empty staging directory, and then replaces the contents of `data_dir` with the staged
/// files. If `write` fails, nothing changes.
pub fn replace(data_dir: &DiskPath, write: impl FnOnce(&DiskPath) -> Result<()>) -> Result<()> {
    let staging = data_dir.join(INCOMPLETE);
    staging.create_dir().with_context(|| format!("cannot create {}", staging.display()))?;
    let committed = write(&staging).and_then(|()| Ok(rename_durably(&staging, &data_dir.join(READY))?));
    committed.and(resume(data_dir))
}

/// Completes an interrupted replacement if its staged files were fully written. Otherwise discards the staged files.
pub fn resume(data_dir: &DiskPath) -> Result<()> {
    while step(data_dir).with_context(|| format!("cannot complete the recovery in {}", data_dir.display()))? {}
    Ok(())
}

/// Performs one durable step of the replacement. Returns false if no steps remain.
fn step(data_dir: &DiskPath) -> io::Result<bool> {
    let [incomplete, ready, moving] = [INCOMPLETE, READY, MOVING].map(|name| data_dir.join(name));
    if !incomplete.is_present()? && !is_interrupted(data_dir)? {
        return Ok(false);
    }
    // The previous step may have ended between its rename and its flush.
    data_dir.sync()?;
    if incomplete.is_present()? {
        incomplete.remove_tree()?;
    } else if ready.is_present()? {
        let entries = data_dir.list()?;
        let is_taken = |name: &str| entries.iter().any(|entry| entry.name() == name);
        match HISTORY_FILES.into_iter().find(|name| is_taken(name)) {
            Some(old) => {
                let mut names = (1..u32::MAX).map(|number| format!("{BEFORE_RECOVERY}.{number}"));
                let aside = ready.join(names.find(|name| !is_taken(name)).expect("a name is free"));
                aside.ensure_dir()?;
                rename_durably(&data_dir.join(old), &aside.join(old))?;
            }
            None => rename_durably(&ready, &moving)?,
        }
    } else {
        match moving.list()?.first() {
            Some(new) => rename_durably(new, &data_dir.join(new.name()))?,
            None => moving.remove_tree()?,
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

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
        while is_interrupted(&DiskPath::real(&dir)).unwrap() {
            assert!(step(&DiskPath::real(&dir)).unwrap());
        }
        assert_eq!(["log", "snap", "halted", "unrelated"].map(read), ["new", "new", "", "old"]);
        assert_eq!(["before-recovery.1/log", "before-recovery.2/log"].map(read), ["older", "old"]);
    }

    #[test]
    fn a_failed_write_of_the_replacement_leaves_the_data_directory_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        fill(dir.path(), &["log"], "old");
        let failed = replace(&DiskPath::real(&dir), |staging| {
            fill(staging.as_ref(), &["log"], "new");
            anyhow::bail!("disk full")
        });
        assert_eq!(failed.unwrap_err().to_string(), "disk full");
        assert_eq!(fs::read_to_string(dir.path().join("log")).unwrap(), "old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
