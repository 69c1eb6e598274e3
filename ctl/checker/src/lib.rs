//! Black-box consistency checkers for the histories that clients record.
//!
//! - [`history`]: requests and responses with their real-time order, one JSON value per line.
//! - [`model`]: a sequential reference model of the store, written independently of the real state machine.
//! - [`strict`]: checks strict serializability in near-linear time, using the revisions in the responses.
//! - [`search`]: checks small histories by exhaustive search, using only the responses. It cross-checks [`strict`].
//! - [`registers`]: checks linearizability of registers, which have tags instead of revisions.
//! - [`watch_rules`]: checks the watch guarantees, with one function for each.
//! - [`fences`]: checks that a former lock holder cannot write.
//! - [`acks`]: checks that every acknowledged write is in the final state.
//!
//! A history that cannot be checked never passes. The library must not depend on the node or its state machine, and
//! does no I/O; only the binary reads files.

pub mod acks;
pub mod fences;
pub mod history;
pub mod model;
pub mod registers;
pub mod report;
pub mod search;
pub mod strict;
pub mod watch_rules;

pub use history::{Answer, Call, History, KeyChange, Kv, Line, Operation, Outcome};
pub use model::Model;
