//! Callers that wait for the result of a request, indexed by its token.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use quorate_member::{CallError, MemberInput};
use quorate_raft::types::Token;
use tokio::sync::oneshot;

use crate::mailbox::inbox::Inbox;

/// Maximum number of waiting requests. Further requests are rejected immediately.
pub(super) const REQUESTS_WAITING_MAX: usize = 100_000;

pub(super) type Answered<T> = oneshot::Receiver<Result<T, CallError>>;

type Awaiting<T> = BTreeMap<Token, oneshot::Sender<Result<T, CallError>>>;

/// The callers that wait for a write to be applied on this member. The apply thread answers them directly, because
/// answering through the driver would cost two wake-ups per write. The progress of each write is tracked only by the
/// driver's `Member`.
#[derive(Debug)]
pub(crate) struct Waiters<T>(Mutex<Awaiting<T>>);

impl<T> Default for Waiters<T> {
    fn default() -> Waiters<T> {
        Waiters(Mutex::default())
    }
}

impl<T> Waiters<T> {
    fn lock(&self) -> std::sync::MutexGuard<'_, Awaiting<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn expect(&self, token: Token) -> Result<Answered<T>, CallError> {
        let (sender, receiver) = oneshot::channel();
        let mut waiting = self.lock();
        if waiting.len() >= REQUESTS_WAITING_MAX {
            return Err(CallError::TooManyRequests);
        }
        waiting.insert(token, sender);
        Ok(receiver)
    }

    /// Answers the caller, if it is still waiting.
    pub(crate) fn answer(&self, token: Token, answer: Result<T, CallError>) {
        let sender = self.lock().remove(&token);
        sender.map(|sender| sender.send(answer));
    }

    pub(crate) fn fail(&self, token: Token, error: CallError) {
        self.answer(token, Err(error));
    }

    /// Fails the callers that are still waiting after the driver has exited. Their requests never reached the driver.
    pub(crate) fn end(&self) {
        for sender in std::mem::take(&mut *self.lock()).into_values() {
            let _ = sender.send(Err(CallError::Stopped));
        }
    }
}

/// A guard that notifies the driver if the caller of a write stops waiting before the response arrives.
pub(super) struct GiveUp<'a, T> {
    pub(super) waiters: &'a Waiters<T>,
    pub(super) inbox: &'a Inbox,
    pub(super) token: Token,
}

impl<T> Drop for GiveUp<'_, T> {
    fn drop(&mut self) {
        if self.waiters.lock().remove(&self.token).is_some() {
            self.inbox.post(MemberInput::GiveUp { token: self.token });
        }
    }
}
