//! Callers that wait for the result of a request, indexed by its token.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use quorate_member::{CallError, MemberInput};
use quorate_raft::types::Token;
use tokio::sync::oneshot;

use crate::mailbox::inbox::Inbox;

/// Requests that wait for an answer at one time; more are refused at once.
pub(super) const REQUESTS_WAITING_MAX: usize = 100_000;

pub(super) type Answered<T> = oneshot::Receiver<Result<T, CallError>>;

type Awaiting<T> = BTreeMap<Token, oneshot::Sender<Result<T, CallError>>>;

/// Who waits for a write to be applied here. Shared, because the apply thread answers them itself: a way back through the driver
/// would cost each write two wake-ups. What state a write is in is known to the driver's member alone.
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

    /// Answers whoever waits. The caller may have given up; nobody else waits for this answer.
    pub(crate) fn answer(&self, token: Token, answer: Result<T, CallError>) {
        let sender = self.lock().remove(&token);
        sender.map(|sender| sender.send(answer));
    }

    pub(crate) fn fail(&self, token: Token, error: CallError) {
        self.answer(token, Err(error));
    }

    /// The driver is gone, and whoever still waits never reached it.
    pub(crate) fn end(&self) {
        for sender in std::mem::take(&mut *self.lock()).into_values() {
            let _ = sender.send(Err(CallError::Stopped));
        }
    }
}

/// Tells the driver when the caller of a write went away before its answer came.
pub(super) struct GiveUp<'a, T> {
    pub(super) waiters: &'a Waiters<T>,
    pub(super) inbox: &'a Inbox,
    pub(super) token: Token,
}

impl<T> Drop for GiveUp<'_, T> {
    fn drop(&mut self) {
        if self.waiters.lock().remove(&self.token).is_some() {
            self.inbox.tell(MemberInput::GiveUp { token: self.token });
        }
    }
}
