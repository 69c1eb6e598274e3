//! The messages and queues between the threads of a member.

pub(crate) mod channels;
pub(crate) mod handover;
#[cfg(test)]
mod handover_tests;
pub(crate) mod inbox;

/// What `handover` needs from the system. Its tests replace these with the types of a model checker.
mod primitives {
    pub(super) use std::sync::{Condvar, Mutex, MutexGuard};

    pub(super) use crate::system::clock::now;
}
