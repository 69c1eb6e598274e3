//! Builds the workspace's programs.
//!
//! There are four kinds of build:
//!
//! - The quick build serves `up` and the earlier releases in upgrade tests. It is unoptimized, and
//!   for `up` it lacks the Cargo features `jemalloc`, `jwt`, `kubernetes` and `backups`.
//! - The test build serves `test`, `e2e`, `chaos`, `conformance` and `up --kubernetes`. It
//!   optimizes the simulator and the crates that it runs. Clippy is the compiler driver, so linting
//!   needs no second pass.
//! - The optimized build serves `bench` and `sim`. It is the release build, but incremental.
//! - The release build serves `--release`, `plugin`, `release` and the published benchmarks. It is
//!   fully optimized and statically linked.
//!
//! The first three select the whole workspace and then name their targets. Cargo therefore resolves the same features
//! each time, and compiles each dependency only once for `cargo xtask up`, the tests and the builds of earlier
//! releases.
//!
//! The simulated disk, the fuzz targets and other test code in the member's crates need the Cargo feature
//! `test-support`. The simulator and the fuzzer enable it, so every build of the whole workspace has it. The release
//! build of a released program selects only the released packages, as the Dockerfile does, and does not compile that
//! code.
//!
//! The packaged Rust client is built separately, so that it cannot rely on a feature that it does
//! not declare.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail};

use crate::release::{IMAGE_PROGRAMS, LINUX_PACKAGES};
use crate::{cmd, tools};

/// The C compiler flags for jemalloc in test builds. jemalloc's makefile ignores Cargo's profile and uses `-O3 -g3`,
/// which takes twice as long to compile.
pub const JEMALLOC_TEST_FLAGS: &str = "-O1 -g0";
pub const STATIC_FLAGS: &str = "-C target-feature=+crt-static";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BuildProfile {
    /// The profile with the fastest first build. It is unoptimized, uses the system allocator, and omits JWT support
    /// and the operator's Kubernetes client.
    Quick,
    /// The profile of the tests. Only the crates that the simulator exercises are optimized.
    Test,
    /// Like `Release`, but compiled incrementally, which makes a rebuild several times faster and the programs slightly
    /// slower.
    Optimized,
    /// Optimized and statically linked.
    Release,
}

impl BuildProfile {
    /// A cargo subcommand for the whole workspace.
    pub fn cargo(self, subcommand: &str) -> Result<Command> {
        self.cargo_for(subcommand, &["--workspace".to_owned()])
    }

    fn cargo_for(self, subcommand: &str, selection: &[String]) -> Result<Command> {
        let mut command = cmd::cargo();
        command.arg(subcommand).args(selection).arg("--locked");
        match self {
            BuildProfile::Quick => command
                .args(["--no-default-features", "--jobs", &quick_jobs().to_string()])
                .envs([("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS", "false")]),
            // Compile through Clippy, so that linting happens during the build. A separate `cargo clippy` would analyze
            // every crate and dependency again.
            BuildProfile::Test => command
                .arg("--profile=test")
                .envs(clippy_driver().into_iter().flat_map(|driver| {
                    [
                        ("RUSTC_WORKSPACE_WRAPPER", cmd::root().join("xtask/clippy-wrapper.sh")),
                        ("CLIPPY_DRIVER", driver),
                    ]
                }))
                .env("EXTRA_CFLAGS", JEMALLOC_TEST_FLAGS),
            // Pass `--target` explicitly. Otherwise the flag for static linking would also apply to procedural macros,
            // which must be linked dynamically.
            BuildProfile::Optimized | BuildProfile::Release => command
                .args(["--profile", self.directory_name(), "--target", &host_triple()?])
                .env("RUSTFLAGS", STATIC_FLAGS),
        };
        Ok(command)
    }

    /// Where the programs are, relative to the target directory.
    pub fn output_dir(self) -> Result<PathBuf> {
        let target = if self.is_static() { host_triple()? } else { String::new() };
        Ok(Path::new(&target).join(self.directory_name()))
    }

    fn directory_name(self) -> &'static str {
        match self {
            BuildProfile::Quick | BuildProfile::Test => "debug",
            BuildProfile::Optimized => "optimized",
            BuildProfile::Release => "release",
        }
    }

    fn is_static(self) -> bool {
        matches!(self, BuildProfile::Optimized | BuildProfile::Release)
    }

    /// Builds the named programs and examples. If `QUORATE_PROGRAMS` is set, the programs in that directory are used
    /// instead.
    pub fn build(self, programs: &[&str], examples: &[&str]) -> Result<Programs> {
        if let Some(programs) = Programs::prebuilt("QUORATE_PROGRAMS")? {
            return Ok(programs);
        }
        let started = Instant::now();
        let optimization = if self.is_static() { "optimized" } else { "unoptimized" };
        eprintln!("[build] {} ({optimization}) …", [programs, examples].concat().join(", "));
        let (released, others): (Vec<&str>, Vec<&str>) =
            programs.iter().partition(|name| self == BuildProfile::Release && IMAGE_PROGRAMS.contains(name));
        if !released.is_empty() {
            cmd::run(self.cargo_for("build", &released_packages())?.args(named("--bin", &released)))?;
        }
        if !others.is_empty() || !examples.is_empty() {
            cmd::run(self.cargo("build")?.args(named("--bin", &others)).args(named("--example", examples)))?;
        }
        eprintln!("[build] done in {} s", started.elapsed().as_secs());
        Ok(Programs { dir: cmd::target_dir().join(self.output_dir()?), is_static: self.is_static() })
    }

    /// Starts to build `program`, and returns without waiting for it. Cargo then prints only warnings and errors.
    pub fn build_in_background(self, program: &str) -> Result<()> {
        if Programs::prebuilt("QUORATE_PROGRAMS")?.is_none() {
            eprintln!("[build] {program} follows in the background; a first build takes a minute or two");
            self.cargo("build")?.args(["--quiet", "--bin", program]).spawn().context("cannot start cargo")?;
        }
        Ok(())
    }
}

