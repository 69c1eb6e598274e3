//! Builds the programs that a suite needs, from the Go module proxy and the crate registry.

use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::Value;

use super::{ConformanceSuite, ConformanceTarget};
use crate::tools::run::{Run, step};
use crate::{cmd, tools};

const ETCD_TESTS: &str = "go.etcd.io/etcd/tests/v3";
const KUBERNETES_STORAGE: &str = "k8s.io/apiserver/pkg/storage";
/// Kubernetes 1.38 needs a newer Go than the other modules.
const STORAGE_TOOLCHAIN: &str = "go1.27.3";
const BUILD_LIMIT_SECONDS: u64 = 45 * 60;
/// The manifest of a dummy package whose only purpose is to make Cargo download the crate under test.
const CRATE_MANIFEST: &str = r#"
package = { name = "download", edition = "2024" }
lib = { path = "unused.rs" }
dependencies = { etcd-client = "=0.21.1" }
workspace = {}
"#;

/// The name of a program in `-bin-dir`, and its path.
pub(super) type NamedProgram = (String, PathBuf);

pub(super) fn work_dir() -> PathBuf {
    cmd::cache_dir().join("conformance")
}

/// Builds the programs for a suite and server. The suite's test program is named `suite`.
pub(super) fn build(suite: ConformanceSuite, target: ConformanceTarget) -> Result<Vec<NamedProgram>> {
    let mut programs = vec![("suite".into(), go_tests(suite)?), ("etcdctl".into(), tools::etcdctl()?)];
    match target {
        ConformanceTarget::Etcd => programs.push(("etcd".into(), tools::etcd()?)),
        ConformanceTarget::Quorate => {
            let (node, export) = cmd::build_example("export_log")?;
            programs.extend([("etcd".into(), node), ("export_log".into(), export)]);
        }
    }
    match suite {
        ConformanceSuite::Common
        | ConformanceSuite::Robustness
        | ConformanceSuite::KubernetesStorage
        | ConformanceSuite::KubernetesCache => {}
        ConformanceSuite::EtcdClient => programs.extend(step("conformance", "building etcd-client", crate_tests)?),
        ConformanceSuite::Kubernetes => programs.push(("kube-apiserver".into(), tools::kube_apiserver()?)),
        ConformanceSuite::KubernetesE2e => {
            for path in tools::newest_kubernetes()? {
                programs.push((path.file_name().unwrap_or_default().to_string_lossy().into_owned(), path));
            }
        }
    }
    Ok(programs)
}

/// The directory with the certificates of etcd's tests.
pub(super) fn fixtures() -> Result<PathBuf> {
    let module = go("conformance").args(["list", "-m", "-f", "{{.Dir}}", ETCD_TESTS]).output()?;
    Ok(PathBuf::from(module.trim()).join("fixtures"))
}

fn go(module: &str) -> Run {
    let run = Run::new("go", "building the conformance suites").dir(cmd::root().join("e2e/rig/go").join(module));
    run.env("CGO_ENABLED", "0").env("GOWORK", "off").limit(BUILD_LIMIT_SECONDS)
}

/// Builds a suite's Go test program. Those that use etcd's tests have etcd's compiler flags, and share its cache.
fn go_tests(suite: ConformanceSuite) -> Result<PathBuf> {
    tools::require_go()?;
    let storage = || go("storage").env("GOTOOLCHAIN", STORAGE_TOOLCHAIN).args(["test", tools::QUICK_GO_FLAGS]);
    let etcd = || go("conformance").args(["test", "-tags=e2e"]);
    let (go_test, file, package) = match suite {
        ConformanceSuite::Common => (etcd(), "common.test", format!("{ETCD_TESTS}/common")),
        ConformanceSuite::KubernetesStorage => (storage(), "storage.test", format!("{KUBERNETES_STORAGE}/etcd3")),
        ConformanceSuite::KubernetesCache => {
            (storage(), "cache.test", format!("{KUBERNETES_STORAGE}/cacher/delegator"))
        }
        _ => (etcd(), "conformance.test", ".".to_owned()),
    };
    let path = work_dir().join(file);
    let flags = ["-mod=readonly", "-vet=off", "-trimpath", "-buildvcs=false", "-ldflags=-s -w"];
    let build = go_test.arg("-c").args(flags).arg("-o").arg(&path).arg(package);
    step("conformance", &format!("building {file}"), || build.run())?;
    Ok(path)
}

fn crate_tests() -> Result<Vec<NamedProgram>> {
    let dir = work_dir().join("etcd-client-build");
    let download = dir.join("download/Cargo.toml");
    tools::write(&download, CRATE_MANIFEST)?;
    let metadata = cmd::output(cmd::cargo().args(["metadata", "--format-version=1", "--manifest-path"]).arg(download))?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let package = metadata["packages"].as_array().into_iter().flatten().find(|found| found["name"] == "etcd-client");
    let manifest =
        package.and_then(|package| package["manifest_path"].as_str()).context("cargo found no etcd-client")?;
    let messages = cmd::output(
        cmd::cargo()
            .args(["test", "--no-run", "--locked", "--test=client", "--test=namespace", "--message-format=json"])
            .args(["--manifest-path", manifest])
            .env("CARGO_TARGET_DIR", &dir)
            .envs([("CARGO_PROFILE_DEV_DEBUG", "0"), ("CARGO_INCREMENTAL", "0")]),
    )?;
    let executable = |line| {
        let message: Value = serde_json::from_str(line).ok()?;
        Some((format!("crate-{}", message["target"]["name"].as_str()?), message["executable"].as_str()?.into()))
    };
    Ok(messages.lines().filter_map(executable).collect())
}
