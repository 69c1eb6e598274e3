//! Leaderless atomic registers: one value per key, read and written through quorums of members.
//!
//! The crate does no I/O except through a disk that the caller provides. A [`RegisterCopy`] is one member's state, and
//! a [`DurableCopy`] persists that state. An [`Operation`] is the state of one call on the member that coordinates the
//! call. An [`Epoch`] specifies which members store the registers.
//!
//! # Reads and writes
//!
//! A write queries a majority for the highest [`Tag`], then stores its value under a higher tag. A read queries for the
//! latest value and, unless a majority already has it, writes it back to a majority before returning. Each member
//! flushes before it replies. This is the ABD algorithm (Attiya, Bar-Noy, Dolev, "Sharing Memory Robustly in
//! Message-Passing Systems", JACM 1995).
//!
//! - *Reads write back.* Suppose a write has reached only A. A read from A and B returns the new value. Without the
//!   write-back, a later read from B and C would return the old one.
//! - *Tags do not use clocks.* A write from a member with a slow clock would be acknowledged but never become visible.
//! - *Tags include a nonce.* Two writers that see the same counter choose the same next counter. Without the nonce,
//!   members could store different values under one tag.
//! - *A failed write has an unknown outcome.* If even one member stored it, a later read may find it and write it back.
//!
//! # Epochs
//!
//! An [`Epoch`] is a committed Raft log entry that lists two sets of members: `old` has stored the registers so far,
//! and `new` should store them from now on. The epoch's number is the entry's index. Each entry names the preceding
//! epoch, and is ignored if another epoch was committed in between, so epochs form a single sequence. Only epoch
//! changes need a leader. Without a leader, calls continue in the latest known epoch.
//!
//! ```text
//!  old = new = {1 2 3}  ──  voters change  ──►  old {1 2 3}, new {1 2 4}  ──  the transfer has completed  ──►  old = new = {1 2 4}
//! ```
//!
//! 1. Every request carries its epoch. A member persists the highest epoch that it has seen before replying, and
//!    rejects requests from earlier epochs. The rejection includes the later epoch, and the coordinator retries in it.
//! 2. While `old` and `new` differ, a call needs a majority of each.
//! 3. A [`RegisterTransfer`] copies the registers in that epoch. It lists the keys on a blocking set of `old`
//!    ([`epoch::blocking`]), which leaves no majority of `old` that accepts an earlier epoch. For each key, it reads
//!    the latest value from a blocking set and stores it on a majority of `new`. Then the next epoch is proposed, with
//!    `old` = `new`.
//!
//! These rules keep the registers linearizable. Calls in epochs with the same `old` see each other's writes, because
//! majorities of `old` intersect. Consider a write that completes in one such epoch, and a transfer in a later epoch. A
//! majority of `old` stored the write, so some member both stored the write and replied to the transfer. That member
//! must have stored the write first, because it rejects the write's epoch once it has replied to the transfer. The
//! transfer therefore copies the write. After the transfer, a call that starts in an earlier epoch cannot reach a
//! majority of `old`, so it cannot return stale data. A write in the transfer's own epoch is stored on a majority of
//! `new` by rule 2.
//!
//! The rules prevent these failures:
//!
//! - *Only the new members are queried while they are still empty.* They would report that the register was never
//!   written (rule 2).
//! - *Member 3 is partitioned, is replaced, and returns.* Together with member 2, which missed the change, it is a
//!   majority of {1 2 3}. It would serve stale reads and accept writes that are never seen. By rules 1 and 3, member 1
//!   or 2 rejects it.
//! - *A write races with the transfer.* Member 1 stores it, members 1 and 2 reply to the transfer, and then member 3
//!   stores it, which completes a majority. The write is copied because member 1 is in both sets. If one reply were
//!   enough, it could be member 2's (rule 3).
//! - *A member skips configurations.* After being down for three changes, it sends requests in its old epoch, and at
//!   least one member of every majority rejects them. It cannot reason about configurations that it never saw, so
//!   epochs are not derived from configurations alone.
//! - *A write that is retried in a later epoch picks a second tag.* It would take effect twice, before and after any
//!   value written in between. A write therefore keeps its tag.
//!
//! If a majority of `old` is permanently lost, an administrator declares the loss, and the transfer waits only for the
//! surviving members. The transfer needs a reply from *every* survivor, because an acknowledged write may remain on
//! only one of them.
//!
//! A member in `old` that is no longer a voter must keep running until the transfer ends. [`Epoch::outlives`] checks
//! whether enough members that store the registers remain after a membership change.
//!
//! # Quorums
//!
//! Quorums are majorities, unless an administrator configures larger ones for a prefix; see [`quorum`]. These settings
//! are part of the epoch, so members know them without a leader.
//!
//! # A lost disk
//!
//! A copy that has lost its state must not reply as an empty copy, because acknowledged writes could then disappear.
//! The register file is therefore created only by a member that cannot have acknowledged anything yet, such as a member
//! with a new ID. Any other member whose file is missing serves no registers; see [`DurableCopy::open`].
//!
//! Registers cannot support compare-and-set, because two concurrent calls could both find the expected value on a
//! quorum and both succeed. Choosing between the calls requires consensus, so use a transaction instead.

mod codec;
mod copy;
mod durable_copy;
pub mod epoch;
mod file;
mod operation;
pub mod quorum;
mod transfer;

#[cfg(feature = "test-support")]
pub use codec::samples;
pub use codec::{CodecError, KEY_BYTES_MAX, VALUE_BYTES_MAX};
pub use copy::{
    EpochRequest, RegisterCopy, RegisterRecord, RegisterRequest, Reply, Stamped, Tag, check_key, register_bytes,
};
pub use durable_copy::{DurableCopy, RegisterFileState, read_registers};
pub use epoch::Epoch;
pub use file::{RegisterError, RegisterOwner, verify_registers};
pub use operation::{Ask, Count, Done, Operation, Task, Unreached};
pub use quorum::FixedQuorum;
pub use transfer::RegisterTransfer;
