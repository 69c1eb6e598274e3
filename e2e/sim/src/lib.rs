//! Whole clusters of the shipped core and log on a simulated disk, network and clock, from one seed.
//!
//! Single thread, no clock, no randomness but the seed's: equal seeds give equal runs, as the trace hash shows. The core
//! (`quorate_raft::Node`) and the log with its recovery (`quorate_log::Log`) are the shipped ones; the network, the disk
//! below the log, the clocks and the engine are simulated. Every promise is checked while a run goes on (`oracle`,
//! `watch`; `promises` names them), and every run ends with a healed quorum that must serve and agree. One seed in twenty runs several
//! clusters that have transactions with each other (`transactions`), and one in ten has registers (`registers`).

mod bounds;
mod clients;
pub mod faults;
mod feeding;
mod forgetful;
mod hands;
mod identity;
mod late;
pub mod ledger;
mod levels;
mod lives;
mod locks;
pub mod machine;
pub mod net;
pub mod oracle;
mod process;
pub mod promises;
mod recovery;
mod registers;
mod replicas;
pub mod rng;
mod room;
pub mod run;
pub mod shrink;
pub mod storage;
mod transactions;
pub mod watch;
mod watchers;
pub mod world;
