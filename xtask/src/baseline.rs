//! Builds the previous release from git history and caches it for compatibility tests.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::build::{BuildProfile, Programs};
use crate::cmd;
use crate::kind::{copy, fresh_dir};
use crate::tools::run::{Run, step};

/// A commit that the current version must stay compatible with.
#[derive(Debug)]
pub struct Baseline {
    commit: &'static str,
    pub version: &'static str,
}

/// The only release whose programs can run beside the current ones.
pub const LATEST_RELEASE: Baseline = Baseline { commit: "3b0667e7ac7ddd167bd763eda1fcb620978b2fc4", version: "0.7" };

/// Returns the previous release if `name` is its version or short commit hash.
pub fn release_named(name: &str) -> Option<&'static Baseline> {
    [LATEST_RELEASE.version, LATEST_RELEASE.name()].contains(&name).then_some(&LATEST_RELEASE)
}

/// Returns the path of an optimized member binary for the release that `name` identifies by version or short commit
/// hash. Returns `None` if there is no such release.
pub fn optimized_member(name: &str) -> Result<Option<PathBuf>> {
    release_named(name).map(|release| Ok(release.cached(BuildProfile::Release, &["quorate-node"])?.node())).transpose()
}

impl Baseline {
    pub fn name(&self) -> &'static str {
        &self.commit[..7]
    }

    pub fn is_in(&self, repository: &Path) -> bool {
        let lookup = Run::new("git", "looking for a commit").dir(repository).args(["cat-file", "-e", self.commit]);
        lookup.end().is_ok_and(|ended| ended.success())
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

    /// Returns the named programs, building them on first use. If `QUORATE_PROGRAMS_<short commit>` is set, the
    /// programs in that directory are used instead.
    pub fn programs(&self, names: &[&str]) -> Result<Programs> {
        if let Some(programs) = Programs::prebuilt(&format!("QUORATE_PROGRAMS_{}", self.name()))? {
            return Ok(programs);
        }
        self.cached(BuildProfile::Quick, names)
    }

    fn cached(&self, profile: BuildProfile, names: &[&str]) -> Result<Programs> {
        let is_static = profile == BuildProfile::Release;
        let dir = self.dir().join(if is_static { "optimized" } else { "bin" });
        let _lock = crate::tools::lock(&format!("baseline-{}", self.name()))?;
        if !names.iter().all(|name| dir.join(name).exists()) {
            let what = format!("{} of {}", names.join(", "), self.version);
            step("build", &what, || self.build(profile, names, &dir))?;
        }
        Ok(Programs { dir, is_static })
    }

    /// Builds the programs of this earlier version. The build reuses the compiled dependencies of the current checkout,
    /// but stores its programs in a separate directory.
    fn build(&self, profile: BuildProfile, names: &[&str], bin: &Path) -> Result<()> {
        let work = self.dir().join("build");
        self.extract(&cmd::root(), &work)?;
        if profile != BuildProfile::Release {
            let [old, current] = [&work, &cmd::root()].map(|dir| fs::read_to_string(dir.join("Cargo.toml")));
            fs::write(work.join("Cargo.toml"), with_profiles_of(&old?, &current?))?;
        }
        let target = work.join("target");
        let mut command = profile.cargo("build")?;
        command.current_dir(&work).env("CARGO_TARGET_DIR", &target).env("CARGO_BUILD_BUILD_DIR", cmd::target_dir());
        // A quick build omits the Kubernetes client, which the operator and the plugin need in these tests.
        command.arg("--features=quorate-kubectl/kubernetes");
        cmd::run(command.arg("--quiet").args(names.iter().flat_map(|name| ["--bin", name])))?;
        for name in names {
            let partial = bin.join(name).with_extension("partial");
            copy(&target.join(profile.output_dir()?).join(name), &partial)?;
            fs::rename(&partial, bin.join(name))?;
        }
        fs::remove_dir_all(&work).with_context(|| format!("cannot remove {}", work.display()))
    }

    fn extract(&self, repository: &Path, into: &Path) -> Result<()> {
        let git = || Run::new("git", format!("reading commit {}", self.name())).dir(repository);
        ensure!(
            self.is_in(repository),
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

/// Replaces the `[profile]` tables of a workspace manifest with the `[profile]` tables of `other`. This relies on those
/// tables coming last in the manifest, which is true in every commit.
fn with_profiles_of(manifest: &str, other: &str) -> String {
    let profiles = |text: &str| text.find("\n[profile.").unwrap_or(text.len());
    [&manifest[..profiles(manifest)], &other[profiles(other)..]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_baseline_commit_is_reported_with_a_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let into = dir.path().join("source");
        let error = LATEST_RELEASE.extract(dir.path(), &into).unwrap_err().to_string();
        assert!(error.contains(LATEST_RELEASE.name()) && error.contains("git fetch --unshallow"), "{error}");
        assert!(!into.exists());
    }
}