fn named(flag: &str, names: &[&str]) -> Vec<String> {
    names.iter().map(|name| format!("{flag}={name}")).collect()
}

fn released_packages() -> Vec<String> {
    named("--package", &LINUX_PACKAGES)
}

/// Returns the number of Cargo jobs for a quick build, which may exceed the number of cores. With one job per core,
/// Cargo builds the member crate last, and that crate then compiles on a single core for a minute. With more jobs, its
/// dependencies finish earlier, so it compiles in parallel with the operator.
fn quick_jobs() -> usize {
    cmd::processors().max(6)
}

/// The path of Clippy's compiler driver, if Clippy is installed.
pub fn clippy_driver() -> Option<PathBuf> {
    let sysroot = cmd::output(Command::new("rustc").args(["--print", "sysroot"])).ok()?;
    let bundled = Some(PathBuf::from(sysroot.trim()).join("bin/clippy-driver")).filter(|path| path.exists());
    // rustup puts a proxy in PATH even if the component is not installed.
    bundled.or_else(|| tools::found("clippy-driver").filter(|path| cmd::output(Command::new(path).arg("-V")).is_ok()))
}

/// A program or test program that Cargo built.
#[derive(Debug)]
pub struct CargoExecutable {
    pub package: String,
    pub target: String,
    pub is_test: bool,
    pub path: PathBuf,
    /// The directory of its package, where Cargo would run it.
    pub dir: PathBuf,
}

impl CargoExecutable {
    /// Parses one of Cargo's JSON messages, if it announces an executable.
    pub fn parse(line: &str) -> Option<CargoExecutable> {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        // A package ID is `URL#NAME@VERSION`, or `URL#VERSION` if the directory has the name of the package.
        let (url, fragment) = message["package_id"].as_str()?.rsplit_once('#')?;
        let package = fragment.split_once('@').map(|(name, _)| name).or_else(|| url.rsplit('/').next())?;
        Some(CargoExecutable {
            package: package.to_owned(),
            target: message["target"]["name"].as_str()?.to_owned(),
            // Also check the target kind, because `profile.test` is false for a test that has its own harness.
            is_test: message["profile"]["test"] == true || message["target"]["kind"][0] == "test",
            path: PathBuf::from(message["executable"].as_str()?),
            dir: Path::new(message["manifest_path"].as_str()?).parent()?.to_path_buf(),
        })
    }
}

/// A directory of built programs.
#[derive(Debug)]
pub struct Programs {
    pub dir: PathBuf,
    /// Whether the programs are known to need no shared library.
    pub is_static: bool,
}

impl Programs {
    /// The programs in the directory that an environment variable names, if it is set.
    pub fn prebuilt(variable: &str) -> Result<Option<Programs>> {
        let Some(dir) = std::env::var_os(variable).filter(|dir| !dir.is_empty()).map(PathBuf::from) else {
            return Ok(None);
        };
        if !dir.is_dir() {
            bail!(
                "{variable} is {dir:?}, which is not a directory; set it to a directory of binaries, or unset it to build them"
            );
        }
        eprintln!("[build] using the programs in {} ({variable})", dir.display());
        Ok(Some(Programs { dir: std::path::absolute(dir)?, is_static: false }))
    }

    pub fn node(&self) -> PathBuf {
        self.dir.join("quorate-node")
    }
    pub fn operator(&self) -> PathBuf {
        self.dir.join("quorate-operator")
    }
    pub fn plugin(&self) -> PathBuf {
        self.dir.join("kubectl-quorate")
    }
    pub fn e2e(&self) -> PathBuf {
        self.dir.join("quorate-e2e")
    }
    pub fn sim(&self) -> PathBuf {
        self.dir.join("quorate-sim")
    }
    pub fn example(&self, name: &str) -> PathBuf {
        self.dir.join("examples").join(name)
    }
}

/// Builds the named programs (not packages) for tests.
pub fn build_programs(names: &[&str]) -> Result<Programs> {
    BuildProfile::Test.build(names, &[])
}

