//! Which certificate chains members accept, and what happens to the others during an upgrade.
#![allow(clippy::unwrap_used, reason = "a test may fail by panicking, in its helpers too")]

mod command;
mod draft;
mod like_etcd;
mod variations;
