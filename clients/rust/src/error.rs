//! Typed errors, decoded from the trailers `quorate-reason` and `quorate-outcome`.

use std::fmt;

use bytes::Bytes;
use quorate_proto::quorate::v1::AbortCause;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

const REASON: &str = "quorate-reason";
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

            fn parse(text: &str) -> Option<$name> {
                match text { $($text => Some($name::$variant),)* _ => None }
            }
        }
    };
}

wire_enum! {
    /// Whether a failed call took effect, considering all of its attempts.
    Outcome {
        /// The call had no effect and never will.
        NotApplied = "NOT_APPLIED",
        /// The call took effect. Do not repeat it.
        Applied = "APPLIED",
        /// The call may have taken effect, or may still do so.
        Unknown = "UNKNOWN",
    }
}

wire_enum! {
    /// Why a call failed.
    #[non_exhaustive]
    Reason {
        /// An endpoint, file or certificate in the client's configuration is invalid.
        Configuration = "CONFIGURATION",
        /// A connection failed or a request timed out.
        Unavailable = "UNAVAILABLE",
        NoLeader = "NO_LEADER",
        /// The member is a learner, was removed from the cluster, or is lagging.
        NotServing = "NOT_SERVING",
        /// Too few members responded to a register operation.
        NoQuorum = "NO_QUORUM",
        /// A cross-cluster transaction has locked the key.
        KeyLocked = "KEY_LOCKED",
        Overloaded = "OVERLOADED",
        NoSpace = "NO_SPACE",
        TooManySessions = "TOO_MANY_SESSIONS",
        /// The session token or lock fence was issued before the cluster was restored, or by another cluster.
        Restored = "RESTORED",
        LockLost = "LOCK_LOST",
        /// The cluster no longer knows the request ID.
        SessionExpired = "SESSION_EXPIRED",
        LeaseNotFound = "LEASE_NOT_FOUND",
        Compacted = "COMPACTED",
        /// The write did not satisfy its replication policy and was discarded.
        RolledBack = "ROLLED_BACK",
        /// The write is committed but did not satisfy its replication policy.
        NotReplicated = "NOT_REPLICATED",
        /// The request was executed but its response is not available.
        ResponseLost = "RESPONSE_LOST",
        /// A cross-cluster transaction is committed, but a participant has not applied it yet.
        Committing = "COMMITTING",
        /// A cross-cluster transaction aborted. See [`Error::abort_cause`].
        Aborted = "ABORTED",
        Unauthenticated = "UNAUTHENTICATED",
        PermissionDenied = "PERMISSION_DENIED",
        Unsupported = "UNSUPPORTED",
        InvalidArgument = "INVALID_ARGUMENT",
        Other = "OTHER",
        /// The cluster is available, but another caller holds the lock. See [`Error::blocking_key`].
        LockBusy = "LOCK_BUSY",
        /// Every attempt of an update conflicted with another write until the timeout expired.
        Conflict = "CONFLICT",
        /// An earlier call with the same idempotency key took effect.
        AlreadyApplied = "ALREADY_APPLIED",
        /// Every participant has finished the transaction, and the coordinator has deleted its record.
        TransactionFinished = "TRANSACTION_FINISHED",
        /// The cluster has no record of the transaction.
        TransactionUnknown = "TRANSACTION_UNKNOWN",
        /// The cluster is a replica, which refuses writes and linearizable reads.
        Replica = "REPLICA",
        /// The request exceeds a quota, or a per-user limit on a table that all users share. The message names the
        /// quota and its limit.
        QuotaExceeded = "QUOTA_EXCEEDED",
        /// The write exceeds a rate limit. The member has already delayed it, so the client does not retry it.
        RateLimited = "RATE_LIMITED",
    }
}