/// Builds the named programs (not packages) optimized and statically linked.
pub fn release_programs(names: &[&str]) -> Result<Programs> {
    BuildProfile::Release.build(names, &[])
}

/// Builds the member and one of `node/examples` for tests, and returns the paths of both.
pub fn build_example(name: &str) -> Result<(PathBuf, PathBuf)> {
    let programs = BuildProfile::Test.build(&["quorate-node"], &[name])?;
    Ok((programs.node(), programs.example(name)))
}

pub fn host_triple() -> Result<String> {
    let version = cmd::output(Command::new("rustc").arg("-vV"))?;
    let line = version.lines().find_map(|l| l.strip_prefix("host: ")).context("`rustc -vV` names no host")?;
    Ok(line.to_owned())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Lists each third-party crate that a Cargo package selection builds, with its features.
    fn dependencies(selection: &[&str]) -> BTreeSet<String> {
        crates(selection).into_iter().filter(|line| !line.contains("(/")).collect()
    }

    fn crates(selection: &[impl AsRef<std::ffi::OsStr>]) -> BTreeSet<String> {
        let mut tree = cmd::cargo();
        tree.args(["tree", "--locked", "--prefix=none", "--format={p} {f}"]).args(selection);
        let tree = cmd::output(&mut tree).unwrap();
        tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    }

    #[test]
    fn the_checkout_the_image_and_the_workflows_use_one_compiler() {
        let read = |file: &str| std::fs::read_to_string(cmd::root().join(file)).unwrap();
        let toolchain = read("rust-toolchain.toml");
        let version = toolchain.lines().find_map(|line| line.strip_prefix("channel = ")).unwrap().trim_matches('"');
        assert_eq!(version.split('.').filter_map(|number| number.parse::<u32>().ok()).count(), 3, "{version}");
        assert!(read("Dockerfile").contains(&format!("/rust:{version}-")), "the Dockerfile must use Rust {version}");
        for file in ["actions/setup/action", "workflows/programs", "workflows/release", "workflows/test"] {
            for line in read(&format!(".github/{file}.yaml"))
                .lines()
                .filter(|line| line.contains("rustup") && !line.contains("target add"))
            {
                assert!(line.ends_with("rustup toolchain install --no-self-update"), "{file} names a compiler: {line}");
            }
        }
    }

    #[test]
    fn the_release_files_and_the_dockerfile_build_the_same_crates_without_test_support() {
        let dockerfile = std::fs::read_to_string(cmd::root().join("Dockerfile")).unwrap();
        let in_image: Vec<&str> = dockerfile
            .split(" -p ")
            .filter_map(|rest| rest.split_whitespace().next())
            .filter(|name| name.starts_with("quorate"))
            .collect();
        let [mut released, in_image] = [released_packages(), named("--package", &in_image)]
            .map(|selection| crates(&[selection, vec!["--edges=no-dev".to_owned()]].concat()));
        assert!(released.iter().any(|line| line.starts_with("quorate-node ")), "{released:?}");
        released.retain(|line| line.contains("test-support") || !in_image.contains(line));
        assert_eq!(released, BTreeSet::new());
    }

    #[test]
    fn a_crate_is_compiled_incrementally_from_its_second_compilation_on() {
        let dir = tempfile::tempdir().unwrap();
        let flags = "rustc --crate-name a -C opt-level=2 -C extra-filename=-1 --out-dir";
        let plain = format!("{flags} {}", dir.path().display());
        let compile = || {
            let mut wrapper = Command::new(cmd::root().join("xtask/clippy-wrapper.sh"));
            wrapper.env("CLIPPY_DRIVER", "echo").args(flags.split(' '));
            cmd::output(wrapper.arg(dir.path()).args(["-C", "incremental=cache", "-L", "deps"])).unwrap()
        };
        assert_eq!(compile(), format!("{plain} -L deps -C codegen-units=1\n"));
        std::fs::write(dir.path().join("a-1.d"), "").unwrap();
        assert_eq!(compile(), format!("{plain} -C incremental=cache -L deps\n"));
    }

    #[test]
    #[ignore = "slow: `cargo xtask test slow`"]
    fn every_build_resolves_the_same_features() {
        // Compare without procedural macros and build scripts too. Their copy of a crate could hide a difference in the
        // other copy.
        let selections = [&["--package=xtask"][..], &["--workspace"], &["--workspace", "--no-default-features"]];
        let edges = [
            ("--edges=normal,build,dev", "--edges=no-dev"),
            ("--edges=normal,dev,no-proc-macro", "--edges=normal,no-proc-macro"),
        ];
        for (selection, (with_tests, without)) in
            selections.into_iter().flat_map(|selection| edges.map(|edges| (selection, edges)))
        {
            let tests = dependencies(&["--workspace", with_tests]);
            let build = dependencies(&[selection, &[without]].concat());
            let different: Vec<_> = build.difference(&tests).collect();
            assert!(build.len() > 20, "cargo tree printed {build:?}");
            assert!(
                different.is_empty(),
                "the build with {selection:?} and the test build would compile these crates separately; enable the same features for both: {different:?}"
            );
        }
    }
}
