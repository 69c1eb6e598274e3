//! Writes and builds the mutated copy of the source tree.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use super::checks::{MutantCheck, SIMULATOR};
use super::edits;
use super::table::MutantTable;
use crate::build::CargoExecutable;
use crate::cmd;

pub struct MutatedTree {
    /// The directory that contains `source` and `target`. Its path is stable, so that later runs rebuild only what
    /// changed.
    dir: PathBuf,
}

impl MutatedTree {
    /// Copies the files that Git does not ignore, and applies every edit in the table.
    pub fn write(table: &MutantTable) -> Result<MutatedTree> {
        let root = cmd::root();
        let read = |file: &str| fs::read_to_string(root.join(file)).with_context(|| format!("cannot read {file}"));
        let mut mutated = BTreeMap::new();
        let mut crate_roots = BTreeSet::new();
        for (file, edits) in table.edits_by_file() {
            let text = edits::apply(&read(file)?, &edits).with_context(|| format!("cannot edit {file}"))?;
            mutated.insert(file.to_owned(), text);
            let (package, _) = file.split_once("/src/").with_context(|| format!("{file} is not under src/"))?;
            crate_roots.insert(format!("{package}/src/lib.rs"));
        }
        for file in crate_roots {
            let text = mutated.remove(&file).map_or_else(|| read(&file), Ok)?;
            mutated.insert(file, edits::add_switch(&text));
        }

        let tree = MutatedTree { dir: cmd::target_dir().join("mutants") };
        let mut list = Command::new("git");
        list.current_dir(&root).args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
        let mut copies = BTreeSet::new();
        for file in cmd::output(&mut list)?.split('\0').filter(|file| root.join(file).is_file()) {
            let bytes = mutated.remove(file).map_or_else(|| fs::read(root.join(file)), |text| Ok(text.into_bytes()));
            let copy = tree.source().join(file);
            bytes.and_then(|bytes| write_if_changed(&copy, &bytes)).with_context(|| format!("cannot copy {file}"))?;
            copies.insert(copy);
        }
        remove_others(&tree.source(), &copies).context("cannot remove obsolete files from the mutated tree")?;
        Ok(tree)
    }

    fn source(&self) -> PathBuf {
        self.dir.join("source")
    }

    /// Builds the simulator and the test programs that the checks need. Returns them by package and target.
    pub fn build(&self, checks: &BTreeSet<&MutantCheck>) -> Result<BTreeMap<(String, String), CargoExecutable>> {
        let mut command = cmd::cargo();
        command.current_dir(self.source()).stderr(Stdio::inherit());
        command.args([
            "build",
            "--profile=test",
            "--locked",
            "--keep-going",
            "--message-format=json-render-diagnostics",
        ]);
        command.args(["--package", SIMULATOR, "--bin", SIMULATOR]);
        let targets = checks.iter().filter_map(|check| match check {
            MutantCheck::Test { package, target, .. } => Some(["--package", package, "--test", target]),
            MutantCheck::Sim { .. } => None,
        });
        command.args(targets.collect::<BTreeSet<_>>().into_iter().flatten());
        // Share the build directory with ordinary builds, to reuse the compiled third-party crates. Cargo caches
        // workspace crates separately for each compiler wrapper, so set a wrapper that does nothing to keep mutated and
        // ordinary artifacts apart.
        command.env("CARGO_BUILD_BUILD_DIR", cmd::target_dir()).env("RUSTC_WORKSPACE_WRAPPER", "env");
        command.env("CARGO_TARGET_DIR", self.dir.join("target"));
        let messages = cmd::output(&mut command)?;
        let programs = messages.lines().filter_map(CargoExecutable::parse);
        Ok(programs.map(|program| ((program.package.clone(), program.target.clone()), program)).collect())
    }
}

/// Writes a file only if its contents differ, so that an unchanged file keeps its modification time and Cargo does not
/// rebuild it.
fn write_if_changed(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    if fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, bytes)
}

fn remove_others(dir: &Path, keep: &BTreeSet<PathBuf>) -> std::io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_others(&entry.path(), keep)?;
        } else if !keep.contains(&entry.path()) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
