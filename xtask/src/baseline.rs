//! Builds earlier versions of Quorate from git history and caches them for compatibility tests.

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

/// The release from which the second test tier upgrades.
pub const LATEST_RELEASE: Baseline = RELEASE_0_6;
pub const RELEASE_0_6: Baseline = Baseline { commit: "8b9fbb0be83605024be3e9fefdb2bf029e71fd99", version: "0.6" };
pub const RELEASE_0_5: Baseline = Baseline { commit: "f5cca2f3e5363a1e9d3621438bea5a7e356eabdd", version: "0.5" };
pub const RELEASE_0_4: Baseline = Baseline { commit: "30add8ed08c17c25e7fc72a4b3694f890cba7a61", version: "0.4" };
pub const RELEASE_0_3: Baseline = Baseline { commit: "e9a9ecd58d24b0e90d2006cb46ef43a835d0ed9a", version: "0.3" };
pub const RELEASE_0_1: Baseline = Baseline { commit: "de912f3a59c99a65d9a64488c6340b290d706548", version: "0.1" };
/// A development build from before 0.1. Its data must remain readable, but its members cannot run in the same cluster
/// as members of a released version.
pub const PRERELEASE: Baseline = Baseline { commit: "c8fc396dec649e1545cb5490d81d0abcae69e4a8", version: "pre-0.1" };
pub const BASELINES: [Baseline; 6] = [PRERELEASE, RELEASE_0_1, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6];

/// Finds a release by its version or short commit hash.
pub fn release_named(name: &str) -> Option<&'static Baseline> {
    BASELINES[1..].iter().find(|release| [release.version, release.name()].contains(&name))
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
        // Since 0.4, a quick build omits the Kubernetes client, which the operator and the plugin need in these tests.
        if fs::read_to_string(work.join("operator/Cargo.toml"))?.contains("\nkubernetes = [") {
            command.arg("--features=quorate-kubectl/kubernetes");
        }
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
        let error = RELEASE_0_1.extract(dir.path(), &into).unwrap_err().to_string();
        assert!(error.contains("de912f3") && error.contains("git fetch --unshallow"), "{error}");
        assert!(!into.exists());
    }
}
