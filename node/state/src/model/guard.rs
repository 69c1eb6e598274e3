//! Writes that are executed only while what their caller counts on still holds, and at most once.
//!
//! A *fence* says: only while I hold this lock. Whoever was paused past the end of its lease believes that it still does, so the
//! check belongs here, where the write takes effect, and nowhere earlier. Its *fencing token* is the revision that created the lock
//! key: a lock that is taken again has a higher one.
//!
//! A *request id* says: not a second time. See [`crate::sessions`].

use bytes::{Bytes, BytesMut};

use super::codec::{DecodeError, get_bytes, get_flags, get_i64, get_u64, put_bytes, put_flags, put_i64, put_u64};
use super::error::StateError;
use super::kv::KeyRange;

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
