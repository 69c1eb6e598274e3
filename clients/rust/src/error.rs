//! Typed errors, decoded from the trailers `quorate-reason` and `quorate-outcome`.

use std::fmt;

use bytes::Bytes;
use quorate_proto::quorate::v1::AbortCause;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

pub(crate) const REASON: &str = "quorate-reason";
const CLIENT_ID: &str = "quorate-client-id";
const REVISION: &str = "quorate-revision";
const OUTCOME: &str = "quorate-outcome";

pub type Result<T, E = Error> = std::result::Result<T, E>;

macro_rules! wire_enum {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $text:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name { $($(#[$doc])* $variant,)* }

        impl $name {
            /// The name used in trailers and in the manual.
            pub fn as_str(self) -> &'static str {
                match self { $($name::$variant => $text,)* }
            }

            pub(super) fn parse(text: &str) -> Option<$name> {
                match text { $($text => Some($name::$variant),)* _ => None }
            }
        }
    };
}

// Declared after the macro that it uses.
#[rustfmt::skip]
mod table;

pub use table::{Outcome, Reason};

impl Reason {
    /// Classifies the cancellation of a watch, whose reason etcd's protocol gives only as text.
    pub(crate) fn of_watch_cancellation(text: &str) -> Reason {
        let row = table::WATCH_CANCELLATIONS.iter().find(|(part, _)| text.contains(part));
        row.map_or(Reason::Other, |(_, reason)| *reason)
    }
}

/// A failed call. Check [`Error::outcome`] before repeating a write.
#[derive(Clone)]
pub struct Error {
    reason: Reason,
    outcome: Outcome,
    status: Status,
    abort_cause: Option<Box<AbortCause>>,
}

impl Error {
    /// Creates an error that originates in the client. Its outcome is [`Outcome::NotApplied`].
    pub(crate) fn new(reason: Reason, message: impl Into<String>) -> Error {
        let code = match reason {
            Reason::Unavailable => Code::Unavailable,
            Reason::Configuration | Reason::InvalidArgument => Code::InvalidArgument,
            Reason::Aborted | Reason::Conflict => Code::Aborted,
            Reason::AlreadyApplied => Code::AlreadyExists,
            Reason::Committing => Code::AlreadyExists,
            _ => Code::FailedPrecondition,
        };
        Error { reason, outcome: Outcome::NotApplied, status: Status::new(code, message), abort_cause: None }
    }

    pub(crate) fn configuration(message: impl Into<String>) -> Error {
        Error::new(Reason::Configuration, message)
    }

    pub(crate) fn with_outcome(self, outcome: Outcome) -> Error {
        Error { outcome, ..self }
    }

    /// Adjusts the outcome for a write with the caller's request ID or idempotency key: an earlier call with the same
    /// ID or key may have been applied.
    pub(crate) fn under_caller_id(self) -> Error {
        let is_inconclusive = self.outcome == Outcome::NotApplied && table::INCONCLUSIVE.contains(&self.reason);
        if is_inconclusive { self.with_outcome(Outcome::Unknown) } else { self }
    }

    /// Adjusts the outcome for a transaction with the caller's client ID. The refusal of a repeat says nothing about
    /// the first call, unless the request is invalid.
    pub(crate) fn for_repeated_transaction(self) -> Error {
        let is_inconclusive = self.outcome == Outcome::NotApplied && self.reason != Reason::InvalidArgument;
        if is_inconclusive { self.with_outcome(Outcome::Unknown) } else { self }
    }

    pub(crate) fn with_client_id(mut self, id: &str) -> Error {
        if let Ok(id) = id.parse() {
            self.status.metadata_mut().insert(CLIENT_ID, id);
        }
        self
    }

    pub(crate) fn with_revision(mut self, revision: i64) -> Error {
        self.status.metadata_mut().insert(REVISION, revision.into());
        self
    }

    pub(crate) fn with_abort_cause(self, cause: Option<AbortCause>) -> Error {
        Error { abort_cause: cause.map(Box::new), ..self }
    }

    /// For [`Reason::Aborted`], returns the participant that caused the abort, the kind of cause, and the SQLSTATE if
    /// there is one. Returns `None` if the record of the transaction was restored from a backup.
    pub fn abort_cause(&self) -> Option<&AbortCause> {
        self.abort_cause.as_deref()
    }

    /// For [`Reason::LockBusy`], returns the oldest key in the lock's queue. Returns `None` if the key is too long to
    /// fit in a gRPC trailer.
    pub fn blocking_key(&self) -> Option<Bytes> {
        Some(percent_encoding::percent_decode_str(trailer(&self.status, "quorate-blocking-key")?).collect())
    }

    /// For an error from [`Client::execute`](crate::Client::execute), returns the ID under which the transaction can
    /// safely be retried.
    pub fn client_id(&self) -> Option<&str> {
        trailer(&self.status, CLIENT_ID)
    }

    pub fn reason(&self) -> Reason {
        self.reason
    }

    pub fn outcome(&self) -> Outcome {
        self.outcome
    }

    pub fn message(&self) -> &str {
        self.status.message()
    }

    /// The gRPC status of the last attempt, with its trailers.
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Returns the revision of the write, if it is known. Applies to [`Reason::NotReplicated`],
    /// [`Reason::ResponseLost`] and [`Reason::AlreadyApplied`].
    pub fn revision(&self) -> Option<i64> {
        trailer(&self.status, REVISION)?.parse().ok()
    }

    /// Returns whether the conditions of the `Txn` were true, if that is known. Applies to [`Reason::NotReplicated`]
    /// and [`Reason::ResponseLost`]. If a condition was false, [`Outcome::Applied`] refers to the writes of the
    /// `failure` branch.
    pub fn succeeded(&self) -> Option<bool> {
        trailer(&self.status, "quorate-succeeded")?.parse().ok()
    }

    /// Whether the cause is usually temporary. This does not mean that repeating a write is safe.
    pub fn is_transient(&self) -> bool {
        table::TRANSIENT.contains(&self.reason)
    }

    pub(crate) fn needs_failover(&self) -> bool {
        table::NEEDS_ANOTHER_MEMBER.contains(&self.reason)
    }

    /// Whether members store this error under the request ID, so that no other attempt can have a different result.
    pub(crate) fn is_stored_result(&self) -> bool {
        table::STORED.contains(&self.reason)
    }

    pub(crate) fn is_access_denied(&self) -> bool {
        matches!(self.reason, Reason::Unauthenticated | Reason::PermissionDenied)
    }
}

fn trailer<'a>(status: &'a Status, name: &str) -> Option<&'a str> {
    status.metadata().get(name)?.to_str().ok()
}

