//! `cargo xtask release`: builds the files of a release. It publishes nothing.

mod archive;
pub mod check;
mod image;
mod manifests;
mod sbom;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use crate::cmd::{self, Programs};
use crate::kind::copy;
use crate::suite;
use crate::tools::run::{Run, step};
use crate::tools::write;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const PLUGIN: &str = "kubectl-quorate";
const CHECKSUMS: &str = "SHA256SUMS";
const INSTALL_YAML: &str = "install.yaml";
pub const IMAGE_PROGRAMS: [&str; 7] =
    ["quorate-operator", "quorate-node", "quorate-tx", "quorate-backup", PLUGIN, "quoratectl", "quorate-postgres"];
/// The packages that build [`IMAGE_PROGRAMS`].
pub const IMAGE_PACKAGES: [&str; 5] =
    ["quorate-node", "quorate-operator", "quorate-kubectl", "quorate-ctl", "quorate-postgres"];
/// The program and package that is released, but not in the image.
const AUDIT: &str = "quorate-audit";

#[derive(Args, Debug)]
pub struct ReleaseArgs {
    /// Directory for the files. It must be empty or hold only an earlier release, which is replaced
    #[arg(long, value_name = "DIR", default_value = "target/dist")]
    out: PathBuf,
    /// Repository that the image will be pushed to, without a tag
    #[arg(long, value_name = "REPOSITORY", default_value = "quorate", value_parser = image::parse_repository)]
    image_repository: String,
    /// URL under which the files will be published, for the krew manifest [default: the file URL of --out]
    #[arg(long, value_name = "URL", value_parser = parse_url)]
    download_url: Option<String>,
}

fn parse_url(url: &str) -> Result<String> {
    let url = url.trim_end_matches('/');
    let has_scheme = ["https://", "http://", "file://"].iter().any(|scheme| url.starts_with(scheme));
    let is_directory = !url.contains(|c: char| c.is_whitespace() || "?#".contains(c));
    ensure!(has_scheme && is_directory, "expected the URL of a directory, such as https://example.com/v{VERSION}");
    Ok(url.to_owned())
}

pub fn release(args: &ReleaseArgs) -> Result<()> {
    earlier_release(&args.out)?;
    package(&cmd::release_programs(&suite::PROGRAMS)?, args)?;
    for name in file_names(&args.out)? {
        println!("{}", args.out.join(name).display());
    }
    Ok(())
}

/// Leaves the output directory unchanged unless every file could be built.
fn package(programs: &Programs, args: &ReleaseArgs) -> Result<()> {
    let work = tempfile::tempdir()?;
    let (bin, plugin, dist) = (work.path().join("bin"), work.path().join("plugin"), work.path().join("dist"));
    fs::create_dir(&dist)?;
    let (chart, plugin_archive) = (dist.join(chart_name()), platform_name(PLUGIN, "tar.gz")?);
    step("release", "chart and install.yaml", || {
        manifests::package_chart(&args.image_repository, &chart)?;
        write(&dist.join(INSTALL_YAML), manifests::install_yaml(&chart)?)
    })?;
    step("release", "programs", || {
        stage(programs, &[&IMAGE_PROGRAMS[..], &[AUDIT]].concat(), &bin)?;
        let version = Run::new(bin.join("quorate-node"), "reading the version").arg("--version").output()?;
        ensure!(version.contains(VERSION), "{} is not version {VERSION}: {version}", programs.node().display());
        copy(&bin.join(PLUGIN), &plugin.join(PLUGIN))?;
        for (dir, name) in [(&bin, &platform_name("quorate", "tar.gz")?), (&plugin, &plugin_archive)] {
            copy(&cmd::root().join("LICENSE"), &dir.join("LICENSE"))?;
            archive::create(dir, &dist.join(name))?;
        }
        Ok(())
    })?;
    step("release", "image", || {
        image::build(&bin, &IMAGE_PROGRAMS, &args.image_repository, VERSION, &dist.join(image_name()?))
    })?;
    step("release", "SBOM", || write(&dist.join(platform_name("quorate", "cdx.json")?), sbom::generate()?))?;
    let base = args.download_url.clone().unwrap_or(format!("file://{}", std::path::absolute(&args.out)?.display()));
    let krew = manifests::krew(&format!("{base}/{plugin_archive}"), &archive::sha256(&dist.join(&plugin_archive))?)?;
    write(&dist.join("krew.yaml"), krew)?;
    write(
        &dist.join(CHECKSUMS),
        Run::new("sha256sum", "computing checksums").args(file_names(&dist)?).dir(&dist).output()?,
    )?;

    for name in earlier_release(&args.out)? {
        fs::remove_file(args.out.join(name))?;
    }
    file_names(&dist)?.iter().try_for_each(|name| copy(&dist.join(name), &args.out.join(name)))
}

