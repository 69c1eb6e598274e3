//! The packages of the client libraries. The client suite installs the same files that a release ships.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use super::{VERSION, archive};
use crate::kind::copy;
use crate::tools::run::Run;
use crate::{cmd, tools};

pub const CRATES: [&str; 3] = ["quorate-proto", "quorate-trust", "quorate-client"];
/// 2000-01-01, the timestamp of every archived file.
const SOURCE_DATE_EPOCH: &str = "946684800";

fn source(path: &str) -> PathBuf {
    cmd::root().join("clients").join(path)
}

/// Debian packages this part of Python separately.
pub const VENV_PACKAGE: [(&str, &str); 1] = [("ensurepip", "python3-venv")];

pub fn has_venv() -> bool {
    cmd::output(Command::new("python3").args(["-c", "import ensurepip"])).is_ok()
}

/// Installs the pinned Python tools once, and returns the directory of their programs.
pub fn python_tools() -> Result<PathBuf> {
    let _lock = tools::lock("python")?;
    let requirements = source("requirements.txt");
    let venv = cmd::cache_dir().join(format!("python-{}", tools::content_hash([&fs::read(&requirements)?[..]])));
    if !venv.join("complete").exists() {
        if !has_venv() {
            tools::apt(&VENV_PACKAGE)?;
        }
        cmd::run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&venv))?;
        let install = ["install", "-q", "--no-compile", "--disable-pip-version-check", "-r"];
        cmd::run(Command::new(venv.join("bin/pip")).args(install).arg(requirements))?;
        tools::write(&venv.join("complete"), "")?;
    }
    Ok(venv.join("bin"))
}

/// Writes the source distribution and the wheel into `out`, and returns the path of the wheel. The wheel is built from
/// the source distribution, which proves that the source distribution is complete.
pub fn python(out: &Path) -> Result<PathBuf> {
    let project = fs::read_to_string(source("python/pyproject.toml"))?;
    let expected = format!("version = \"{VERSION}\"");
    ensure!(project.lines().any(|line| line == expected), "set `{expected}` in clients/python/pyproject.toml");
    let (python, work) = (python_tools()?.join("python"), tempfile::tempdir()?);
    let build = |kind: &str, dir: &Path| {
        let script = format!("import sys, flit_core.buildapi as api; print(api.build_{kind}(sys.argv[1]))");
        let run = Run::new(&python, format!("building the {kind}")).args(["-c", &script]).arg(out).dir(dir);
        anyhow::Ok(out.join(run.env("SOURCE_DATE_EPOCH", SOURCE_DATE_EPOCH).output()?.trim()))
    };
    let sdist = build("sdist", &source("python"))?;
    Run::new("tar", "extracting the sdist").args(["--strip-components=1", "-xf"]).arg(sdist).dir(work.path()).run()?;
    build("wheel", work.path())
}

/// Writes the Go client into `out` as an archive, and returns the archive's path. The unpacked archive can serve as a
/// `GOPROXY` directory.
pub fn go(out: &Path) -> Result<PathBuf> {
    let (work, path) = (tempfile::tempdir()?, out.join(format!("quorate-client-go-{VERSION}.tar.gz")));
    let package = Run::new("python3", "packaging the Go module").arg(source("package_go.py"));
    package.arg(work.path().join("quorate-goproxy")).arg(VERSION).run()?;
    archive::create(work.path(), &path)?;
    Ok(path)
}

/// Packages the crates in [`CRATES`] into `out`, and returns the paths of the packages.
pub fn crates(out: &Path) -> Result<Vec<PathBuf>> {
    let target = tempfile::tempdir()?;
    let mut package = cmd::cargo();
    package.args(["package", "-q", "--no-verify", "--allow-dirty", "--exclude-lockfile", "--target-dir"]);
    cmd::run(package.arg(target.path()).args(CRATES.iter().flat_map(|name| ["-p", name])))?;
    let names = CRATES.iter().map(|name| format!("{name}-{VERSION}.crate"));
    names
        .map(|name| copy(&target.path().join("package").join(&name), &out.join(&name)).map(|()| out.join(name)))
        .collect()
}
