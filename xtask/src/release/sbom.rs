//! A CycloneDX bill of materials for the crates that are linked into the released programs.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::VERSION;
use super::platform::ReleasePlatform;
use crate::cmd;

const ROOT: &str = "quorate";

pub fn generate(platform: ReleasePlatform) -> Result<String> {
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
    Ok(format!("{:#}\n", document(&tree, &lock, &packages)?))
}

/// Describes `packages` and everything that they depend on.
fn document(tree: &str, lock: &str, packages: &[&str]) -> Result<Value> {
    let mut components = BTreeMap::new();
    let mut edges = BTreeMap::<String, BTreeSet<String>>::new();
    let mut ancestors = vec![ROOT.to_owned()];
    for line in tree.lines().filter(|line| !line.is_empty()) {
        let (depth, name, version, license) = parse(line).with_context(|| format!("cargo tree printed {line:?}"))?;
        let purl = format!("pkg:cargo/{name}@{}", version.replace('+', "%2B"));
        let mut component = json!({"type": "library", "bom-ref": purl, "purl": purl, "name": name, "version": version});
        if !license.is_empty() {
            // Older crates separate alternative licenses with a slash, which is not valid SPDX.
            let expression = license.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
            component["licenses"] = json!([{"expression": expression}]);
        }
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
        let sbom = document(&format!("{tree}0|tests v1.0.0||\n1|d v4.0.0||\n"), lock, &["a"]).unwrap();
        let [a, b, _] = sbom["components"].as_array().unwrap().as_slice() else { panic!("{sbom}") };
        assert_eq!((&a["hashes"], &b["hashes"][0]["content"]), (&Value::Null, &json!("ff")));
        assert_eq!(b["licenses"][0]["expression"], "MIT OR Apache-2.0");
        assert_eq!(sbom["dependencies"][0]["dependsOn"], json!(["pkg:cargo/b@2.0.0", "pkg:cargo/c@3.0.0"]));
        assert!(!sbom.to_string().contains("checkout"));
    }
}
