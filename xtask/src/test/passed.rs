//! Remembers which test programs have passed, so that `cargo xtask test` does not repeat a deterministic test whose
//! inputs are unchanged.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::build::CargoExecutable;

/// The file that records a pass. Its modification time is the start of the run that passed.
fn marker(program: &CargoExecutable) -> PathBuf {
    program.path.with_extension("passed")
}

pub fn record(program: &CargoExecutable, started: SystemTime, has_passed: bool) -> io::Result<()> {
    File::create(marker(program))?.set_modified(if has_passed { started } else { SystemTime::UNIX_EPOCH })
}

/// Whether the program has passed since the last change to the program or to any file of its package.
pub fn is_current(program: &CargoExecutable) -> bool {
    let times = [&marker(program), &program.path, &program.dir].map(|path| last_change(path));
    matches!(times, [Ok(passed), Ok(built), Ok(edited)] if passed > built.max(edited))
}

/// The latest modification time of a file, or of a directory and its contents.
fn last_change(path: &Path) -> io::Result<SystemTime> {
    let metadata = fs::symlink_metadata(path)?;
    let mut latest = metadata.modified()?;
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            latest = latest.max(last_change(&entry?.path())?);
        }
    }
    Ok(latest)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_pass_counts_until_the_program_or_a_file_of_its_package_changes() {
        let root = tempfile::tempdir().unwrap();
        let (path, dir) = (root.path().join("tests-1234"), root.path().join("package"));
        let script = dir.join("scripts/first.txt");
        let program = CargoExecutable { package: String::new(), target: String::new(), is_test: true, path, dir };
        let minute = |number: u64| SystemTime::now() + Duration::from_secs(60 * number);
        let touch = |path: &Path, time| File::create(path).unwrap().set_modified(time).unwrap();
        fs::create_dir_all(script.parent().unwrap()).unwrap();
        touch(&program.path, minute(0));
        assert!(!is_current(&program));
        for (changed, at) in [(&script, 1), (&program.path, 3)] {
            record(&program, minute(at), true).unwrap();
            assert!(is_current(&program));
            touch(changed, minute(at + 1));
            assert!(!is_current(&program), "{} changed", changed.display());
        }
        record(&program, minute(5), false).unwrap();
        assert!(!is_current(&program), "the last run failed");
    }
}
