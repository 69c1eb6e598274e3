//! The platforms that a release supports, and the programs that each one gets.

use std::env::consts::{ARCH, OS};
use std::fmt;

use anyhow::{Result, bail};

use super::{IMAGE_PROGRAMS, LINUX_PACKAGES, PLUGIN, VERSION};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReleasePlatform {
    /// The operating system and architecture, as OCI and krew name them.
    pub os: &'static str,
    pub arch: &'static str,
    /// The Rust target.
    pub triple: &'static str,
}

pub const LINUX_AMD64: ReleasePlatform = ReleasePlatform::new("linux", "amd64", "x86_64-unknown-linux-gnu");
pub const LINUX_ARM64: ReleasePlatform = ReleasePlatform::new("linux", "arm64", "aarch64-unknown-linux-gnu");
pub const DARWIN_AMD64: ReleasePlatform = ReleasePlatform::new("darwin", "amd64", "x86_64-apple-darwin");
pub const DARWIN_ARM64: ReleasePlatform = ReleasePlatform::new("darwin", "arm64", "aarch64-apple-darwin");
pub const PLATFORMS: [ReleasePlatform; 4] = [LINUX_AMD64, LINUX_ARM64, DARWIN_AMD64, DARWIN_ARM64];

impl ReleasePlatform {
    const fn new(os: &'static str, arch: &'static str, triple: &'static str) -> ReleasePlatform {
        ReleasePlatform { os, arch, triple }
    }

    /// Returns the host's platform. The host must run Linux, because packaging needs GNU tar and the system's CA
    /// bundle.
    pub fn host() -> Result<ReleasePlatform> {
        match (OS, ARCH) {
            ("linux", "x86_64") => Ok(LINUX_AMD64),
            ("linux", "aarch64") => Ok(LINUX_ARM64),
            (os, arch) => bail!("cannot package a release on {os}/{arch}; use Linux on x86_64 or aarch64"),
        }
    }

    pub fn is_linux(self) -> bool {
        self.os == "linux"
    }

    pub fn programs(self) -> Vec<&'static str> {
        if self.is_linux() { IMAGE_PROGRAMS.into() } else { vec!["quoratectl", PLUGIN] }
    }

    /// The packages that build [`Self::programs`].
    pub fn packages(self) -> Vec<&'static str> {
        if self.is_linux() { LINUX_PACKAGES.into() } else { vec!["quorate-ctl", "quorate-kubectl"] }
    }

    pub fn file_name(self, stem: &str, extension: &str) -> String {
        format!("{stem}-{VERSION}-{self}.{extension}")
    }

    pub fn plugin_archive(self) -> String {
        self.file_name(PLUGIN, "tar.gz")
    }

    pub fn kubeadm_image_archive(self) -> String {
        self.file_name("quorate-kubeadm-image", "tar")
    }

    pub fn image_archive(self) -> String {
        self.file_name("quorate-image", "tar")
    }
}

impl fmt::Display for ReleasePlatform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.os, self.arch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_release_workflow_builds_every_platform() {
        let workflow = std::fs::read_to_string(crate::cmd::root().join(".github/workflows/programs.yaml")).unwrap();
        for platform in PLATFORMS {
            assert!(workflow.contains(&format!("platform: {platform},")), "{platform}");
        }
        assert!(workflow.contains(&format!(" -p {}\n", DARWIN_ARM64.packages().join(" -p "))));
        assert!(workflow.contains(&format!("for program in {}; do", DARWIN_ARM64.programs().join(" "))));
    }
}
