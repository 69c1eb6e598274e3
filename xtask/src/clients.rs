//! Checks the Go and Python clients, and runs the inventory drill with all three clients installed from packages.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::cmd::{self, Programs};
use crate::tools;
use crate::tools::run::step;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const GO_MODULE: &str = "quorate.dev/client";
const CRATES: [&str; 2] = ["quorate-proto", "quorate-client"];

pub fn suite(programs: &Programs) -> Result<()> {
    let suite = ClientSuite::new(programs)?;
    step("clients", "generated code, formatting, lints and types", || suite.lint())?;
    step("clients", "wheel", || suite.install_wheel())?;
    step("clients", "Go module zip", || suite.install_go_module())?;
    // The tests mostly wait, so they run while the Rust application compiles.
    std::thread::scope(|scope| {
        let rust = scope.spawn(|| suite.install_crates());
        let go = step("clients", "Go tests", || suite.run("go", "go test -count=1 -timeout=5m ."));
        let python = step("clients", "Python tests", || suite.pytest("tests"));
        step("clients", "crates", || rust.join().expect("the build thread does not panic")).and(go).and(python)
    })?;
    step("clients", "inventory drill", || suite.pytest("tests/inventory_drill.py"))
}

fn source(path: &str) -> PathBuf {
    cmd::root().join("clients").join(path)
}

/// Installs the pinned Python tools once, and returns the directory of their programs.
pub fn python_tools() -> Result<PathBuf> {
    let _lock = tools::lock("python")?;
    let requirements = source("requirements.txt");
    let venv = cmd::cache_dir().join(format!("python-{}", tools::content_hash([&fs::read(&requirements)?[..]])));
    if !venv.join("complete").exists() {
        if cmd::output(Command::new("python3").args(["-c", "import ensurepip"])).is_err() {
            tools::apt(&[("ensurepip", "python3-venv")])?;
        }
        cmd::run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&venv))?;
        let install = ["install", "-q", "--no-compile", "--disable-pip-version-check", "-r"];
        cmd::run(Command::new(venv.join("bin/pip")).args(install).arg(requirements))?;
        tools::write(&venv.join("complete"), "")?;
    }
    Ok(venv.join("bin"))
}

struct ClientSuite {
    programs: PathBuf,
    search_path: OsString,
    /// The packages and applications, outside the checkout.
    apps: TempDir,
}

impl ClientSuite {
    fn new(programs: &Programs) -> Result<ClientSuite> {
        tools::require_go()?;
        tools::apt(&[("openssl", "openssl")])?;
        let etcdctl = tools::etcdctl()?.parent().context("etcdctl has no directory")?.to_owned();
        let first = [step("clients", "Python tools", python_tools)?, etcdctl];
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let search_path = std::env::join_paths(first.into_iter().chain(std::env::split_paths(&inherited)))?;
        Ok(ClientSuite { programs: programs.dir.clone(), search_path, apps: tempfile::tempdir()? })
    }

    fn app(&self, path: &str) -> PathBuf {
        self.apps.path().join(path)
    }

