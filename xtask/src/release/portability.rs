//! Runs the programs on systems that differ from the one that builds them: Debian 13, and arm64 under QEMU.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::platform::{LINUX_ARM64, ReleasePlatform};
use super::{CTL, Packaging, programs};
use crate::build::{JEMALLOC_TEST_FLAGS, STATIC_FLAGS};
use crate::cmd::{self, Programs};
use crate::tools::run::{Run, step};
use crate::{kind, suite, tools};

const EMULATOR: &str = "qemu-aarch64";
const CROSS_COMPILER: &str = "aarch64-linux-gnu-gcc";
pub const ARM64_PACKAGES: [(&str, &str); 2] =
    [(CROSS_COMPILER, "gcc-aarch64-linux-gnu libc6-dev-arm64-cross"), (EMULATOR, "qemu-user")];
pub const ARM64_TARGET_MISSING: &str =
    "Rust's library for arm64 is missing: run `rustup target add aarch64-unknown-linux-gnu`";
/// The packages that read and write a member's files.
const STORAGE_PACKAGES: [&str; 4] = ["quorate-log", "quorate-datadir", "quorate-backup", "quorate-register"];

/// Runs `e2e/rig/name-services.sh` with the released programs, in a Debian 13 root that has systemd's name service
/// modules.
pub fn on_debian_13() -> Result<()> {
    let host = ReleasePlatform::host()?;
    let built = cmd::release_programs(&host.programs())?;
    let root = kind::debian_root("trixie", "libnss-myhostname,libnss-systemd,iproute2")?;
    let work = tempfile::tempdir()?;
    programs::check_headers(host, &built.dir, Packaging::Release)?;
    programs::strip(&built, &host.programs(), work.path(), Packaging::Release)?;
    fs::copy(cmd::root().join("e2e/rig/name-services.sh"), work.path().join("test.sh"))?;
    fs::copy("/etc/ssl/certs/ca-certificates.crt", work.path().join("ca-certificates.crt"))?;
    // The namespaces have no network except loopback, and their mounts and processes end with the script.
    let enter = r#"mount --bind "$1" "$0/mnt" && mount --rbind /dev "$0/dev" && mount -t proc proc "$0/proc" \
                   && exec chroot "$0" env -i PATH=/mnt:/usr/bin:/usr/sbin bash /mnt/test.sh"#;
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "sh", "-c", enter]);
    cmd::run(unshare.arg(root).arg(work.path()))
}

pub fn has_arm64_target() -> bool {
    let libraries = cmd::output(Command::new("rustc").args(["--print=target-libdir", "--target", LINUX_ARM64.triple]));
    libraries.is_ok_and(|dir| Path::new(dir.trim()).is_dir())
}

/// A Cargo command that compiles for arm64, and runs the results under QEMU. They are linked as in a release.
fn cross_cargo(subcommand: &str, packages: &[&str]) -> Command {
    let mut command = cmd::cargo();
    command.args([subcommand, "--locked", "--target", LINUX_ARM64.triple]);
    command.args(packages.iter().flat_map(|package| ["--package", package]));
    command.envs([("RUSTFLAGS", STATIC_FLAGS), ("CARGO_INCREMENTAL", "0")]);
    command.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", CROSS_COMPILER);
    command.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER", EMULATOR);
    command
}

/// Builds the released programs for arm64. Then runs the local suite with its operator and members, and the storage
/// tests.
pub fn on_arm64(native: &Programs) -> Result<()> {
    cmd::run(cross_cargo("build", &LINUX_ARM64.packages()).env("EXTRA_CFLAGS", JEMALLOC_TEST_FLAGS).arg("--bins"))?;
    let built = cmd::target_dir().join(LINUX_ARM64.triple).join("debug");
    programs::check_headers(LINUX_ARM64, &built, Packaging::Release)?;
    let launchers = tempfile::tempdir()?;
    let emulated = Programs { dir: launchers.path().to_owned(), is_static: false };
    for name in LINUX_ARM64.programs() {
        let launcher = emulated.dir.join(name);
        tools::write(&launcher, format!("#!/bin/sh\nexec {EMULATOR} '{}' \"$@\"\n", built.join(name).display()))?;
        fs::set_permissions(launcher, Permissions::from_mode(0o755))?;
    }
    step("arm64", "versions and page size", || {
        let version = Run::new(emulated.dir.join(CTL), "running quoratectl").arg("--version").output()?;
        ensure!(version.contains(super::VERSION), "{CTL} printed the version {version:?}");
        programs::check_runnable(LINUX_ARM64, &emulated.dir, Packaging::Release)
    })?;
    kind::copy(&native.e2e(), &emulated.e2e())?;
    suite::local_suite(&emulated, None)?;
    cmd::run(cross_cargo("test", &STORAGE_PACKAGES).args(["--tests", "--no-fail-fast"]))
}
