//! Writes that are executed only while what their caller counts on still holds, and at most once.
//!
//! A *fence* says: only while I hold this lock. Whoever was paused past the end of its lease believes that it still does, so the
//! check belongs here, where the write takes effect, and nowhere earlier. Its *fencing token* is the revision that created the lock
//! key: a lock that is taken again has a higher one.
//!
//! A *request id* says: not a second time. See [`crate::sessions`].

use bytes::{Bytes, BytesMut};

use crate::cluster_version::Feature;
use crate::codec::{DecodeError, get_bytes, get_flags, get_i64, get_u64, put_bytes, put_flags, put_i64, put_u64};
use crate::command::{Command, KeyRange};
use crate::error::StateError;
use crate::machine::{self, State};
use crate::response::{Event, Response};
use crate::store::Store;

/// What must hold for a write.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Guard {
    pub fence: Option<Fence>,
    pub request: Option<RequestId>,
}

/// Holds while this key has the lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    /// As the lock's answer named it: the lock's name, a `/`, and what tells the contenders apart.
    pub lock_key: Bytes,
    /// The revision that created the key.
    pub token: i64,
}

/// Names one request of a session, however often it is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestId {
    /// The id of a lease. The session lives as long as that.
    pub session: i64,
    /// From 1 on, and higher for later requests.
    pub number: u64,
}

impl Guard {
    pub(crate) fn validate(&self) -> Result<(), StateError> {
        match &self.fence {
            Some(fence) if fence.line().is_none() => Err(StateError::NotALockKey),
            Some(_) | None => Ok(()),
        }
    }
}

impl Fence {
    /// Every key that stands in line for the same lock. None: the key is in no line.
    pub fn line(&self) -> Option<KeyRange> {
        let end = self.lock_key.iter().rposition(|byte| *byte == b'/')? + 1;
        Some(KeyRange::prefix(self.lock_key.slice(..end)))
    }
}

pub(crate) fn put_guard(out: &mut BytesMut, guard: &Guard) {
    let Guard { fence, request } = guard;
    put_flags(out, [fence.is_some(), request.is_some()]);
    if let Some(Fence { lock_key, token }) = fence {
        put_bytes(out, lock_key);
        put_i64(out, *token);
    }
    if let Some(RequestId { session, number }) = request {
        put_i64(out, *session);
        put_u64(out, *number);
    }
}

pub(crate) fn get_guard(input: &mut Bytes) -> Result<Guard, DecodeError> {
    let [has_fence, has_request] = get_flags(input, "guard flags")?;
    let mut guard = Guard::default();
    if has_fence {
        guard.fence = Some(Fence { lock_key: get_bytes(input, "lock key")?, token: get_i64(input, "fencing token")? });
    }
    if has_request {
        guard.request =
            Some(RequestId { session: get_i64(input, "session")?, number: get_u64(input, "request number")? });
    }
    Ok(guard)
}

impl<S: Store> State<S> {
    pub(crate) fn check_fence(&self, fence: &Fence) -> Result<(), StateError> {
        let line = fence.line().ok_or(StateError::NotALockKey)?;
        if self.living(&fence.lock_key).is_none_or(|kv| kv.create_revision != fence.token)
            || self.catalog.predates_restore(fence.token)
        {
            return Err(StateError::LockLost);
        }
        // Whoever only waits has a key as well.
        let is_first = self.store.scan(&line, self.revision).all(|kv| kv.create_revision >= fence.token);
        if is_first { Ok(()) } else { Err(StateError::LockNotHeld) }
    }
}

type Executed = (Result<Response, StateError>, Vec<Event>);

/// Executes `write` if its guard holds; otherwise it changes nothing. What became of it is kept with its request id, refused or not:
/// whoever is told "refused" must not find later that another attempt has succeeded.
pub(crate) fn execute<S: Store>(state: &mut State<S>, guard: &Guard, write: &Command) -> Executed {
    let refused = |error| (Err(error), Vec::new());
    if let Err(error) = state.require(Feature::GuardedWrites) {
        return refused(error);
    }
    let Some(request) = guard.request else { return execute_fenced(state, guard, write) };
    let session = match state.session(request.session) {
        Ok(session) => session,
        Err(error) => return refused(error),
    };
    let content = write.content_hash();
    match session.find(request.number, content) {
        Ok(None) => {}
        Ok(Some(first)) => return (first, Vec::new()),
        Err(error) => return refused(error),
    }
    let (outcome, events) = execute_fenced(state, guard, write);
    if let Some(encoded) = session.encode_with(request.number, content, &outcome, state.cluster_version) {
        state.store_session(request.session, &session, encoded);
    }
    (outcome, events)
}

fn execute_fenced<S: Store>(state: &mut State<S>, guard: &Guard, write: &Command) -> Executed {
    match guard.fence.as_ref().map_or(Ok(()), |fence| state.check_fence(fence)) {
        Ok(()) => machine::execute(state, write),
        Err(lost) => (Err(lost), Vec::new()),
    }
}
