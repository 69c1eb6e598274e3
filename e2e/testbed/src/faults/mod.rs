//! The faults that any test can inject. Nothing here depends on how a member reacts to a fault.
//!
//! Volumes, cgroups and [`network`] need root. Use volumes and [`network`] inside private Linux namespaces, as `cargo
//! xtask chaos` does, so that leftover mounts and firewall rules disappear when the process exits.

mod cgroup;
mod delay;
mod files;
mod links;
pub mod network;
mod proxy;
mod relays;
mod shifted_clock;
mod syscalls;
pub mod volume;

pub use cgroup::LimitedCgroup;
pub use files::FileDamage;
pub use links::LinkCut;
pub use proxy::{Breakpoint, PausedConnection, TcpProxy};
pub use relays::PeerRelays;
pub use shifted_clock::ShiftedClock;
pub use syscalls::{SyscallEffect, SyscallFault, SyscallTracer};
