//! Collects the license texts and copyright notices that must accompany the released programs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde::Deserialize;

use super::platform::ReleasePlatform;
use super::system::SystemPackage;
use super::{VERSION, file_names, sbom};
use crate::cmd;
use crate::kind::copy;
use crate::tools::write;

pub const NOTICES: &str = "THIRD-PARTY-NOTICES.txt";
const RUST_NOTICES: &str = "THIRD-PARTY-RUST.html";
/// The files that [`generate`] writes.
pub const FILES: [&str; 3] = ["LICENSE", NOTICES, RUST_NOTICES];
const LICENSE_FILE_PREFIXES: [&str; 6] = ["license", "licence", "copying", "copyright", "notice", "unlicense"];

const INTRODUCTION: &str = "\
Quorate's own license is in the file LICENSE. Its programs and images also contain the unmodified components that are
listed below, although no single program contains all of them. Each entry says where to get the component's source code.
The license texts and copyright notices follow the list.
";
const STATIC_LINKING: &str = "
The programs are statically linked with the GNU C Library (glibc). That library and its use are covered by the GNU Lesser
General Public License. To use a modified library, install it and build this version of Quorate from its source code, as
its Dockerfile does. `apt-get source NAME=VERSION` downloads a source package on the distribution that is named for it.
";

#[derive(Deserialize)]
struct CargoMetadata {
    packages: Vec<CargoPackage>,
}

#[derive(Default, Deserialize)]
struct CargoPackage {
    name: String,
    version: String,
    license: Option<String>,
    authors: Vec<String>,
    /// `None` for a member of the workspace.
    source: Option<String>,
    manifest_path: PathBuf,
}

struct ThirdPartyComponent {
    title: String,
    license: String,
    source: String,
    texts: Vec<String>,
}

/// Writes [`FILES`] for a platform's programs into `dir`, and returns the SBOM, which lists the same components.
pub fn generate(platform: ReleasePlatform, system: &[SystemPackage], dir: &Path) -> Result<String> {
    let sbom = sbom::generate(platform, system)?;
    let sysroot = cmd::output(Command::new("rustc").arg("--print=sysroot").current_dir(cmd::root()))?;
    let rust_docs = Path::new(sysroot.trim()).join("share/doc/rust");
    copy(&cmd::root().join("LICENSE"), &dir.join("LICENSE"))?;
    copy(&rust_docs.join("COPYRIGHT-library.html"), &dir.join(RUST_NOTICES)).context("install Rust with rustup")?;

    let mut components: Vec<_> = system.iter().map(of_system_package).collect();
    let args = ["metadata", "--locked", "--format-version=1", "--filter-platform", platform.triple];
    let CargoMetadata { packages } = serde_json::from_str(&cmd::output(cmd::cargo().args(args))?)?;
    for (name, version) in sbom::crates(&sbom) {
        let package = packages.iter().find(|package| package.name == name && package.version == version);
        let package = package.with_context(|| format!("cargo metadata does not describe {name} {version}"))?;
        if package.source.is_some() {
            components.push(of_crate(package, &rust_docs.join("licenses"))?);
        }
    }
    write(&dir.join(NOTICES), render(platform, &components))?;
    Ok(format!("{sbom:#}\n"))
}

pub fn copy_files(from: &Path, to: &Path) -> Result<()> {
    FILES.iter().try_for_each(|name| copy(&from.join(name), &to.join(name)))
}

fn of_system_package(package: &SystemPackage) -> ThirdPartyComponent {
    let SystemPackage { name, version, distribution: (id, release), license, texts } = package;
    let (title, source) = (format!("{name} {version}"), format!("the source package of {id} {release}"));
    ThirdPartyComponent { title, license: license.clone(), source, texts: texts.clone() }
}

