//! Prepares and checks the programs of one platform.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::platform::{LINUX_ARM64, PLATFORMS, ReleasePlatform};
use super::system::LIBRARIES_FILE;
use super::{Packaging, VERSION, file_names, header};
use crate::cmd::Programs;
use crate::kind::copy;
use crate::tools::run::Run;

/// The largest page size of arm64 kernels. jemalloc aborts on a kernel whose pages are larger than those it was
/// compiled for.
const ARM64_PAGE_BYTES: u64 = 64 << 10;
const PAGE_SIZE_SETTING: &str = "AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE";

/// Copies the host's programs without their debug sections. For a release, the symbols are kept so that backtraces are
/// readable.
pub fn strip(programs: &Programs, names: &[&str], into: &Path, packaging: Packaging) -> Result<()> {
    fs::create_dir_all(into).with_context(|| format!("cannot create {}", into.display()))?;
    let level = if packaging == Packaging::Release { "--strip-debug" } else { "--strip-all" };
    names.iter().try_for_each(|name| {
        let strip = Run::new("strip", format!("stripping {name}")).args([level, "-o"]);
        strip.arg(into.join(name)).arg(programs.dir.join(name)).run()
    })
}

/// Returns the platforms that have a subdirectory in `dir`. Any other entry is an error, so that no platform is
/// silently omitted.
pub fn platforms_in(dir: &Path) -> Result<Vec<ReleasePlatform>> {
    let (names, known) = (file_names(dir)?, PLATFORMS.map(|platform| platform.to_string()));
    let expected = format!("expected subdirectories named {}", known.join(", "));
    ensure!(!names.is_empty(), "--programs-from {} is empty; {expected}", dir.display());
    for name in &names {
        ensure!(known.contains(name), "--programs-from {} contains {name}; {expected}", dir.display());
    }
    Ok(PLATFORMS.into_iter().filter(|platform| names.contains(&platform.to_string())).collect())
}

/// Copies the programs of a platform and makes them executable, because CI workflow artifacts lose their file modes.
/// The contents are not modified, because on macOS they include a code signature.
pub fn import(platform: ReleasePlatform, from: &Path, into: &Path) -> Result<()> {
    check_headers(platform, from, Packaging::Release)?;
    for name in platform.programs() {
        copy(&from.join(name), &into.join(name))?;
        fs::set_permissions(into.join(name), Permissions::from_mode(0o755))?;
    }
    if platform.is_linux() {
        copy(&from.join(LIBRARIES_FILE), &into.join(LIBRARIES_FILE)).with_context(|| {
            format!("the C library of {platform} is unknown; build its programs with --programs-to")
        })?;
    }
    Ok(())
}

pub fn check_headers(platform: ReleasePlatform, dir: &Path, packaging: Packaging) -> Result<()> {
    for name in platform.programs() {
        let program = dir.join(name);
        let (header, shown) = (header::read(&program)?, program.display());
        ensure!(header.platform == platform, "{shown} is a program for {}, not for {platform}", header.platform);
        ensure!(
            !header.needs_loader || packaging == Packaging::Test,
            "{shown} is dynamically linked; build it with +crt-static"
        );
    }
    Ok(())
}

/// Runs the checks that need to execute a program. The host must be able to run the programs in `dir`.
pub fn check_runnable(platform: ReleasePlatform, dir: &Path, packaging: Packaging) -> Result<()> {
    for name in ["quorate-node", "quorate-operator"] {
        let run = Run::new(dir.join(name), format!("running {name}")).arg("--version");
        let ended = run.env("_RJEM_MALLOC_CONF", "stats_print:true").end()?;
        let version = ended.stdout.trim();
        ensure!(
            version.split_whitespace().any(|word| word == VERSION),
            "{name} is not version {VERSION}: it printed {version:?}"
        );
        if packaging == Packaging::Release && platform == LINUX_ARM64 {
            check_page_size(name, &ended.stderr)?;
        }
    }
    Ok(())
}

fn check_page_size(name: &str, allocator_report: &str) -> Result<()> {
    let page_bytes: u64 = allocator_report
        .lines()
        .find_map(|line| line.strip_prefix("Page size: ")?.parse().ok())
        .with_context(|| format!("the allocator of {name} did not report its page size"))?;
    ensure!(
        page_bytes >= ARM64_PAGE_BYTES,
        "{name} would abort on kernels with a page size above {page_bytes} bytes; build it with {PAGE_SIZE_SETTING}=16"
    );
    Ok(())
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::release::platform::{DARWIN_ARM64, LINUX_AMD64};
    use crate::tools::write;

    /// Writes example programs for a platform without the executable bit, as in a downloaded workflow artifact.
    pub fn write_examples(platform: ReleasePlatform, dir: &Path) {
        write(&dir.join(LIBRARIES_FILE), "[]").unwrap();
        for name in platform.programs() {
            write(&dir.join(name), header::tests::example(platform, false)).unwrap();
        }
    }

    #[test]
    fn import_rejects_programs_that_are_missing_dynamically_linked_or_for_another_platform() {
        let dir = tempfile::tempdir().unwrap();
        let (from, into) = (dir.path().join("from"), dir.path().join("into"));
        let error = || format!("{:#}", import(LINUX_ARM64, &from, &into).unwrap_err());
        write_examples(LINUX_ARM64, &from);
        fs::remove_file(from.join(LIBRARIES_FILE)).unwrap();
        assert!(error().contains("--programs-to"), "{}", error());
        fs::remove_file(from.join("quoratectl")).unwrap();
        assert!(error().contains("from/quoratectl"), "{}", error());
        for (platform, needs_loader, expected) in [
            (LINUX_AMD64, false, "quoratectl is a program for linux-amd64, not for linux-arm64"),
            (DARWIN_ARM64, false, "quoratectl is a program for darwin-arm64, not for linux-arm64"),
            (LINUX_ARM64, true, "quoratectl is dynamically linked"),
        ] {
            write(&from.join("quoratectl"), header::tests::example(platform, needs_loader)).unwrap();
            assert!(error().contains(expected), "{}", error());
        }
        check_headers(LINUX_ARM64, &from, Packaging::Test).unwrap();
    }

    #[test]
    fn a_directory_for_an_unknown_platform_causes_an_error() {
        let dir = tempfile::tempdir().unwrap();
        assert!(platforms_in(dir.path()).is_err());
        fs::create_dir(dir.path().join("darwin-arm64")).unwrap();
        assert_eq!(platforms_in(dir.path()).unwrap(), [DARWIN_ARM64]);
        fs::create_dir(dir.path().join("linux-aarch64")).unwrap();
        assert!(platforms_in(dir.path()).unwrap_err().to_string().contains("linux-aarch64"));
    }

    #[test]
    fn arm64_builds_support_the_largest_memory_page_size() {
        check_page_size("node", "Quantum size: 16\nPage size: 65536\n").unwrap();
        assert!(check_page_size("node", "Page size: 4096\n").unwrap_err().to_string().contains(PAGE_SIZE_SETTING));
        assert!(check_page_size("node", "").is_err());
        for (file, separator) in [("Dockerfile", "="), (".github/workflows/programs.yaml", ": ")] {
            let text = fs::read_to_string(crate::cmd::root().join(file)).unwrap();
            assert!(text.contains(&format!("{PAGE_SIZE_SETTING}{separator}16")), "{file}");
        }
    }
}
