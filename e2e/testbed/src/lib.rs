//! Starts real member processes for tests, benchmarks, fault suites and examples.
//!
//! [`Testbed`] starts a cluster on loopback, waits until it is ready, and panics on failure. To use other hosts,
//! programs or timeouts, or to get errors instead of panics, build the cluster from [`TestbedMember`].

mod certificates;
mod cluster;
pub mod command;
pub mod faults;
mod manual;
mod member;
mod ports;
pub mod postgres;
mod process;
mod programs;
pub mod s3;

use std::path::Path;
use std::time::{Duration, Instant};

pub use certificates::{TempCa, TestIdentity};
pub use cluster::Testbed;
pub use manual::ManualExample;
pub use member::{TestbedMember, initial_cluster};
pub use ports::{MemberPorts, free_port};
pub use process::OwnedProcess;
pub use programs::{program, tool};

pub const LOOPBACK: &str = "127.0.0.1";

/// Copies a directory tree, such as a member's data directory.
pub fn copy_directory(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &to.join(entry.file_name()))?;
        } else {
            std::fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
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
