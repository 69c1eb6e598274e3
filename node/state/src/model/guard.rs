//! Guards on writes: lock fences and request IDs.
//!
//! A *fence* makes a write conditional on holding a lock. A client that was paused past its lease's expiry still
//! believes that it holds the lock, so the check must happen when the write is applied. The *fencing token* is the
//! create revision of the lock key, which increases with each acquisition.
//!
//! A *request ID* makes a write execute at most once. See [`crate::sessions`].

use bytes::{Bytes, BytesMut};

use super::codec::{DecodeError, get_flags, put_flags};
use super::error::StateError;
use super::kv::KeyRange;
use super::layout::{StoredField, bounded, layout};

/// The maximum number of fences of one write. Applying the write scans the wait queue of each lock.
pub const FENCES_MAX: usize = 16;

/// The preconditions of a write.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Guard {
    /// The locks that must all be held.
    pub fences: Vec<Fence>,
    pub request: Option<RequestId>,
}

/// The precondition that a given lock key still holds its lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    /// The key from the lock response: the lock's name, a `/`, and a suffix that identifies the contender.
    pub lock_key: Bytes,
    /// The revision that created the key.
    pub token: i64,
}

/// Identifies one request of a session across retries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestId {
    /// The ID of the lease that serves as the session. The session ends when the lease ends.
    pub session: i64,
    /// The request's number within the session. It starts at 1 and increases with each new request.
    pub number: u64,
}

impl Guard {
    pub(crate) fn validate(&self) -> Result<(), StateError> {
        if self.fences.iter().all(|fence| fence.line().is_some()) { Ok(()) } else { Err(StateError::NotALockKey) }
    }
}

impl Fence {
    /// The key range of the lock's wait queue, or `None` if the key is not a lock key.
    pub fn line(&self) -> Option<KeyRange> {
        let end = self.lock_key.iter().rposition(|byte| *byte == b'/')? + 1;
        Some(KeyRange::prefix(self.lock_key.slice(..end)))
    }
}

layout!(struct Fence { lock_key, token });
layout!(struct RequestId { session, number });

/// Decodes a list of two or more fences. A single fence has its own encoding, which all cluster versions can read.
pub(crate) fn get_several_fences(input: &mut Bytes) -> Result<Vec<Fence>, DecodeError> {
    let fences = bounded::get(input, "fences")?;
    if (2..=FENCES_MAX).contains(&fences.len()) { Ok(fences) } else { Err(DecodeError::Invalid { field: "fences" }) }
}

/// One byte of flags says which of the fields follow.
impl StoredField for Guard {
    fn put(&self, out: &mut BytesMut) {
        let Guard { fences, request } = self;
        put_flags(out, [fences.len() == 1, request.is_some(), fences.len() > 1]);
        match &fences[..] {
            [] => {}
            [fence] => fence.put(out),
            several => bounded::put(several, out),
        }
        request.iter().for_each(|request| request.put(out));
    }
    fn get_field(input: &mut Bytes, _: &'static str) -> Result<Guard, DecodeError> {
        let [has_one_fence, has_request, has_several_fences] = get_flags(input, "guard flags")?;
        let fences = match (has_one_fence, has_several_fences) {
            (false, false) => Vec::new(),
            (true, false) => vec![Fence::get(input)?],
            (false, true) => get_several_fences(input)?,
            (true, true) => return Err(DecodeError::Invalid { field: "guard flags" }),
        };
        Ok(Guard { fences, request: has_request.then(|| RequestId::get(input)).transpose()? })
    }
}