/// Maps the gRPC code and message text to a reason, for errors that have no reason trailer, such as those of etcd. The
/// first matching row is used.
const FALLBACK: &[(Code, &str, Reason)] = &[
    (Code::Unavailable, "etcdserver: no leader", Reason::NoLeader),
    (Code::Unavailable, "waiting for index", Reason::NotServing),
    (Code::Unavailable, "key is locked by", Reason::KeyLocked),
    (Code::Unavailable, "nothing was written", Reason::NoQuorum),
    (Code::Unavailable, "no registers yet", Reason::NoQuorum),
    (Code::Unavailable, "", Reason::Unavailable),
    (Code::DeadlineExceeded, "", Reason::Unavailable),
    (Code::Cancelled, "", Reason::Unavailable),
    (Code::ResourceExhausted, "too many requests", Reason::Overloaded),
    (Code::ResourceExhausted, "database space exceeded", Reason::NoSpace),
    (Code::ResourceExhausted, "too many sessions", Reason::TooManySessions),
    (Code::ResourceExhausted, "too many leases", Reason::TooManySessions),
    (Code::ResourceExhausted, "larger than max", Reason::InvalidArgument),
    (Code::FailedPrecondition, "not supported for learner", Reason::NotServing),
    (Code::FailedPrecondition, "history before restore", Reason::Restored),
    (Code::FailedPrecondition, "the token is of cluster", Reason::Restored),
    (Code::FailedPrecondition, "fence: ", Reason::LockLost),
    (Code::FailedPrecondition, "request id: ", Reason::SessionExpired),
    (Code::FailedPrecondition, "needs cluster version", Reason::Unsupported),
    (Code::NotFound, "lease not found", Reason::LeaseNotFound),
    (Code::NotFound, "every participant has ended", Reason::TransactionFinished),
    (Code::OutOfRange, "has been compacted", Reason::Compacted),
    (Code::Aborted, "rolled back", Reason::RolledBack),
    (Code::Aborted, "the cluster was restored", Reason::Restored),
    (Code::AlreadyExists, "request id: ", Reason::ResponseLost),
    (Code::AlreadyExists, "the write is committed", Reason::NotReplicated),
    (Code::AlreadyExists, "the write was applied", Reason::ResponseLost),
    (Code::AlreadyExists, "the request was executed", Reason::ResponseLost),
    (Code::AlreadyExists, "a participant has not applied it", Reason::Committing),
    (Code::Unknown, "election: not leader", Reason::LockLost),
    (Code::Unknown, "session is expired", Reason::LeaseNotFound),
    (Code::InvalidArgument, "user name is empty", Reason::Unauthenticated),
    (Code::InvalidArgument, "revision of auth store is old", Reason::Unauthenticated),
    (Code::InvalidArgument, "authentication failed", Reason::Unauthenticated),
    (Code::InvalidArgument, "", Reason::InvalidArgument),
    (Code::Unauthenticated, "", Reason::Unauthenticated),
    (Code::PermissionDenied, "", Reason::PermissionDenied),
    (Code::Unimplemented, "", Reason::Unsupported),
];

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

    /// Adjusts the outcome for a call whose ID the caller chose: an earlier call with the same ID may have been
    /// applied.
    pub(crate) fn under_caller_id(self) -> Error {
        let is_inconclusive = self.is_transient()
            || self.is_access_denied()
            || matches!(self.reason, Reason::SessionExpired | Reason::Restored | Reason::NoSpace)
            || matches!(self.reason, Reason::QuotaExceeded | Reason::RateLimited);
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
        self.needs_failover() || matches!(self.reason, Reason::KeyLocked | Reason::Overloaded)
    }

    pub(crate) fn needs_failover(&self) -> bool {
        use Reason::{NoLeader, NoQuorum, NotServing, Replica, Unavailable};
        matches!(self.reason, Unavailable | NoLeader | NotServing | NoQuorum | Replica)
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
    let row = FALLBACK.iter().find(|(code, text, _)| *code == status.code() && status.message().contains(text));
    let reason = row.map_or(Reason::Other, |(_, _, reason)| *reason);
    let outcome = match reason {
        Reason::NotReplicated | Reason::ResponseLost | Reason::Committing => Outcome::Applied,
        Reason::Other if matches!(status.code(), Code::FailedPrecondition | Code::NotFound) => Outcome::NotApplied,
        Reason::Other | Reason::Unavailable => Outcome::Unknown,
        _ => Outcome::NotApplied,
    };
    (reason, outcome)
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
