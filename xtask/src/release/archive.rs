//! Reproducible tar archives and their digests.

use std::path::Path;

use anyhow::{Context, Result};

use crate::tools::run::Run;

const LIMIT_SECONDS: u64 = 600;
pub const DEFAULT_LEVEL: u8 = 6;
pub const FASTEST_LEVEL: u8 = 1;

/// Archives the contents of `dir`, with gzip if the name ends in `gz`. The result does not depend on
/// timestamps, owners or the umask.
pub fn create(dir: &Path, archive: &Path) -> Result<()> {
    create_at_level(dir, archive, DEFAULT_LEVEL)
}

/// As [`create`], with a gzip compression level.
pub fn create_at_level(dir: &Path, archive: &Path, level: u8) -> Result<()> {
    let compress =
        archive.to_string_lossy().ends_with("gz").then(|| format!("--use-compress-program=gzip -n -{level}"));
    Run::new("tar", format!("writing {}", archive.display()))
        .args(["--create", "--format=ustar", "--sort=name", "--mtime=2000-01-01T00:00:00Z"])
        .args(["--owner=0", "--group=0", "--numeric-owner", "--mode=u=rwX,go=rX,a-s"])
        .args(compress)
        .arg("--file")
        .arg(archive)
        .arg("--directory")
        .arg(dir)
        .args(super::file_names(dir)?)
        .limit(LIMIT_SECONDS)
        .run()
}

pub fn sha256(file: &Path) -> Result<String> {
    let line = Run::new("sha256sum", format!("hashing {}", file.display())).arg(file).output()?;
    Ok(line.split_whitespace().next().context("sha256sum printed nothing")?.to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs::{File, Permissions};
    use std::os::unix::fs::PermissionsExt;
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn archives_ignore_timestamps_and_the_umask_but_keep_the_executable_bit() {
        let digest = |seconds, mode| {
            let dir = tempfile::tempdir().unwrap();
            let file = File::create(dir.path().join("file")).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
            file.set_permissions(Permissions::from_mode(mode)).unwrap();
            create(dir.path(), &dir.path().join("a.tgz")).unwrap();
            sha256(&dir.path().join("a.tgz")).unwrap()
        };
        assert_eq!(digest(1, 0o600), digest(2_000_000_000, 0o664));
        assert_ne!(digest(1, 0o600), digest(1, 0o700));
    }
}
