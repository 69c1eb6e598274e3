//! The I/O layer of the operator. It observes a cluster, runs the planner, executes its step, and reports the status
//! from the same observation.
//!
//! The same loop serves two platforms: `kubernetes` (API objects) and `local` (processes and directories).
//! `quorate_plan` makes all decisions about members.

pub mod args;
mod auth;
pub mod backoff;
pub mod clock;
mod flags;
#[cfg(feature = "kubernetes")]
pub mod kubernetes;
pub mod local;
pub mod members;
pub mod metrics;
pub mod platform;
pub mod reconcile;
pub mod serve;

use anyhow::{Context, Result};

fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().context("cannot start")
}