/// Describes a crate. `standard_texts` is a directory of licenses by SPDX identifier, for a crate that ships none.
fn of_crate(package: &CargoPackage, standard_texts: &Path) -> Result<ThirdPartyComponent> {
    let CargoPackage { name, version, authors, .. } = package;
    let title = format!("{name} {version}");
    let license = package.license.clone().with_context(|| format!("{title} declares no license"))?;
    let mut texts = license_texts(package.manifest_path.parent().context("a manifest has a directory")?, false)?;
    if texts.is_empty() {
        let mut choices = license.split(" OR ").filter(|_| !license.contains(" AND "));
        let text = choices.find_map(|id| fs::read_to_string(standard_texts.join(format!("{id}.txt"))).ok());
        let text =
            text.with_context(|| format!("{title} ships no text of its license {license}; use another version"))?;
        let holders = if authors.is_empty() { format!("the authors of {name}") } else { authors.join(", ") };
        texts.push(text.replace("<year> <copyright holders>", &holders));
    }
    Ok(ThirdPartyComponent { title, license, source: "the crate in Cargo's default registry".to_owned(), texts })
}

/// Reads the license files at any depth, because a crate may bundle another project, as the allocator's crate does.
fn license_texts(dir: &Path, is_license_dir: bool) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for name in file_names(dir)? {
        let (path, name) = (dir.join(&name), name.to_lowercase());
        let is_license = is_license_dir || LICENSE_FILE_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        if path.is_dir() {
            texts.extend(license_texts(&path, is_license)?);
        } else if is_license && !name.ends_with(".rs") {
            let text = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            let text = String::from_utf8_lossy(&text).replace("\r\n", "\n");
            // A crate that was packaged without support for symbolic links has only the link's target here.
            texts.extend(text.trim().contains(' ').then_some(text));
        }
    }
    Ok(texts)
}

fn render(platform: ReleasePlatform, components: &[ThirdPartyComponent]) -> String {
    let mut notices = format!(
        "Third-party notices for Quorate {VERSION} on {platform}\n\n{INTRODUCTION}\
         The notices of the Rust standard library are in {RUST_NOTICES}.\n{}\n",
        if platform.is_linux() { STATIC_LINKING } else { "" }
    );
    let mut users = BTreeMap::<&str, Vec<&str>>::new();
    for ThirdPartyComponent { title, license, source, texts } in components {
        notices += &format!("{title}\n    License: {license}\n    Source: {source}\n");
        texts.iter().for_each(|text| users.entry(text.trim_matches('\n')).or_default().push(title));
    }
    for (text, mut titles) in users {
        titles.dedup();
        notices += &format!("\n{0}\n{1}\n{0}\n\n{text}\n", "=".repeat(80), titles.join("\n"));
    }
    notices
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::release::platform::LINUX_AMD64;

    fn describe(name: &str, license: &str, files: &[(&str, &str)]) -> Result<ThirdPartyComponent> {
        let [dir, standard] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        write(&standard.path().join("MIT.txt"), "Copyright <year> <copyright holders>")?;
        files.iter().try_for_each(|(name, text)| write(&dir.path().join(name), *text))?;
        let (license, manifest_path) = (Some(license.to_owned()), dir.path().join("Cargo.toml"));
        of_crate(&CargoPackage { name: name.into(), license, manifest_path, ..Default::default() }, standard.path())
    }

    #[test]
    fn bundled_licenses_are_included_and_a_shared_text_appears_once() {
        let files = [("LICENSE", "shared text"), ("c/COPYING", "bundled text"), ("src/license.rs", "Rust text")];
        let other = [("LICENSES/MIT.txt", "shared text\r\n"), ("NOTICE.md", "notice text")];
        let notices =
            render(LINUX_AMD64, &[describe("a", "MIT", &files), describe("b", "MIT", &other)].map(Result::unwrap));
        let counts =
            ["shared text", "bundled text", "notice text", "Rust text"].map(|text| notices.matches(text).count());
        assert_eq!(counts, [1, 1, 1, 0], "{notices}");
    }

    #[test]
    fn a_crate_without_a_license_file_gets_the_standard_text_or_stops_the_release() {
        let link = [("LICENSE", "../LICENSE")];
        assert_eq!(describe("a", "Zlib OR MIT", &link).unwrap().texts, ["Copyright the authors of a"]);
        for license in ["Zlib", "(Zlib OR MIT OR ISC) AND MPL-2.0"] {
            assert!(describe("a", license, &[]).is_err(), "{license}");
        }
    }
}
