//! Installs prebuilt tools from conda-forge, if the machine has a conda client.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::run::{Run, step};
use super::{found, lock};
use crate::cmd::cache_dir;

/// If this environment variable is set, every tool is built from its Go module instead of being installed prebuilt.
const FROM_SOURCE_VARIABLE: &str = "QUORATE_TOOLS_FROM_SOURCE";
const INSTALL_LIMIT_SECONDS: u64 = 15 * 60;
const KUBERNETES_VERSION: &str = "1.34.3";
const MDBOOK_SPEC: &str = "mdbook=0.5.2";
pub const MDBOOK_MISSING: &str = "mdBook is missing: run `cargo install mdbook --locked --version 0.5.2`";

#[derive(Debug)]
pub struct CondaPackage {
    name: &'static str,
    pub version: &'static str,
    programs: &'static [&'static str],
}

const PACKAGES: [CondaPackage; 5] = [
    CondaPackage { name: "actionlint", version: "1.7.12", programs: &["actionlint"] },
    CondaPackage { name: "kubernetes-client", version: KUBERNETES_VERSION, programs: &["kubectl"] },
    CondaPackage { name: "kubernetes-helm", version: "4.2.0", programs: &["helm"] },
    CondaPackage {
        name: "kubernetes-server",
        version: KUBERNETES_VERSION,
        programs: &["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubeadm", "kubelet"],
    },
    CondaPackage { name: "minio-server", version: "2025.01.20.14.49.07", programs: &["minio"] },
];

/// Returns the path of a conda client, or `None` if source builds are requested. Conda is used only on x86-64 Linux,
/// the one platform for which the pinned versions are known to be published.
fn client() -> Option<PathBuf> {
    let is_wanted = cfg!(all(target_os = "linux", target_arch = "x86_64"))
        && std::env::var_os(FROM_SOURCE_VARIABLE).is_none_or(|value| value.is_empty());
    ["micromamba", "mamba", "conda"].into_iter().filter(|_| is_wanted).find_map(found)
}

/// Returns the conda package that provides a program, if that package can be installed on this machine.
pub fn package_of(program: &str) -> Option<&'static CondaPackage> {
    PACKAGES.iter().find(|package| package.programs.contains(&program)).filter(|_| client().is_some())
}

pub fn is_mdbook_available() -> bool {
    client().or_else(|| found("mdbook")).is_some()
}

/// Returns the pinned mdBook or, without a conda client, the one in `PATH`. It has its own environment, so that
/// rendering the manual does not download Kubernetes.
pub fn mdbook() -> Result<PathBuf> {
    if client().is_none() {
        return found("mdbook").context(MDBOOK_MISSING);
    }
    let dir = environment(&[MDBOOK_SPEC.to_owned()])
        .with_context(|| format!("set {FROM_SOURCE_VARIABLE}=1 to use an mdBook from PATH instead"))?;
    Ok(dir.join("bin/mdbook"))
}

impl CondaPackage {
    pub fn spec(&self) -> String {
        format!("{}={}", self.name, self.version)
    }

    pub fn install(&self, program: &str, path: &Path) -> Result<()> {
        let partial = path.with_extension("partial");
        // The packages share an environment, because each run of the client spends seconds reading the channel's index.
        let dir = environment(&PACKAGES.each_ref().map(CondaPackage::spec))
            .with_context(|| format!("set {FROM_SOURCE_VARIABLE}=1 to build these tools with Go instead"))?;
        crate::kind::copy(&dir.join("bin").join(program), &partial)?;
        fs::rename(&partial, path).with_context(|| format!("cannot move {} into place", path.display()))
    }
}

/// Returns the cached conda environment with these packages, and creates it if it is missing.
fn environment(specs: &[String]) -> Result<PathBuf> {
    let dir = cache_dir().join(format!("conda-{}", super::content_hash(specs.iter().map(String::as_bytes))));
    let _lock = lock("conda")?;
    if !dir.join("complete").exists() {
        if dir.exists() {
            fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
        }
        let create = Run::new(client().context("no conda client is in PATH")?, "installing from conda-forge")
            .args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix"])
            .arg(&dir)
            .args(specs);
        step("tools", &format!("installing {}", specs.join(", ")), || create.limit(INSTALL_LIMIT_SECONDS).run())?;
        super::write(&dir.join("complete"), "")?;
    }
    Ok(dir)
}
