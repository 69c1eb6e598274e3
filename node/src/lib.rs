//! The shell of one member: threads, sockets, files. Decisions about consensus are the core's, about data the machine's.
//!
//! `driver` is the only loop over the core; see its header for who talks to whom.
//!
//! A module imports only from those before it in this list, which `e2e/tests/tidy.rs` enforces: `system`, `tls`,
//! `config`, `auth`, `mailbox`, `transport`, `replica`, `features`, `recovery`, `api`, `startup`, `fuzzing`.

pub mod api;
pub mod auth;
pub mod config;
pub mod features;
#[doc(hidden)]
pub mod fuzzing;
mod mailbox;
mod recovery;
pub mod replica;
pub mod startup;
pub mod system;
pub mod tls;
mod transport;

use anyhow::{Context, Result};

pub use config::args::Args;
pub use system::ids::hash;
use system::ids::random;

/// Runs a member until it is told to stop, or until it may not speak any more (an error).
pub fn run(args: Args) -> Result<()> {
    args.validate()?;
    #[cfg(feature = "jemalloc")]
    system::memory::give_back_early();
    let services = runtime("services", service_threads(std::thread::available_parallelism().map_or(1, usize::from)))?;
    // Peers have a thread of their own: heartbeats never queue behind clients.
    let peers = runtime("peers", 1)?;
    let result = services.block_on(startup::member(args, peers.handle().clone()));
    // Whatever still runs has nobody left to work for.
    peers.shutdown_background();
    services.shutdown_background();
    result
}

/// Half of the cores; the other half is for the threads behind them, which every write needs as much. On two cores, two
/// threads took a sixth more processor time for a put than one.
fn service_threads(cores: usize) -> usize {
    (cores / 2).clamp(1, 8)
}

fn runtime(name: &str, threads: usize) -> Result<tokio::runtime::Runtime> {
    let built =
        tokio::runtime::Builder::new_multi_thread().worker_threads(threads).thread_name(name).enable_all().build();
    built.context("cannot start the threads that serve")
}
