//! Atomic registers that need no leader: one value by key, read and written by quorums of members.
//!
//! Everything here is pure but for the disk, which is an argument. A [`Replica`] is what one member holds, [`Keeper`] the same with
//! its disk, [`Operation`] one call as its coordinator sees it, and [`Epoch`] who holds the registers.
//!
//! # A write and a read
//!
//! A write asks for the highest [`Tag`], then has its value held under a higher one. A read asks for the newest value, and has it
//! held by a majority before it answers, unless one holds it already. Every member makes durable what it holds before it says so.
//! (Attiya, Bar-Noy, Dolev, "Sharing Memory Robustly in Message-Passing Systems", JACM 1995.)
//!
//! - *Why a read writes*: a write came only as far as A. One read asks A and B and answers the new value; the next one asks B and C
//!   and would answer the old one again.
//! - *Why tags have no clock*: a writer whose clock is behind would be told that its value is held, and nobody would ever see it.
//! - *Why a tag has a nonce*: two writers that found the same counter take the same next one. Without it, members would hold
//!   different values under one tag.
//! - *Why a failed write is unknown*: what one member holds is there, and the next read may find it and make it last.
//!
//! # Epochs
//!
//! Members come and go. An [`Epoch`] is a committed entry of the Raft log that says who held the registers until then (`old`) and who
//! is to hold them (`new`); its number is the entry's index. An entry names the epoch that it follows and is void if another one came
//! between, so epochs form one sequence. Only this needs a leader: calls go on in the newest epoch that is known, while Raft has none.
//!
//! ```text
//!  old = new = {1 2 3}  ──  voters change  ──►  old {1 2 3}, new {1 2 4}  ──  every register has arrived  ──►  old = new = {1 2 4}
//! ```
//!
//! 1. Each question carries its epoch. A member notes the highest one durably before it answers, and refuses earlier ones. Whoever is
//!    refused learns of the later epoch and asks again in it.
//! 2. While `old` and `new` differ, a call needs majorities of both.
//! 3. To bring the registers over, a [`Handover`] works in this epoch: so many of `old` tell their keys that no majority of `old` is
//!    left that would answer in an earlier epoch ([`epoch::blocking`]); for each key the newest value among so many is then held by a
//!    majority of `new`. Then the next epoch is proposed, with `old` = `new`.
//!
//! Why that is enough. Epochs that have `old` in common see each other's writes by majorities of `old`, in both directions. Take a
//! write that ends in one of these and a handover in a later one: a majority of `old` held the write, so one member did that also
//! answered the handover. Either it held the write before it answered, and the write is carried over; or it answered first, has
//! refused the write's epoch since, and the write cannot have ended. A call that begins in an earlier epoch after the handover finds
//! no majority of `old`, so it cannot answer something outdated either. What is written in the handover's own epoch is held by a
//! majority of `new` anyway.
//!
//! The counter-examples that the rules answer:
//!
//! - *The new members are asked alone while they are empty*: they answer that nobody ever wrote the register (rule 2).
//! - *Member 3 is cut off, replaced, and back*: with 2, which has heard of nothing, it is a majority of {1 2 3}, answers a read from
//!   before the replacement, and takes writes that nobody finds (rules 1 and 3: 1 or 2 has refused).
//! - *A write is under way while registers move*: 1 holds it, then 1 and 2 tell what they hold, then 3 takes it as well. That is a
//!   majority. It is carried over, because 1 is in both; were one answer enough, it could be that of 2 (rule 3).
//! - *A configuration that was skipped*: a member was down for three changes. It asks in the epoch it knows, and is refused by one
//!   member of every majority. It cannot conclude anything from configurations it has not seen, so epochs are not made of those alone.
//! - *A write that goes on in a later epoch takes a second tag*: a value written between the two would be seen between two times of the
//!   same write.
//!
//! If a majority of `old` is gone for good, a person says so, and the handover waits for the others alone. It asks *all* of them: a write
//! that a majority held may be on only one of those that are left.
//!
//! A member that is no voter any more but holds registers (`old`) must go on until they have arrived: [`Epoch::outlives`] says
//! whether a change of the voters leaves enough of them.
//!
//! # Quorums
//!
//! Majorities, or more where a person fixed it for a prefix: see [`quorum`]. They are in the epoch, so a member knows them without a
//! leader.
//!
//! # A lost disk
//!
//! A replica that lost what it promised would break all of the above if it answered as if it were new. So its file is made only by
//! a member that cannot have promised anything yet, and one without its file stays silent: [`Keeper::open`]. A new id is a new member.
//!
//! What is not here: compare-and-set. Registers cannot do it. Two quorums that both find the expected value would both succeed;
//! deciding between them takes consensus, and that is what transactions are for.

mod codec;
pub mod epoch;
mod file;
mod handover;
mod keeper;
mod operation;
pub mod quorum;
mod replica;

pub use codec::{CodecError, KEY_BYTES_MAX, VALUE_BYTES_MAX, samples};
pub use epoch::Epoch;
pub use file::{RegisterError, RegisterOwner};
pub use handover::Handover;
pub use keeper::{Keeper, read_registers};
pub use operation::{Ask, Count, Done, Operation, Task, Unreached};
pub use quorum::FixedQuorum;
pub use replica::{Asked, RegisterQuestion, RegisterRecord, Replica, Reply, Stamped, Tag, check_key, register_bytes};
