//! Describes why a transaction was aborted, both as a human-readable message and as a machine-readable cause.

use std::fmt;

use bytes::Bytes;

/// The category of an abort. The numbers are stored in the log and match `quorate.v1.AbortCause.Kind`, which documents
/// each category.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
#[repr(u8)]
pub enum AbortKind {
    #[default]
    Unspecified = 0,
    Conflict = 1,
    CompareFailed = 2,
    RowCountMismatch = 3,
    StatementFailed = 4,
    InvalidShare = 5,
    PermissionDenied = 6,
    Unavailable = 7,
    LockLost = 8,
    NoSpace = 9,
    Administrative = 10,
}

impl AbortKind {
    pub const ALL: [AbortKind; 11] = [
        AbortKind::Unspecified,
        AbortKind::Conflict,
        AbortKind::CompareFailed,
        AbortKind::RowCountMismatch,
        AbortKind::StatementFailed,
        AbortKind::InvalidShare,
        AbortKind::PermissionDenied,
        AbortKind::Unavailable,
        AbortKind::LockLost,
        AbortKind::NoSpace,
        AbortKind::Administrative,
    ];

    pub fn from_number(number: i32) -> Option<AbortKind> {
        AbortKind::ALL.into_iter().find(|kind| *kind as i32 == number)
    }

    /// Whether the same operations may commit if they are retried in a new transaction.
    pub fn is_retryable(self) -> bool {
        matches!(self, AbortKind::Conflict | AbortKind::Unavailable)
    }
}

/// The structured cause of an abort. Fields that do not apply are empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct AbortCause {
    pub kind: AbortKind,
    /// The participant that refused or did not vote.
    pub participant: String,
    /// The name of the SQL statement that failed.
    pub statement: String,
    pub sqlstate: String,
    /// The key that was locked, that failed its comparison, or whose operation invoked the SQL statement.
    pub key: Bytes,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct AbortReason {
    pub message: String,
    /// The structured cause. `None` if the reason was recorded before cluster version 0.4.
    pub cause: Option<Box<AbortCause>>,
}

impl AbortReason {
    pub fn new(kind: AbortKind, message: impl Into<String>) -> AbortReason {
        AbortReason { message: message.into(), cause: Some(Box::new(AbortCause { kind, ..AbortCause::default() })) }
    }

    #[must_use]
    pub fn with_key(mut self, key: &Bytes) -> AbortReason {
        self.cause.get_or_insert_default().key = key.clone();
        self
    }

    #[must_use]
    pub fn with_participant(mut self, name: &str) -> AbortReason {
        name.clone_into(&mut self.cause.get_or_insert_default().participant);
        self
    }

    pub fn kind(&self) -> AbortKind {
        self.cause.as_ref().map_or(AbortKind::Unspecified, |cause| cause.kind)
    }
}

impl fmt::Display for AbortReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
