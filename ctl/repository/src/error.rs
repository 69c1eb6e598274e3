//! Failures, each with a reason that programs can act on.

use std::error::Error;
use std::fmt::Display;
use std::io::{self, ErrorKind};

use quorate_backup::BackupError;
use serde::Serialize;

pub type Result<T, E = RepositoryError> = std::result::Result<T, E>;

const OUTAGE: &str = "the storage is unreachable or failing; check the endpoint and the network";
const INVALID_LISTING: &str = "the storage did not return a complete listing; check --storage-endpoint and any proxy, \
                               and that an S3 service supports ListObjectsV2";
/// An invalid listing usually means a wrong endpoint, so it is reported without waiting for the time limit.
const INVALID_LISTING_ATTEMPTS: u32 = 4;
const CERTIFICATE_ERROR: &str = "peer certificate";
const MISSING_OBJECT_CODES: [&str; 2] = ["<Code>NoSuchKey<", "<Code>BlobNotFound<"];
/// Responses that ask for a retry, although their status is that of a permanent refusal.
const TRANSIENT_RESPONSES: [&str; 10] = [
    "<Code>OperationAborted<",
    "<Code>ConditionalRequestConflict<",
    "<Code>RequestTimeout",
    "<Code>SlowDown",
    "<Code>Throttling",
    "<Code>IDPCommunicationError<",
    // The upload was cut or changed on its way to the storage.
    "<Code>IncompleteBody<",
    "<Code>BadDigest<",
    "<Code>XAmzContentSHA256Mismatch<",
    "request body was too small",
];

/// Why a repository operation failed. The variant names are part of the commands' JSON output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub enum FailureReason {
    InvalidConfiguration,
    /// The storage responded, and it holds neither backups nor an archived log. This is the only failure reason after
    /// which a cluster may start empty instead of being restored.
    NoBackup,
    BackupNotFound,
    AmbiguousHistory,
    TargetOutsideWindow,
    LogGap,
    /// The cluster's log no longer matches the position that the reader has reached, because the cluster was restored
    /// or has lost entries.
    LogDiverged,
    StorageUnreachable,
    AccessDenied,
    /// The storage denied the deletion of expired objects. Archiving continues, unlike after `AccessDenied`.
    DeletionRefused,
    BucketNotFound,
    StorageFull,
    /// The object is in an archival storage class, from which it must be restored before it can be read.
    ColdStorage,
    WrongKey,
    Corrupt,
    UnsupportedFormat,
    /// The cluster is too old for the operation.
    Unsupported,
    VerificationFailed,
    ClusterUnavailable,
    LastVerifiedBackup,
    Interrupted,
    Failed,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, thiserror::Error)]
#[error("{message}")]
pub struct RepositoryError {
    pub reason: FailureReason,
    pub message: String,
}

impl FailureReason {
    pub fn error(self, message: impl Into<String>) -> RepositoryError {
        RepositoryError { reason: self, message: message.into() }
    }
}

impl RepositoryError {
    #[must_use]
    pub fn about(self, subject: impl Display) -> RepositoryError {
        self.reason.error(format!("{subject}: {}", self.message))
    }

    /// Whether one object cannot be read, although others may be readable.
    pub fn is_unreadable_object(&self) -> bool {
        use FailureReason::{AccessDenied, ColdStorage, Corrupt, WrongKey};
        matches!(self.reason, Corrupt | WrongKey | ColdStorage | AccessDenied)
    }

    pub(crate) fn outage(cause: impl Display) -> RepositoryError {
        FailureReason::StorageUnreachable.error(format!("{OUTAGE} ({cause})"))
    }

    pub(crate) fn invalid_listing(cause: impl Display) -> RepositoryError {
        FailureReason::InvalidConfiguration.error(format!("{INVALID_LISTING} ({cause})"))
    }

    /// Whether a request is sent again that has failed `failures` times, most recently with this error.
    pub(crate) fn is_retryable_after(&self, failures: u32) -> bool {
        match self.reason {
            FailureReason::StorageUnreachable => !self.message.contains(CERTIFICATE_ERROR),
            _ => self.message.starts_with(INVALID_LISTING) && failures < INVALID_LISTING_ATTEMPTS,
        }
    }

    /// The HTTP status, if the error is a response.
    pub(crate) fn status(&self) -> Option<u16> {
        response_in(&self.message)?.get(..3)?.parse().ok()
    }

