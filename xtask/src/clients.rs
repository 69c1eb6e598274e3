//! Checks the Go and Python clients, and runs the example applications with the clients installed from packages.

pub mod released;
pub mod typescript;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::cmd::{self, Programs};
use crate::release::packages::{self, CRATES, python_tools};
use crate::tools;
use crate::tools::run::step;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const GO_MODULE: &str = "quorate.dev/client";

/// The Python tests mostly wait, so they run in concurrent groups. Together, the groups select every test.
const PYTHON_GROUPS: [&str; 3] = [
    "tests/test_keys.py tests/test_isolation.py",
    "tests/test_scenarios.py tests/test_asyncio.py",
    "tests --ignore=tests/test_keys.py --ignore=tests/test_isolation.py --ignore=tests/test_scenarios.py \
     --ignore=tests/test_asyncio.py",
];
/// The tests that run with the oldest supported dependencies. These tests depend most on the behavior of grpcio and
/// protobuf.
const OLDEST_PYTHON_TESTS: &str = "tests/test_scenarios.py tests/test_processes.py::test_close_waits_for_all_threads \
     tests/test_asyncio.py::test_cancellation_at_every_await_leaks_nothing[use_a_lock]";

/// Lints and tests the Go and Python clients. The Python tests use the installed wheel.
pub fn suite(programs: &Programs) -> Result<()> {
    let suite = ClientSuite::new(programs)?;
    step("clients", "generated code, formatting, lints and types", || suite.lint())?;
    step("clients", "wheel", || suite.install_wheel())?;
    // The tests mostly wait, so both languages run at once.
    std::thread::scope(|scope| {
        let go =
            scope.spawn(|| suite.run("go", "go test -vet=off -count=1 -timeout=15m . ./internal/benchload/kubeload"));
        let python = step("clients", "Python tests", || suite.python_tests());
        step("clients", "Go tests", || go.join().expect("a test thread does not panic")).and(python)
    })
}

/// Builds an application in each language from the client packages, and runs the applications while leaders are killed.
pub fn applications(programs: &Programs) -> Result<()> {
    let suite = ClientSuite::new(programs)?;
    step("clients", "wheel", || suite.install_wheel())?;
    step("clients", "Go module zip", || suite.install_go_module())?;
    step("clients", "crates", || suite.install_crates())?;
    step("clients", "npm package", || typescript::build_inventory(&suite.app("typescript")))?;
    step("clients", "examples for Java and etcd's client", || suite.build_examples())?;
    std::thread::scope(|scope| {
        let shop = scope.spawn(|| suite.pytest("tests/shop_drill.py"));
        let inventory = step("clients", "inventory drill", || suite.pytest("tests/inventory_drill.py"));
        step("clients", "FastAPI drill", || shop.join().expect("a test thread does not panic")).and(inventory)
    })
}

fn source(path: &str) -> PathBuf {
    cmd::root().join("clients").join(path)
}

struct ClientSuite {
    programs: PathBuf,
    search_path: OsString,
    /// A temporary directory outside the checkout for the client packages and example applications.
    apps: TempDir,
}

impl ClientSuite {
    fn new(programs: &Programs) -> Result<ClientSuite> {
        tools::require_go()?;
        tools::apt(&[("openssl", "openssl")])?;
        let etcdctl = tools::etcdctl()?.parent().context("etcdctl has no directory")?.to_owned();
        let etcd = tools::etcd()?.parent().context("etcd has no directory")?.to_owned();
        let first = [step("clients", "Python tools", python_tools)?, etcdctl, etcd];
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let search_path = std::env::join_paths(first.into_iter().chain(std::env::split_paths(&inherited)))?;
        Ok(ClientSuite { programs: programs.dir.clone(), search_path, apps: tempfile::tempdir()? })
    }

    fn app(&self, path: &str) -> PathBuf {
        self.apps.path().join(path)
    }

