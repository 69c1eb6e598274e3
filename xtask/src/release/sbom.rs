//! A CycloneDX bill of materials for the released programs and images.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::VERSION;
use super::platform::ReleasePlatform;
use super::system::SystemPackage;
use crate::cmd;

const ROOT: &str = "quorate";

pub fn generate(platform: ReleasePlatform, system: &[SystemPackage]) -> Result<Value> {
    let mut tree = cmd::cargo();
    tree.args([
        "tree",
        "--locked",
        "--color=never",
        "--edges=normal,no-proc-macro",
        "--prefix=depth",
        "--format=|{p}|{l}|",
    ]);
    tree.args(["--target", platform.triple]);
    // Select the same packages as the build, because the selection determines the features of shared dependencies.
    let packages = platform.packages();
    tree.args(packages.iter().flat_map(|package| ["-p", package]));
    let tree = cmd::output(&mut tree)?;
    let lock = std::fs::read_to_string(cmd::root().join("Cargo.lock"))?;
    let rustc = cmd::output(Command::new("rustc").arg("--version").current_dir(cmd::root()))?;
    let rust = rustc.split(' ').nth(1).with_context(|| format!("rustc --version printed {rustc:?}"))?;
    let mut others = vec![component(&format!("pkg:generic/rust-std@{rust}"), "rust-std", rust, "MIT OR Apache-2.0")];
    others.extend(system.iter().map(|one| component(&one.purl(), &one.name, &one.version, &one.license)));
    document(&tree, &lock, &packages, others)
}

/// Returns the name and version of each crate in an SBOM.
pub fn crates(sbom: &Value) -> impl Iterator<Item = (&str, &str)> {
    let components = sbom["components"].as_array().into_iter().flatten();
    let crates = components.filter(|one| one["purl"].as_str().is_some_and(|purl| purl.starts_with("pkg:cargo/")));
    crates.filter_map(|one| one["name"].as_str().zip(one["version"].as_str()))
}

fn component(purl: &str, name: &str, version: &str, license: &str) -> Value {
    let mut component = json!({"type": "library", "bom-ref": purl, "purl": purl, "name": name, "version": version});
    if !license.is_empty() {
        // Older crates separate alternative licenses with a slash, which is not valid SPDX.
        let expression = license.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
        component["licenses"] = json!([{"expression": expression}]);
    }
    component
}

/// Describes `packages`, the crates that they depend on, and the components in `others`, which are not crates.
fn document(tree: &str, lock: &str, packages: &[&str], others: Vec<Value>) -> Result<Value> {
    let mut components = BTreeMap::new();
    let mut edges = BTreeMap::<String, BTreeSet<String>>::new();
    let mut ancestors = vec![ROOT.to_owned()];
    for line in tree.lines().filter(|line| !line.is_empty()) {
        let (depth, name, version, license) = parse(line).with_context(|| format!("cargo tree printed {line:?}"))?;
        let purl = format!("pkg:cargo/{name}@{}", version.replace('+', "%2B"));
        let mut component = component(&purl, name, version, license);
        if let Some(checksum) = checksum(lock, name, version) {
            component["hashes"] = json!([{"alg": "SHA-256", "content": checksum}]);
        }
        components.insert(purl.clone(), component);
        ancestors.truncate(depth + 1);
        if depth > 0 || packages.contains(&name) {
            edges.entry(ancestors[depth].clone()).or_default().insert(purl.clone());
        }
        edges.entry(purl.clone()).or_default();
        ancestors.push(purl);
    }
    for other in others {
        let purl = other["purl"].as_str().context("a component has no package URL")?.to_owned();
        edges.entry(ROOT.to_owned()).or_default().insert(purl.clone());
        components.insert(purl, other);
    }
    let (mut linked, mut pending) = (BTreeSet::new(), vec![ROOT.to_owned()]);
    while let Some(purl) = pending.pop() {
        if linked.insert(purl.clone()) {
            pending.extend(edges.get(&purl).into_iter().flatten().cloned());
        }
    }
    components.retain(|purl, _| linked.contains(purl));
    edges.retain(|purl, _| linked.contains(purl));
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": {"type": "application", "bom-ref": ROOT, "name": ROOT, "version": VERSION}},
        "components": components.into_values().collect::<Value>(),
        "dependencies": edges.iter().map(|(from, to)| json!({"ref": from, "dependsOn": to})).collect::<Value>(),
    }))
}

fn parse(line: &str) -> Option<(usize, &str, &str, &str)> {
    let mut fields = line.split('|');
    let (depth, mut package, license) = (fields.next()?, fields.next()?.split(' '), fields.next()?);
    Some((depth.parse().ok()?, package.next()?, package.next()?.strip_prefix('v')?, license))
}

/// Returns a package's checksum from the lock file, or `None` for a workspace member.
fn checksum<'a>(lock: &'a str, name: &str, version: &str) -> Option<&'a str> {
    let (_, entry) = lock.split_once(&format!("name = \"{name}\"\nversion = \"{version}\"\n"))?;
    entry
        .lines()
        .take_while(|line| !line.is_empty())
        .find_map(|line| line.strip_prefix("checksum = \"")?.strip_suffix('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sbom_lists_each_shipped_dependency_once_with_all_its_dependents() {
        let tree = "0|a v1.0.0 (/checkout/a)|MIT|\n1|b v2.0.0|MIT/Apache-2.0|\n2|c v3.0.0||\n1|c v3.0.0|| (*)\n";
        let lock = "name = \"a\"\nversion = \"1.0.0\"\n\nname = \"b\"\nversion = \"2.0.0\"\nchecksum = \"ff\"\n";
        let others = vec![component("pkg:deb/debian/glibc@2", "glibc", "2", "")];
        let sbom = document(&format!("{tree}0|tests v1.0.0||\n1|d v4.0.0||\n"), lock, &["a"], others).unwrap();
        let [a, b, _, libc] = sbom["components"].as_array().unwrap().as_slice() else { panic!("{sbom}") };
        assert_eq!((&a["hashes"], &b["hashes"][0]["content"]), (&Value::Null, &json!("ff")));
        assert_eq!(b["licenses"][0]["expression"], "MIT OR Apache-2.0");
        assert_eq!(sbom["dependencies"][0]["dependsOn"], json!(["pkg:cargo/b@2.0.0", "pkg:cargo/c@3.0.0"]));
        assert_eq!((&libc["name"], crates(&sbom).count()), (&json!("glibc"), 3));
        assert!(!sbom.to_string().contains("checkout"));
    }
}