fn classify(status: &Status) -> (Reason, Outcome) {
    if let Some(reason) = trailer(status, REASON) {
        let outcome = trailer(status, OUTCOME).and_then(Outcome::parse);
        return (Reason::parse(reason).unwrap_or(Reason::Other), outcome.unwrap_or(Outcome::Unknown));
    }
    // Only transport errors have a source.
    if std::error::Error::source(status).is_some() {
        return (Reason::Unavailable, Outcome::Unknown);
    }
    let mut rows = table::ERRORS_BY_TEXT.iter();
    let row = rows.find(|(code, text, ..)| *code == status.code() && status.message().contains(text));
    row.map_or((Reason::Other, Outcome::Unknown), |(_, _, reason, outcome)| (*reason, *outcome))
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        let (reason, outcome) = classify(&status);
        Error { reason, outcome, status, abort_cause: None }
    }
}

impl From<Error> for Status {
    fn from(Error { reason, outcome, mut status, .. }: Error) -> Status {
        status.metadata_mut().insert(REASON, MetadataValue::from_static(reason.as_str()));
        status.metadata_mut().insert(OUTCOME, MetadataValue::from_static(outcome.as_str()));
        status
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = if self.message().is_empty() { self.status.code().description() } else { self.message() };
        // A message can quote a key, which must not forge a line of a log or control a terminal.
        for character in message.chars() {
            if character.is_control() {
                write!(f, "{}", character.escape_debug())?;
            } else {
                write!(f, "{character}")?;
            }
        }
        if let Some(hint) = trailer(&self.status, "quorate-hint") {
            write!(f, ": {hint}")?;
        }
        f.write_str(match self.outcome {
            Outcome::NotApplied => "",
            Outcome::Applied if self.succeeded() == Some(false) => {
                " (outcome: a condition was false; the other branch was applied)"
            }
            Outcome::Applied => " (outcome: applied)",
            Outcome::Unknown if let Some(id) = self.client_id() => {
                return write!(f, " (outcome: unknown; client ID: {id})");
            }
            Outcome::Unknown => " (outcome: unknown)",
        })
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} ({:?}): {}", self.reason, self.outcome, self.message())
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_without_a_reason_trailer_are_classified_conservatively() {
        for (status, reason, outcome) in [
            (Status::unavailable("etcdserver: no leader"), Reason::NoLeader, Outcome::NotApplied),
            (Status::unavailable("etcdserver: server stopped"), Reason::Unavailable, Outcome::Unknown),
            (Status::resource_exhausted("write quorum not reached"), Reason::Other, Outcome::Unknown),
            (Status::already_exists("x; the write is committed"), Reason::NotReplicated, Outcome::Applied),
            (Status::failed_precondition("fence: history before restore"), Reason::Restored, Outcome::NotApplied),
        ] {
            assert_eq!(classify(&status), (reason, outcome), "{status}");
        }
    }

    #[test]
    fn error_trailers_take_precedence_over_the_message_and_unknown_values_are_tolerated() {
        let mut status = Status::unavailable("etcdserver: no leader");
        status.metadata_mut().insert(REASON, MetadataValue::from_static("NEW"));
        assert_eq!(classify(&status), (Reason::Other, Outcome::Unknown));
        status.metadata_mut().insert(OUTCOME, MetadataValue::from_static("APPLIED"));
        assert_eq!(classify(&status), (Reason::Other, Outcome::Applied));
    }
}
