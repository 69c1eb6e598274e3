//! Running other programs, and where things are.

use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail};

/// The checkout this xtask was built from.
pub fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask lies in the workspace").to_path_buf()
}

/// Where everything that outlives a clone is kept: foreign tools, compiled dependencies, the state of kind.
pub fn cache_dir() -> PathBuf {
    std::env::var_os("QUORATE_CACHE").map(PathBuf::from).unwrap_or_else(|| {
        let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_else(|| PathBuf::from("/root"));
        home.join(".cache").join("quorate")
    })
}

/// Compiled code is shared by all clones, so that a fresh clone builds in minutes on a machine that has built before.
/// `CARGO_TARGET_DIR` overrides.
pub fn target_dir() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from).unwrap_or_else(|| cache_dir().join("target"))
}

/// The path of a report that a test run produces. Reports are not committed.
pub fn report_path(name: &str) -> Result<PathBuf> {
    let dir = root().join("target/reports");
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(dir.join(name))
}

/// A cargo command in the workspace root with the shared target directory.
pub fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root()).env("CARGO_TARGET_DIR", target_dir());
    // `cargo run` describes xtask in these. ring's build script tracks them, so each new clone would rebuild all that uses TLS.
    let inherited = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in inherited.filter(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
        command.env_remove(name);
    }
    command
}

/// Runs to the end, inheriting the terminal; an unsuccessful exit is an error that names the command.
pub fn run(command: &mut Command) -> Result<()> {
    let shown = show(command);
    let status = command.status().with_context(|| format!("cannot start `{shown}`"))?;
    if !status.success() {
        bail!("`{shown}` ended with {status}");
    }
    Ok(())
}

/// Runs to the end and returns what it printed on stdout.
pub fn output(command: &mut Command) -> Result<String> {
    let shown = show(command);
    let output = command.output().with_context(|| format!("cannot start `{shown}`"))?;
    if !output.status.success() {
        bail!("`{shown}` ended with {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn show(command: &Command) -> String {
    let mut words = vec![command.get_program().to_string_lossy().into_owned()];
    words.extend(command.get_args().map(|a| a.to_string_lossy().into_owned()));
    words.join(" ")
}

/// Directory with the two release programs (and the end-to-end driver), linked statically so that the very same files
/// run here and in an image made from nothing.
pub struct Programs {
    pub dir: PathBuf,
}

impl Programs {
    /// The programs in the directory that an environment variable names, if it is set.
    pub fn prebuilt(variable: &str) -> Result<Option<Programs>> {
        let Some(dir) = std::env::var_os(variable).filter(|dir| !dir.is_empty()).map(PathBuf::from) else {
            return Ok(None);
        };
        if !dir.is_dir() {
            bail!("{variable} is {dir:?}: name a directory of statically linked programs, or unset it to build them");
        }
        eprintln!("[build] using the programs in {} ({variable})", dir.display());
        Ok(Some(Programs { dir: std::path::absolute(dir)? }))
    }

    pub fn node(&self) -> PathBuf {
        self.dir.join("quorate-node")
    }
    /// Built with the node.
    pub fn backup(&self) -> PathBuf {
        self.dir.join("quorate-backup")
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
}

/// Builds the named packages in release, statically linked. `QUORATE_PROGRAMS` names a directory to use instead.
pub fn build_programs(packages: &[&str]) -> Result<Programs> {
    build(packages, &[], &packages.join(", "))
}

/// Builds the member program and one of `node/examples`; gives the paths of both.
pub fn build_example(name: &str) -> Result<(PathBuf, PathBuf)> {
    let flags = ["--bin", "quorate-node", "--example", name];
    let programs = build(&["quorate-node"], &flags, &format!("quorate-node, the example {name}"))?;
    Ok((programs.node(), programs.dir.join("examples").join(name)))
}

fn build(packages: &[&str], flags: &[&str], what: &str) -> Result<Programs> {
    if let Some(programs) = Programs::prebuilt("QUORATE_PROGRAMS")? {
        return Ok(programs);
    }
    let started = Instant::now();
    eprintln!("[build] {what} (release, static) …");
    run(static_build(packages)?.args(flags))?;
    eprintln!("[build] done in {} s", started.elapsed().as_secs());
    Ok(Programs { dir: target_dir().join(host_triple()?).join("release") })
}

/// The cargo command for a statically linked release build.
pub fn static_build(packages: &[&str]) -> Result<Command> {
    let mut command = cargo();
    // Without `--target`, the static flag would also apply to procedural macros, which must be dynamic.
    command.args(["build", "--release", "--locked", "--target", &host_triple()?]);
    command.args(packages.iter().flat_map(|package| ["-p", *package]));
    command.env("RUSTFLAGS", "-C target-feature=+crt-static");
    Ok(command)
}

pub fn host_triple() -> Result<String> {
    let version = output(Command::new("rustc").arg("-vV"))?;
    let line = version.lines().find_map(|l| l.strip_prefix("host: ")).context("`rustc -vV` names no host")?;
    Ok(line.to_owned())
}
