//! Builds earlier versions of Quorate from git history and caches them for compatibility tests.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::cmd::{self, Programs};
use crate::kind::{copy, fresh_dir};
use crate::tools::run::Run;

/// A commit that the current version must stay compatible with.
#[derive(Debug)]
pub struct Baseline {
    commit: &'static str,
    packages: &'static [&'static str],
}

/// Release 0.1.
pub const PREVIOUS_RELEASE: Baseline = Baseline {
    commit: "de912f3a59c99a65d9a64488c6340b290d706548",
    packages: &["quorate-node", "quorate-operator", "quorate-kubectl", "quorate-audit"],
};

/// A development build from before 0.1. Its data must open, but it cannot share a cluster with a release.
pub const PRERELEASE: Baseline =
    Baseline { commit: "c8fc396dec649e1545cb5490d81d0abcae69e4a8", packages: &["quorate-node"] };

impl Baseline {
    pub fn name(&self) -> &'static str {
        &self.commit[..7]
    }

    fn dir(&self) -> PathBuf {
        cmd::cache_dir().join("baselines").join(self.name())
    }

    /// The source tree, extracted on first use.
    pub fn source(&self) -> Result<PathBuf> {
        let source = self.dir().join("source");
        if !source.exists() {
            let partial = source.with_extension("partial");
            self.extract(&cmd::root(), &partial)?;
            fs::rename(&partial, &source)?;
        }
        Ok(source)
    }

    /// The named programs, built on first use. `QUORATE_PROGRAMS_<short commit>` names a directory to use instead.
    pub fn programs(&self, names: &[&str]) -> Result<Programs> {
        if let Some(programs) = Programs::prebuilt(&format!("QUORATE_PROGRAMS_{}", self.name()))? {
            return Ok(programs);
        }
        let dir = self.dir().join("bin");
        if !names.iter().all(|name| dir.join(name).exists()) {
            self.build(names, &dir)?;
        }
        Ok(Programs { dir })
    }

    fn build(&self, names: &[&str], bin: &Path) -> Result<()> {
        let work = self.dir().join("build");
        self.extract(&cmd::root(), &work)?;
        eprintln!("[build] {} at {} (cached after the first time) …", names.join(", "), self.name());
        let target = work.join("target");
        let mut command = cmd::static_build(self.packages)?;
        command.current_dir(&work).env("CARGO_TARGET_DIR", &target);
        // The tests check behavior, not speed, and optimization would take most of the build time.
        for setting in ["opt-level=0", "debug=false", "codegen-units=16", "package.crc32c.opt-level=2"] {
            command.args(["--config", &format!("profile.release.{setting}")]);
        }
        cmd::run(command.args(names.iter().flat_map(|name| ["--bin", name])))?;
        for name in names {
            let partial = bin.join(name).with_extension("partial");
            copy(&target.join(cmd::host_triple()?).join("release").join(name), &partial)?;
            fs::rename(&partial, bin.join(name))?;
        }
        fs::remove_dir_all(&work).with_context(|| format!("cannot remove {}", work.display()))
    }

    fn extract(&self, repository: &Path, into: &Path) -> Result<()> {
        let git = || Run::new("git", format!("reading commit {}", self.name())).dir(repository);
        ensure!(
            git().args(["cat-file", "-e", self.commit]).end()?.success(),
            "commit {} is not in the git history of {}, and the compatibility tests build it. \
             In a shallow clone, run `git fetch --unshallow`; in a source archive, clone the repository instead",
            self.name(),
            repository.display()
        );
        fresh_dir(into)?;
        let archive = std::path::absolute(into.join("source.tar"))?;
        git().args(["archive", "--output"]).arg(&archive).arg(self.commit).run()?;
        Run::new("tar", "extracting the source").arg("-xmf").arg(&archive).dir(into).run()?;
        Ok(fs::remove_file(archive)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_commit_is_reported_with_the_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let into = dir.path().join("source");
        let error = PREVIOUS_RELEASE.extract(dir.path(), &into).unwrap_err().to_string();
        assert!(error.contains("de912f3") && error.contains("git fetch --unshallow"), "{error}");
        assert!(!into.exists());
    }
}
