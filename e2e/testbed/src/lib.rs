//! Starts real member processes for tests, benchmarks, fault suites and examples.
//!
//! [`Testbed`] starts a cluster on loopback, waits until it is ready, and panics on failure. To use other hosts, programs or timeouts,
//! or to get errors instead of panics, build the cluster from [`TestbedMember`].

mod certificates;
mod cluster;
mod member;
mod ports;
pub mod postgres;
mod process;
mod proxy;
pub mod s3;

use std::path::PathBuf;
use std::time::{Duration, Instant};

pub use certificates::{TempCa, TestIdentity};
pub use cluster::Testbed;
pub use member::{TestbedMember, initial_cluster};
pub use ports::{MemberPorts, free_port};
pub use process::OwnedProcess;
pub use proxy::{Breakpoint, PausedConnection, TcpProxy};

pub const LOOPBACK: &str = "127.0.0.1";

/// The path of a program of this workspace, from `QUORATE_PROGRAMS` or the directory of the running build.
pub fn program(name: &str) -> PathBuf {
    let running = std::env::current_exe().expect("the path of the test program is known");
    let chosen = std::env::var_os("QUORATE_PROGRAMS").map(PathBuf::from);
    // Cargo puts test programs in a subdirectory of the directory that holds the other programs.
    let directories = chosen.as_deref().into_iter().chain(running.ancestors().skip(1).take(2));
    let found = directories.map(|directory| directory.join(name)).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("{name} is not built; run `cargo build --bin {name}` or `cargo test --workspace`"))
}

/// The path of a third-party program in xtask's cache.
pub fn tool(name: &str) -> PathBuf {
    let home = || PathBuf::from(std::env::var_os("HOME").expect("HOME is set")).join(".cache/quorate");
    let path = std::env::var_os("QUORATE_CACHE").map_or_else(home, PathBuf::from).join("bin").join(name);
    assert!(path.is_file(), "{name} is not installed; run `cargo xtask tools {name}`");
    path
}

/// Polls until `check` returns a value. The deadline only detects hangs.
pub fn wait_for<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(90);
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