    /// `line` is split at spaces.
    fn command(&self, dir: &Path, line: &str) -> Command {
        let mut words = line.split(' ').map(OsStr::new);
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words).current_dir(dir).env("PATH", &self.search_path).env("PYTHONPATH", self.app("site"));
        command.env("QUORATE_PROGRAMS", &self.programs).env("QUORATE_INVENTORY", self.apps.path());
        // As for etcdctl, so that Go reuses the compiled dependencies.
        command.envs([("CGO_ENABLED", "0"), ("GOFLAGS", "-trimpath -buildvcs=false"), ("GOWORK", "off")]);
        command
    }

    fn run(&self, dir: &str, line: &str) -> Result<()> {
        cmd::run(&mut self.command(&source(dir), line))
    }

    fn pytest(&self, tests: &str) -> Result<()> {
        self.run("python", &format!("timeout 600 pytest -q -o faulthandler_timeout=180 {tests}"))
    }

    fn lint(&self) -> Result<()> {
        let is_update = std::env::var_os("UPDATE").is_some();
        self.run("", if is_update { "python generate.py" } else { "python generate.py --check" })?;
        let unformatted = cmd::output(&mut self.command(&source("go"), "gofmt -l ."))?;
        ensure!(unformatted.is_empty(), "run gofmt -w in clients/go on: {unformatted}");
        self.run("go", "go vet ./...")?;
        self.run("", "ruff format --check .")?;
        self.run("", "ruff check .")?;
        self.run("python", "mypy")
    }

    fn install_wheel(&self) -> Result<()> {
        let pip = |line: &str| self.command(self.apps.path(), &format!("pip -q --disable-pip-version-check {line}"));
        cmd::run(pip("wheel --no-index --no-deps --no-build-isolation").arg(source("python")))?;
        cmd::run(&mut pip(&format!("install --no-index --no-deps --target site quorate-{VERSION}-py3-none-any.whl")))?;
        ensure!(self.app("site/quorate/py.typed").exists(), "the wheel lacks py.typed");
        fs::copy(source("python/examples/inventory.py"), self.app("inventory.py"))?;
        Ok(())
    }

    fn install_go_module(&self) -> Result<()> {
        let (dir, proxy) = (self.app("go"), self.app("proxy"));
        let version = cmd::output(self.command(&source(""), "python package_go.py").arg(&proxy).arg(VERSION))?;
        // Starting from the client's requirements avoids resolving versions over the network.
        let manifest = fs::read_to_string(source("go/go.mod"))?.replace(GO_MODULE, "inventory");
        tools::write(&dir.join("go.mod"), format!("{manifest}\nrequire {GO_MODULE} {version}"))?;
        fs::copy(source("go/go.sum"), dir.join("go.sum"))?;
        fs::copy(source("go/examples/inventory/main.go"), dir.join("main.go"))?;
        let mut build = self.command(&dir, "go build -mod=mod -o ../inventory-go");
        cmd::run(build.env("GOPROXY", format!("file://{}", proxy.display())).env("GONOSUMDB", GO_MODULE))
    }

    fn install_crates(&self) -> Result<()> {
        let (dir, target) = (self.app("rust"), cmd::target_dir().join("packaged"));
        let mut package = cmd::cargo();
        package.args(["package", "-q", "--no-verify", "--allow-dirty", "--exclude-lockfile", "--target-dir"]);
        cmd::run(package.arg(&target).args(CRATES.iter().flat_map(|name| ["-p", name])))?;
        let mut manifest = format!(
            "[package]\nname = 'inventory'\nedition = '2024'\n[workspace]\n\
             [profile.dev]\ndebug = false\nincremental = false\n\
             [dependencies]\nquorate-client = '{VERSION}'\ntokio = {{ version = '1', features = ['full'] }}\n\
             [patch.crates-io]\n"
        );
        for name in CRATES {
            let archive = target.join(format!("package/{name}-{VERSION}.crate"));
            cmd::run(self.command(self.apps.path(), "tar -xzmf").arg(archive))?;
            manifest += &format!("{name} = {{ path = '../{name}-{VERSION}' }}\n");
        }
        tools::write(&dir.join("Cargo.toml"), manifest)?;
        tools::write(&dir.join("src/main.rs"), fs::read(source("rust/examples/inventory.rs"))?)?;
        for pinned in ["Cargo.lock", "rust-toolchain.toml"] {
            fs::copy(cmd::root().join(pinned), dir.join(pinned))?;
        }
        cmd::run(cmd::cargo().current_dir(dir).args(["build", "-q", "--target-dir"]).arg(&target))?;
        fs::copy(target.join("debug/inventory"), self.app("inventory-rust"))?;
        Ok(())
    }
}
