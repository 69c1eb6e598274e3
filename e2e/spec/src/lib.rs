//! The specification of Quorate's Raft: the steps that a member may take, and the invariants that must hold.
//!
//! Read [`state`], then [`actions`] and [`invariants`]. The tests of this crate explore every order of the actions in
//! small clusters, and the simulator passes every step of the shipped core through the same [`SpecState::step`].
//!
//! The specification covers safety only. It has no timers and no flow control, so it allows more than the core does.
//! `docs/internals/specification.md` describes the scopes and what they leave out.

pub mod actions;
mod copy_on_write;
pub mod invariants;
pub mod log;
pub mod state;

pub use actions::SpecAction;
pub use state::SpecState;

/// A member's number, from 0 to 63.
pub type Id = u8;
pub type Term = u64;
pub type Index = u64;
/// The number of a heartbeat round.
pub type Round = u64;
/// Identifies a read by its member and by its number on that member. The numbers rise, and a restart does not reuse
/// them.
pub type ReadId = (Id, u64);
