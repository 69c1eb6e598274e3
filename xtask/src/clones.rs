//! Keeps one clone from running what another clone built in the shared target directory.
//!
//! Cargo compares modification times, so it takes another clone's newer build for an up-to-date build of this one.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::cmd;

/// Holds the path of the clone that built last.
const OWNER_FILE: &str = "last-clone";
/// Marks a cache directory. Cargo writes it only into a directory that it creates.
const CACHE_TAG: &str = "Signature: 8a477f597d28d172789f06886806bc55\n";

/// Removes the workspace's own artifacts if another clone built them. Dependencies stay.
pub fn claim_target_dir() -> Result<()> {
    claim(&cmd::target_dir(), &cmd::root(), || {
        eprintln!("[build] removing what another clone built from its sources …");
        let clean = ["clean", "--quiet", "--workspace", "--locked"];
        cmd::run(cmd::cargo().args(clean))?;
        cmd::run(cmd::cargo().args(clean).args(["--release", "--target", &cmd::host_triple()?]))
    })
}

fn claim(target: &Path, clone: &Path, clean: impl FnOnce() -> Result<()>) -> Result<()> {
    let (file, owner) = (target.join(OWNER_FILE), clone.as_os_str().as_encoded_bytes());
    if fs::read(&file).is_ok_and(|last| last == owner) {
        return Ok(());
    }
    if target.exists() {
        clean()?;
    } else {
        fs::create_dir_all(target)
            .and_then(|()| fs::write(target.join("CACHEDIR.TAG"), CACHE_TAG))
            .with_context(|| format!("cannot create {}", target.display()))?;
    }
    fs::write(&file, owner).with_context(|| format!("cannot write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_clone_cleans() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("target");
        let cleans = ["/a", "/a", "/b", "/b", "/a"].map(|clone| {
            let mut has_cleaned = false;
            let clean = || {
                has_cleaned = true;
                Ok(())
            };
            claim(&target, Path::new(clone), clean).unwrap();
            has_cleaned
        });
        assert_eq!(cleans, [false, false, true, false, true]);
    }
}
