//! Records under which inputs each test part has passed, so that `test --full` resumes where it stopped.
//!
//! The inputs of a part are the contents of the source files that can affect it, the versions of the toolchains, and
//! the environment variables that change what it tests. Modification times do not count, so a record survives a change
//! of branch and back.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::cmd;
use crate::tools::{self, content_hash};

/// The source files that can affect a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartInputs {
    /// Every file.
    Tree,
    /// Every file except the manual.
    Code,
    /// The files of a package and of the workspace packages that it depends on.
    Package(&'static str),
    /// Every file, and the current commit.
    Commit,
}

/// The paths that affect every part.
const BUILD_FILES: [&str; 5] = ["Cargo.toml", "Cargo.lock", "rust-toolchain.toml", ".cargo", "xtask"];
/// Directories that tools create in the checkout.
const GENERATED: [&str; 8] =
    [".git", ".quorate", "target", "node_modules", "__pycache__", ".mypy_cache", ".pytest_cache", ".ruff_cache"];
const TOOLCHAINS: [(&str, &str); 4] = [("rustc", "-V"), ("go", "version"), ("python3", "-V"), ("node", "--version")];
const VARIABLE_PREFIXES: [&str; 5] = ["QUORATE_", "TEST_", "ALL_FAULTS", "PROPTEST_", "RUSTFLAGS"];

/// The state of the checkout and of the machine at one moment.
#[derive(Debug)]
pub struct InputSnapshot {
    /// The hash of each file, by its path in the checkout.
    files: BTreeMap<PathBuf, String>,
    machine: String,
}

impl InputSnapshot {
    /// Returns `None` if results must not be recorded or reused: in CI, and with programs that were not built from the
    /// checkout.
    pub fn take() -> Result<Option<InputSnapshot>> {
        let variables: BTreeMap<String, String> = std::env::vars_os()
            .map(|(name, value)| (name.display().to_string(), value.display().to_string()))
            .collect();
        if variables.keys().any(|name| name == "CI" || name.starts_with("QUORATE_PROGRAMS")) {
            return Ok(None);
        }
        let is_relevant = |name: &str| VARIABLE_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        let variables: Vec<_> = variables.iter().filter(|(name, _)| is_relevant(name)).collect();
        let versions = TOOLCHAINS.map(|(program, flag)| cmd::output(Command::new(program).arg(flag)).ok());
        InputSnapshot::of(&cmd::root(), format!("{variables:?} {versions:?} {}", tools::kubernetes_version()?))
            .map(Some)
    }

    fn of(root: &Path, machine: String) -> Result<InputSnapshot> {
        let (mut files, mut pending) = (BTreeMap::new(), vec![root.to_owned()]);
        while let Some(dir) = pending.pop() {
            for entry in fs::read_dir(&dir).with_context(|| format!("cannot list {}", dir.display()))? {
                let entry = entry?;
                let path = entry.path();
                if GENERATED.iter().any(|name| entry.file_name() == *name) || path == cmd::target_dir() {
                    continue;
                }
                if entry.file_type()?.is_dir() {
                    pending.push(path);
                } else {
                    // An editor's temporary file can vanish before it is read.
                    let content = fs::read(&path).unwrap_or_default();
                    files.insert(path.strip_prefix(root)?.to_owned(), content_hash([&content[..]]));
                }
            }
        }
        Ok(InputSnapshot { files, machine })
    }

    pub fn fingerprint(&self, inputs: PartInputs) -> Result<String> {
        let (mut directories, mut commit) = (BTreeSet::new(), String::new());
        match inputs {
            PartInputs::Package(name) => directories = package_directories(name)?,
            PartInputs::Commit => {
                commit = cmd::output(Command::new("git").args(["rev-parse", "HEAD"]).current_dir(cmd::root()))?;
            }
            PartInputs::Tree | PartInputs::Code => {}
        }
        let is_input = |path: &Path| match inputs {
            PartInputs::Tree | PartInputs::Commit => true,
            PartInputs::Code => !is_manual(path),
            PartInputs::Package(_) => directories
                .iter()
                .map(PathBuf::as_path)
                .chain(BUILD_FILES.map(Path::new))
                .any(|dir| path.starts_with(dir)),
        };
        let files = self.files.iter().filter(|(path, _)| is_input(path));
        let parts = files.flat_map(|(path, hash)| [path.as_os_str().as_encoded_bytes(), hash.as_bytes()]);
        Ok(content_hash(parts.chain([self.machine.as_bytes(), commit.as_bytes()])))
    }
}

fn is_manual(path: &Path) -> bool {
    path.starts_with("docs") || (path.components().count() == 1 && path.extension().is_some_and(|end| end == "md"))
}

/// The directories of a package and of its dependencies in the workspace, including those of its tests.
fn package_directories(name: &str) -> Result<BTreeSet<PathBuf>> {
    let tree = cmd::output(cmd::cargo().args(["tree", "--locked", "--prefix=none", "--package", name]))?;
    let directory = |line: &str| {
        let path = line.trim_end_matches(" (*)").split_once(" (")?.1.strip_suffix(')')?;
        Some(Path::new(path).strip_prefix(cmd::root()).ok()?.to_owned())
    };
    Ok(tree.lines().filter_map(directory).collect())
}

fn record_path(part: &str) -> PathBuf {
    cmd::target_dir().join("passed").join(part)
}

pub fn has_passed(part: &str, fingerprint: &str) -> bool {
    fs::read_to_string(record_path(part)).is_ok_and(|recorded| recorded == fingerprint)
}

/// Records a pass, or with `None`, forgets the last one.
pub fn record(part: &str, fingerprint: Option<&str>) -> Result<()> {
    tools::write(&record_path(part), fingerprint.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_changes_the_fingerprint_of_exactly_the_parts_that_it_can_affect() {
        let root = tempfile::tempdir().unwrap();
        let fingerprints = |machine: &str| {
            let snapshot = InputSnapshot::of(root.path(), machine.to_owned()).unwrap();
            [PartInputs::Tree, PartInputs::Code, PartInputs::Package("quorate-sim")]
                .map(|inputs| snapshot.fingerprint(inputs).unwrap())
        };
        let mut before = fingerprints("rustc 1");
        for (file, content, expected) in [
            ("node/raft/src/lib.rs", "new", [true, true, true]),
            ("node/raft/src/lib.rs", "edited", [true, true, true]),
            ("node/raft/src/lib.rs", "edited", [false, false, false]),
            ("Cargo.lock", "new", [true, true, true]),
            ("node/src/lib.rs", "new", [true, true, false]),
            ("clients/python/README.md", "new", [true, true, false]),
            ("docs/tutorial.md", "new", [true, false, false]),
            ("README.md", "new", [true, false, false]),
            ("target/reports/unit.log", "new", [false, false, false]),
        ] {
            tools::write(&root.path().join(file), content).unwrap();
            let after = fingerprints("rustc 1");
            assert_eq!([0, 1, 2].map(|at| before[at] != after[at]), expected, "{file}");
            before = after;
        }
        assert!(fingerprints("rustc 2").iter().all(|fingerprint| !before.contains(fingerprint)));
    }
}
