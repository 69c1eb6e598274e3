//! Callbacks through which features answer requests from peers, so that the transport does not depend on them.

use std::fmt;
use std::sync::OnceLock;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_datadir::checkpoints::Chain;
use quorate_member::restore_agreement::RestoreReply;
use quorate_register::{EpochRequest, Reply};
use quorate_state::request::holds::HoldUpdate;

use super::RestoreCall;
use super::frame::{CheckAnswer, CheckRequest, LeaseAnswer, LeaseRequest};

#[derive(Debug, Default)]
pub(crate) struct PeerHandlers {
    pub leases: PeerHandler<LeaseRequest, LeaseAnswer>,
    /// Answers a register request. The handler returns `None` if this member has lost its registers.
    pub registers: PeerHandler<EpochRequest, Option<Reply>>,
    pub checks: PeerHandler<CheckRequest, CheckAnswer>,
    pub holds: PeerHandler<HoldUpdate, ()>,
    /// Takes a window in seconds, and returns an encoded load summary.
    pub load: PeerHandler<u32, Bytes>,
    /// Takes the bits of the optional parts, and returns the member's encoded state.
    pub state: PeerHandler<u32, Bytes>,
    /// Takes the number of a transaction, and returns the encoded times of this member's calls to its participants.
    pub participant_calls: PeerHandler<u64, Bytes>,
    /// Answers a member that starts from the output of etcdutl.
    pub restores: PeerHandler<RestoreCall, RestoreReply>,
    /// Returns the checkpoint for a member that has lost its own, if this member can give one.
    pub checkpoints: PeerHandler<(), Option<Chain>>,
}

type Callback<Q, A> = Box<dyn Fn(Q) -> BoxFuture<'static, A> + Send + Sync>;

pub(crate) struct PeerHandler<Q, A>(OnceLock<Callback<Q, A>>);

impl<Q, A> PeerHandler<Q, A> {
    /// Registers `answer`, which receives a clone of `state` with each request.
    pub(crate) fn set<S, F>(&self, state: S, answer: impl Fn(S, Q) -> F + Send + Sync + 'static)
    where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = A> + Send + 'static,
    {
        let callback: Callback<Q, A> = Box::new(move |request| Box::pin(answer(state.clone(), request)));
        assert!(self.0.set(callback).is_ok(), "a handler must not be registered twice");
    }

    pub(super) fn get(&self) -> Result<&Callback<Q, A>> {
        self.0.get().context("this member is still starting")
    }
}

impl<Q, A> Default for PeerHandler<Q, A> {
    fn default() -> Self {
        PeerHandler(OnceLock::new())
    }
}

impl<Q, A> fmt::Debug for PeerHandler<Q, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerHandler").field("is_set", &self.0.get().is_some()).finish()
    }
}