    /// Classifies an error from the storage service. Do not use it for errors from local scratch files.
    pub(crate) fn of_storage(error: &(dyn Error + 'static)) -> RepositoryError {
        if let Some(classified) = causes(error).find_map(|cause| cause.downcast_ref::<RepositoryError>()) {
            return classified.clone();
        }
        let text = describe(error);
        let local = causes(error).find_map(|cause| reason_of_io(cause.downcast_ref::<io::Error>()?.kind()));
        let reason = local.unwrap_or_else(|| reason_of_response(&text));
        let summary = match reason {
            FailureReason::StorageFull => "the storage is full; free space or raise its quota",
            FailureReason::AccessDenied => {
                "the storage denied access; check the credentials, their permissions, and any lock on the object"
            }
            FailureReason::ColdStorage => "the object is in cold storage; restore it with the provider's tools",
            FailureReason::BucketNotFound => "the bucket does not exist; create it, or check its name and the endpoint",
            FailureReason::InvalidConfiguration => "the storage refused the request; check the region and the endpoint",
            _ if text.contains(CERTIFICATE_ERROR) => {
                "the storage's certificate is not accepted; check --storage-cacert, and the certificate's host names and dates"
            }
            _ => OUTAGE,
        };
        reason.error(format!("{summary} ({text})"))
    }
}

impl From<io::Error> for RepositoryError {
    fn from(error: io::Error) -> RepositoryError {
        FailureReason::Failed.error(format!("cannot use a local file: {error}; check --scratch-dir and its free space"))
    }
}

impl From<object_store::Error> for RepositoryError {
    fn from(error: object_store::Error) -> RepositoryError {
        RepositoryError::of_storage(&error)
    }
}

impl From<BackupError> for RepositoryError {
    fn from(error: BackupError) -> RepositoryError {
        match error {
            BackupError::Io(error) => error.into(),
            BackupError::Newer(_) => FailureReason::UnsupportedFormat.error(error.to_string()),
            _ => FailureReason::Corrupt.error(error.to_string()),
        }
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// The error and its causes on one line. Query strings are dropped, because they can hold tokens.
pub(crate) fn describe(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in causes(error).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    // Drop everything after the `Message` element, because S3 can echo the signed request there, including the session
    // token.
    let words = text.split_inclusive("</Message>").take(1).flat_map(str::split_whitespace);
    let words = words.map(|word| word.split_once('?').filter(|(url, _)| url.contains("://")).map_or(word, |cut| cut.0));
    words.collect::<Vec<_>>().join(" ")
}

fn reason_of_io(kind: ErrorKind) -> Option<FailureReason> {
    match kind {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => Some(FailureReason::StorageFull),
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => Some(FailureReason::AccessDenied),
        _ => None,
    }
}

/// Whether the storage itself has answered that an object does not exist. A gateway that has lost its route to the
/// storage also answers with status 404, but without the storage's error code.
pub(crate) fn is_absent(error: &object_store::Error) -> bool {
    let object_store::Error::NotFound { source, .. } = error else { return false };
    let text = source.to_string();
    match text.split_once("status code: ") {
        Some((_, response)) => MISSING_OBJECT_CODES.iter().any(|code| response.contains(code)),
        // The answer comes from a file system, or from within a batch response of Azure.
        None => !text.contains("container does not exist"),
    }
}

/// The part of an error text that starts with the HTTP status.
fn response_in(text: &str) -> Option<&str> {
    // Azure uses the `(code: ` form for the result of one deletion within a batch.
    text.split_once("status code: ").or_else(|| text.rsplit_once("(code: ")).map(|(_, response)| response)
}

/// Classifies a failed response from its error text. For most failures, `object_store` exposes the status and the body
/// only as text.
fn reason_of_response(text: &str) -> FailureReason {
    let Some(response) = response_in(text) else {
        let is_redirect = text.contains("redirect without LOCATION");
        return if is_redirect { FailureReason::InvalidConfiguration } else { FailureReason::StorageUnreachable };
    };
    let mentions = |codes: &[&str]| codes.iter().any(|code| response.contains(code));
    match response.get(..3).and_then(|status| status.parse::<u16>().ok()) {
        _ if mentions(&["QuotaExceeded", "StorageFull", "cap exceeded"]) => FailureReason::StorageFull,
        _ if mentions(&["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"]) => FailureReason::ColdStorage,
        _ if mentions(&["ExpiredToken", "InvalidToken", "InvalidIdentityToken", "<Code>KMS."]) => {
            FailureReason::AccessDenied
        }
        Some(507) => FailureReason::StorageFull,
        _ if mentions(&TRANSIENT_RESPONSES) => FailureReason::StorageUnreachable,
        Some(401 | 403 | 409 | 412) => FailureReason::AccessDenied,
        Some(404) if mentions(&["NoSuchBucket", "ContainerNotFound"]) || text.contains("container does not exist") => {
            FailureReason::BucketNotFound
        }
        // A listing gets this answer if the endpoint takes the name of the bucket for the name of an object.
        Some(404) if mentions(&MISSING_OBJECT_CODES) => FailureReason::BucketNotFound,
        Some(300..=400 | 405) => FailureReason::InvalidConfiguration,
        _ => FailureReason::StorageUnreachable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cold_storage_and_object_lock_errors_are_distinguished_from_outages() {
        for (response, reason) in [
            ("status code: 403 Forbidden: <Code>InvalidObjectState</Code>", FailureReason::ColdStorage),
            ("status code: 409 Conflict: <Code>BlobArchived</Code>", FailureReason::ColdStorage),
            ("status code: 400 Bad Request: <Code>KMS.DisabledException</Code>", FailureReason::AccessDenied),
            ("Bulk delete request failed for key a: legal hold (code: 409)", FailureReason::AccessDenied),
            ("Bulk delete request failed for key a: busy (code: 503)", FailureReason::StorageUnreachable),
        ] {
            assert_eq!(reason_of_response(response), reason, "{response}");
        }
    }

    #[test]
    fn storage_errors_are_classified_and_reveal_no_tokens() {
        let response = "GET https://s/?sig=SECRET - status code: 403: <Message>QuotaExceeded</Message>SECRET";
        for error in [io::Error::other(response), ErrorKind::StorageFull.into()] {
            let error = RepositoryError::of_storage(&error);
            assert_eq!(error.reason, FailureReason::StorageFull);
            assert!(!error.message.contains("SECRET"), "{error}");
        }
    }
}