    /// Builds a command from `line`, which is split at spaces.
    fn command(&self, dir: &Path, line: &str) -> Command {
        let mut words = line.split(' ').map(OsStr::new);
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words).current_dir(dir).env("PATH", &self.search_path).env("PYTHONPATH", self.app("site"));
        command.env("QUORATE_PROGRAMS", &self.programs).env("QUORATE_INVENTORY", self.apps.path());
        // Use the same settings as the etcdctl build, so that Go reuses the compiled dependencies.
        command.envs([("CGO_ENABLED", "0"), ("GOWORK", "off"), ("GOGC", "400")]);
        command.env("GOFLAGS", format!("-trimpath -buildvcs=false '{}'", tools::QUICK_GO_FLAGS));
        command
    }

    fn run(&self, dir: &str, line: &str) -> Result<()> {
        cmd::run(&mut self.command(&source(dir), line))
    }

    fn pytest(&self, tests: &str) -> Result<()> {
        cmd::run(&mut self.pytest_command(tests))
    }

    fn pytest_command(&self, tests: &str) -> Command {
        let line = format!("timeout 900 pytest -q -p no:cacheprovider -o faulthandler_timeout=180 {tests}");
        self.command(&source("python"), &line)
    }

    fn python_tests(&self) -> Result<()> {
        std::thread::scope(|scope| {
            let groups = PYTHON_GROUPS.map(|tests| scope.spawn(move || self.pytest(tests)));
            let oldest = self.test_oldest_dependencies();
            groups.into_iter().try_for_each(|group| group.join().expect("a test thread does not panic")).and(oldest)
        })
    }

    fn test_oldest_dependencies(&self) -> Result<()> {
        let install = "pip -q --disable-pip-version-check install --no-compile --no-deps --target oldest -r";
        cmd::run(self.command(self.apps.path(), install).arg(source("python/requirements-oldest.txt")))?;
        let path = std::env::join_paths([self.app("oldest"), self.app("site")])?;
        cmd::run(self.pytest_command(OLDEST_PYTHON_TESTS).env("PYTHONPATH", path))
            .context("the Python client failed with the releases in requirements-oldest.txt")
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
        let install = "pip -q --disable-pip-version-check install --no-index --no-deps --target site";
        cmd::run(self.command(self.apps.path(), install).arg(packages::python(self.apps.path())?))?;
        ensure!(self.app("site/quorate/py.typed").exists(), "the wheel lacks py.typed");
        for example in ["inventory.py", "shop.py"] {
            fs::copy(source("python/examples").join(example), self.app(example))?;
        }
        Ok(())
    }

    fn install_go_module(&self) -> Result<()> {
        let dir = self.app("go");
        cmd::run(self.command(self.apps.path(), "tar -xzf").arg(packages::go(self.apps.path())?))?;
        // Base the application's go.mod on the client's go.mod, so that Go does not have to resolve versions over the
        // network.
        let manifest = fs::read_to_string(source("go/go.mod"))?.replace(GO_MODULE, "inventory");
        tools::write(&dir.join("go.mod"), format!("{manifest}\nrequire {GO_MODULE} v{VERSION}\n"))?;
        fs::copy(source("go/go.sum"), dir.join("go.sum"))?;
        fs::copy(source("go/examples/inventory/main.go"), dir.join("main.go"))?;
        // Give this build its own module cache, because Go caches a module version forever and would reuse an outdated
        // copy of the client. Dependencies are still read from the user's cache, which serves as a proxy.
        let settings = cmd::output(&mut self.command(&source("go"), "go env GOMODCACHE GOPROXY"))?;
        let (cache, upstream) = settings.trim().split_once('\n').context("go env printed too few lines")?;
        let proxies =
            format!("file://{},file://{cache}/cache/download,{upstream}", self.app("quorate-goproxy").display());
        let mut build = self.command(&dir, "go build -mod=mod -modcacherw -o ../inventory-go");
        cmd::run(build.env("GOMODCACHE", self.app("modules")).env("GOPROXY", proxies).env("GONOSUMDB", GO_MODULE))
    }

    /// Builds the sellers that use no Quorate library.
    fn build_examples(&self) -> Result<()> {
        let examples = self.app("examples");
        cmd::run(Command::new("cp").arg("-RT").arg(cmd::root().join("examples/clients")).arg(&examples))?;
        cmd::run(&mut self.command(&examples.join("java"), "mvn -q -B compile dependency:copy-dependencies"))?;
        cmd::run(&mut self.command(&examples, "go vet ./inventory"))?;
        cmd::run(&mut self.command(&examples, "go build -o ../inventory-etcd ./inventory"))
    }

    fn install_crates(&self) -> Result<()> {
        let mut manifest = format!(
            "[dependencies]\nquorate-client = '{VERSION}'\ntokio = {{ version = '1', features = ['full'] }}\n\
             [patch.crates-io]\n"
        );
        for (name, archive) in CRATES.iter().zip(packages::crates(self.apps.path())?) {
            cmd::run(self.command(self.apps.path(), "tar -xzmf").arg(archive))?;
            manifest += &format!("{name} = {{ path = '../{name}-{VERSION}' }}\n");
        }
        tools::write(&self.app("rust/src/main.rs"), fs::read(source("rust/examples/inventory.rs"))?)?;
        cmd::run(self.cargo_package("inventory", &manifest)?.args(["build", "-q"]))?;
        fs::copy(packaged_target_dir().join("debug/inventory"), self.app("inventory-rust"))?;
        Ok(())
    }

    /// Writes the manifest of a Cargo package outside the workspace, and returns a cargo command for it. `tables` has
    /// the package's dependencies and targets.
    fn cargo_package(&self, name: &str, tables: &str) -> Result<Command> {
        let dir = self.app("rust");
        let manifest = format!(
            "[package]\nname = '{name}'\nedition = '2024'\n[workspace]\n\
             [profile.dev]\ndebug = false\nincremental = false\n{tables}"
        );
        tools::write(&dir.join("Cargo.toml"), manifest)?;
        for pinned in ["Cargo.lock", "rust-toolchain.toml"] {
            fs::copy(cmd::root().join(pinned), dir.join(pinned))?;
        }
        let mut command = cmd::cargo();
        command.current_dir(dir).env("CARGO_TARGET_DIR", packaged_target_dir());
        Ok(command)
    }
}

fn packaged_target_dir() -> PathBuf {
    cmd::target_dir().join("packaged")
}