/// Copies programs without their debug sections. Symbols stay, so backtraces still name functions.
fn stage(programs: &Programs, names: &[&str], into: &Path) -> Result<()> {
    fs::create_dir_all(into)?;
    for name in names {
        let program = programs.dir.join(name);
        let headers =
            Run::new("readelf", format!("inspecting {name}")).arg("--program-headers").arg(&program).output()?;
        ensure!(!headers.contains("INTERP"), "{} is dynamically linked; build it with +crt-static", program.display());
        Run::new("strip", format!("stripping {name}"))
            .args(["--strip-debug", "-o"])
            .arg(into.join(name))
            .arg(program)
            .run()?;
    }
    Ok(())
}

/// The files of the release in `out`. Fails if the directory holds anything else.
fn earlier_release(out: &Path) -> Result<Vec<String>> {
    if !out.exists() {
        return Ok(Vec::new());
    }
    let names = file_names(out).context("--out must name a directory")?;
    let checksums = fs::read_to_string(out.join(CHECKSUMS)).unwrap_or_default();
    let listed: Vec<&str> = checksums.lines().filter_map(|line| Some(line.split_once("  ")?.1)).collect();
    let is_release = listed.iter().any(|name| name.starts_with("quorate-image-"));
    if let Some(other) =
        names.iter().find(|name| !is_release || (*name != CHECKSUMS && !listed.contains(&name.as_str())))
    {
        bail!("--out {} contains {other}, which is not part of a release; choose an empty directory", out.display());
    }
    Ok(names)
}

fn file_names(dir: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))?;
    let mut names = entries.map(|entry| Ok(entry?.file_name().display().to_string())).collect::<Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

/// The host's architecture as OCI and krew name it.
fn architecture() -> Result<&'static str> {
    match (std::env::consts::OS, std::env::consts::ARCH) {
        ("linux", "x86_64") => Ok("amd64"),
        ("linux", "aarch64") => Ok("arm64"),
        (os, arch) => bail!("cannot build a release on {os}/{arch}; use Linux on x86_64 or aarch64"),
    }
}

fn platform_name(stem: &str, extension: &str) -> Result<String> {
    Ok(format!("{stem}-{VERSION}-linux-{}.{extension}", architecture()?))
}

fn image_name() -> Result<String> {
    platform_name("quorate-image", "tar")
}

fn chart_name() -> String {
    format!("quorate-{VERSION}.tgz")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_earlier_release_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let add = |name, content| write(&dir.path().join(name), content).unwrap();
        add(CHECKSUMS, "00  another-project.tar\n");
        assert!(earlier_release(dir.path()).is_err());
        add(CHECKSUMS, "00  quorate-image-1.tar\n");
        add("quorate-image-1.tar", "");
        assert_eq!(earlier_release(dir.path()).unwrap().len(), 2);
        add("notes.txt", "");
        assert!(earlier_release(dir.path()).unwrap_err().to_string().contains("notes.txt"));
    }

    #[test]
    fn the_download_url_names_a_directory() {
        assert_eq!(parse_url("https://example.com/v1/").unwrap(), "https://example.com/v1");
        for url in ["", "example.com", "https://", "https://example.com/a b", "https://example.com/?a"] {
            assert!(parse_url(url).is_err(), "{url}");
        }
    }
}
