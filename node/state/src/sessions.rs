//! What became of the last requests of each session, so that one that is sent again is not executed again.
//!
//! A session is a lease: [`crate::Command::LeaseGrant`] opens it, keep-alives keep it, and with the lease it ends. So sessions begin and
//! expire through the log and need no clock of their own. Each keeps the outcomes of its newest [`REQUESTS_KEPT`] requests. One that
//! is older, or whose session is over, may have been executed: nobody can tell any more, so it is refused.
//!
//! A session has one entry in the catalog, from its first request on. The entry with the empty key holds how many there are.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::catalog::Table;
use crate::cluster_version::ClusterVersion;
use crate::codec::{DecodeError, get_bytes, get_len, get_u64, put_bytes, put_u64};
use crate::command::Command;
use crate::error::StateError;
use crate::hash;
use crate::machine::State;
use crate::outcome::{get_outcome, kept_outcome};
use crate::response::Response;
use crate::store::Store;

/// Most sessions that have made a request with an id, at one time.
pub const SESSIONS_MAX: u64 = 4_096;
/// Requests of a session whose outcomes are known. A client has fewer under way at one time.
pub const REQUESTS_KEPT: usize = 32;
/// By which a request with an id grows the state at most: its outcome, the session's entry and the count.
pub(crate) const REQUEST_BYTES: u64 = 768;

const COUNT: &[u8] = b"";

/// # Invariants
/// - `requests` ascend by number, all above `forgotten`, and are at most [`REQUESTS_KEPT`].
#[derive(Default, Debug)]
pub(crate) struct ClientSession {
    /// The highest number that was let go.
    forgotten: u64,
    requests: Vec<KeptRequest>,
}

#[derive(Debug)]
struct KeptRequest {
    number: u64,
    /// Tells it from another request under the same number.
    content: u64,
    outcome: Bytes,
}

impl ClientSession {
    /// The outcome of this request. None: it is a new one.
    pub fn find(&self, number: u64, content: u64) -> Result<Option<Result<Response, StateError>>, StateError> {
        match self.requests.binary_search_by_key(&number, |request| request.number) {
            Ok(at) if self.requests[at].content != content => Err(StateError::RequestDiffers),
            Ok(at) => {
                get_outcome(self.requests[at].outcome.clone()).map(Some).map_err(|_| StateError::RequestForgotten)
            }
            Err(_) if number <= self.forgotten => Err(StateError::RequestForgotten),
            // It would be let go at once.
            Err(0) if self.requests.len() >= REQUESTS_KEPT => Err(StateError::RequestForgotten),
            Err(_) => Ok(None),
        }
    }

    /// Notes a new request. False: this refusal says nothing about the next attempt.
    pub fn keep(
        &mut self,
        number: u64,
        content: u64,
        outcome: &Result<Response, StateError>,
        version: ClusterVersion,
    ) -> bool {
        let Some(outcome) = kept_outcome(outcome, version) else { return false };
        let at = self.requests.partition_point(|request| request.number < number);
        self.requests.insert(at, KeptRequest { number, content, outcome });
        if self.requests.len() > REQUESTS_KEPT {
            self.forgotten = self.requests.remove(0).number;
        }
        true
    }

    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        put_u64(&mut out, self.forgotten);
        put_u64(&mut out, self.requests.len() as u64);
        for KeptRequest { number, content, outcome } in &self.requests {
            put_u64(&mut out, *number);
            out.put_u64_le(*content);
            put_bytes(&mut out, outcome);
        }
        out.freeze()
    }

    fn decode(mut bytes: Bytes) -> Result<ClientSession, DecodeError> {
        let input = &mut bytes;
        let forgotten = get_u64(input, "forgotten requests")?;
        let request = |input: &mut Bytes| {
            let number = get_u64(input, "request number")?;
            let content = input.try_get_u64_le().map_err(|_| DecodeError::Short { field: "content" })?;
            Ok(KeptRequest { number, content, outcome: get_bytes(input, "outcome")? })
        };
        let requests = (0..get_len(input, "requests")?).map(|_| request(input)).collect::<Result<_, DecodeError>>()?;
        Ok(ClientSession { forgotten, requests })
    }
}

impl Command {
    /// The same for the same command, however often it is sent.
    pub(crate) fn content_hash(&self) -> u64 {
        let mut bytes = BytesMut::new();
        self.encode(&mut bytes);
        hash::of_entry(b"", &bytes)
    }
}

impl<S: Store> State<S> {
    /// The session of a lease, which may have made no request yet.
    pub(crate) fn session(&self, lease: i64) -> Result<ClientSession, StateError> {
        if self.leases.get(lease).is_none_or(|lease| self.catalog.is_inherited(lease)) {
            return Err(StateError::SessionNotFound);
        }
        match self.catalog.get(Table::Sessions, &lease.to_be_bytes()) {
            // A later release may have written it otherwise; then nothing is known of its requests.
            Some(known) => ClientSession::decode(known.clone()).map_err(|_| StateError::RequestForgotten),
            None if self.session_count() >= SESSIONS_MAX => Err(StateError::TooManySessions),
            None => Ok(ClientSession::default()),
        }
    }

    pub(crate) fn store_session(&mut self, lease: i64, session: &ClientSession) {
        if self.catalog.get(Table::Sessions, &lease.to_be_bytes()).is_none() {
            self.set_session_count(self.session_count() + 1);
        }
        self.set_entry(Table::Sessions, &lease.to_be_bytes(), Some(session.encode()));
    }

    /// Its lease has ended.
    pub(crate) fn close_session(&mut self, lease: i64) {
        if self.catalog.get(Table::Sessions, &lease.to_be_bytes()).is_some() {
            self.set_entry(Table::Sessions, &lease.to_be_bytes(), None);
            self.set_session_count(self.session_count().saturating_sub(1));
        }
    }

    fn session_count(&self) -> u64 {
        let count = self.catalog.get(Table::Sessions, COUNT).cloned();
        count.and_then(|mut count| get_u64(&mut count, "sessions").ok()).unwrap_or(0)
    }

    fn set_session_count(&mut self, count: u64) {
        let mut bytes = BytesMut::new();
        put_u64(&mut bytes, count);
        self.set_entry(Table::Sessions, COUNT, Some(bytes.freeze()).filter(|_| count > 0));
    }
}
