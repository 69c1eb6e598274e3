//! Runs other programs, and locates the checkout and the caches.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context, Result, bail};

pub use crate::build::{Programs, build_example, build_programs, release_programs};

/// The checkout this xtask was built from.
pub fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask lies in the workspace").to_path_buf()
}

/// The directory for files that are kept independently of any checkout: third-party tools, builds of earlier releases
/// and the state of kind.
pub fn cache_dir() -> PathBuf {
    std::env::var_os("QUORATE_CACHE").map(PathBuf::from).unwrap_or_else(|| {
        let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_else(|| PathBuf::from("/root"));
        home.join(".cache").join("quorate")
    })
}

pub fn target_dir() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), |dir| root().join(dir))
}

/// The path of a report that a test run produces. Reports are not committed.
pub fn report_path(name: &str) -> Result<PathBuf> {
    let dir = root().join("target/reports");
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(dir.join(name))
}

/// Returns a command that runs xtask again. It uses `/proc/self/exe` instead of the executable's path, because the test
/// build replaces the file at that path. The user's consent to change the machine is passed on.
pub fn xtask() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.args(crate::tools::host::has_consent().then_some("--install"));
    command
}

/// A cargo command in the workspace root.
pub fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root()).env("CARGO_TARGET_DIR", target_dir());
    // Configure rustc's allocator to use huge pages. They avoid most page faults, which are slow in a virtual machine.
    command.env("MALLOC_CONF", "thp:always,metadata_thp:always");
    // Remove the variables that `cargo run` sets for xtask. ring's build script tracks them, so inheriting them would
    // rebuild every crate that uses TLS.
    let inherited = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in inherited.filter(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
        command.env_remove(name);
    }
    command
}

/// Runs a command with inherited output. An unsuccessful exit is an error that names the command.
pub fn run(command: &mut Command) -> Result<()> {
    let shown = show(command);
    let status = command.status().with_context(|| format!("cannot start `{shown}`"))?;
    if !status.success() {
        bail!("`{shown}` ended with {status}");
    }
    Ok(())
}

/// Runs a command and returns its standard output.
pub fn output(command: &mut Command) -> Result<String> {
    let shown = show(command);
    let output = command.output().with_context(|| format!("cannot start `{shown}`"))?;
    if !output.status.success() {
        bail!("`{shown}` ended with {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns `word` in a form that a POSIX shell reads back exactly.
pub fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', "'\\''"))
}

pub fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Processes the items in order on `threads` threads, and stops after the first error.
pub fn in_parallel<T: Send, R: Send>(
    threads: usize,
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let queue = Mutex::new(items.into_iter().collect::<Vec<T>>().into_iter());
    let next = || queue.lock().ok()?.next();
    let worker = || {
        let results: Result<Vec<R>> = std::iter::from_fn(next).map(&work).collect();
        while next().is_some() {}
        results
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        let mut results = Vec::new();
        for worker in workers {
            results.extend(worker.join().ok().context("a worker thread panicked")??);
        }
        Ok(results)
    })
}

fn show(command: &Command) -> String {
    let mut words = vec![command.get_program().to_string_lossy().into_owned()];
    words.extend(command.get_args().map(|a| a.to_string_lossy().into_owned()));
    words.join(" ")
}
