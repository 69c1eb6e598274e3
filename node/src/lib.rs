//! The I/O layer of a member: threads, sockets and files. Consensus logic is in `quorate-raft`, and data logic in
//! `quorate-state`.
//!
//! `engine::driver` is the only loop that drives the Raft core. Its module documentation describes the threads.
//!
//! Each module imports only from the modules before it in this list, which `e2e/tests/tidy.rs` enforces: `system`,
//! `tls`, `config`, `auth`, `mailbox`, `transport`, `engine`, `features`, `recovery`, `api`, `startup`, `fuzzing`.

pub mod api;
pub mod auth;
pub mod config;
pub mod engine;
pub mod features;
#[cfg(any(test, feature = "test-support"))]
pub mod fuzzing;
mod mailbox;
mod recovery;
pub mod startup;
pub mod system;
pub mod tls;
mod transport;

use anyhow::{Context, Result};

pub use config::args::Args;
pub use system::ids::hash;
use system::ids::random;

/// Services use half of the cores up to this limit. On two cores, two service threads used a sixth more CPU time per
/// put than one.
const SERVICE_THREADS_MAX: usize = 8;

/// Runs a member until it is asked to stop or a fatal error occurs.
pub(crate) fn run(args: Args, request_logs: api::RequestLogs) -> Result<()> {
    args.validate()?;
    system::memory::Memory::open(&args.data_dir, args.quota_backend_bytes).configure_allocator();
    let services = runtime("services", system::threads::half_of_cores().min(SERVICE_THREADS_MAX))?;
    // Peer traffic has its own thread, so that heartbeats never queue behind client requests.
    let peers = runtime("peers", 1)?;
    let result = services.block_on(startup::member(args, request_logs, peers.handle().clone()));
    // The member has stopped, so do not wait for the remaining tasks.
    peers.shutdown_background();
    services.shutdown_background();
    result
}

fn runtime(name: &str, threads: usize) -> Result<tokio::runtime::Runtime> {
    let built =
        tokio::runtime::Builder::new_multi_thread().worker_threads(threads).thread_name(name).enable_all().build();
    built.context("cannot start the async runtime")
}
