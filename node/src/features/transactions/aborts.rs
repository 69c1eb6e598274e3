//! Converts the reason for an abort from and to protobuf messages.

use quorate_commit::{AbortCause, AbortKind, AbortReason};
use quorate_proto::quorate::v1 as pb;
use tonic::{Code, Status};

/// Limits on the length of the texts and keys in another cluster's abort reason. The limits are needed because the
/// reason is written to the log.
const TEXT_CHARS_MAX: usize = 1_000;
const KEY_BYTES_MAX: usize = 1_024;

pub(crate) fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

pub(crate) fn cause_to_wire(cause: &AbortCause) -> pb::AbortCause {
    let AbortCause { kind, participant, statement, sqlstate, key } = cause.clone();
    pb::AbortCause { kind: kind as i32, participant, retryable: kind.is_retryable(), statement, sqlstate, key }
}

pub(crate) fn no_vote(why: AbortReason) -> pb::PrepareResponse {
    let abort_cause = why.cause.as_deref().map(cause_to_wire);
    pb::PrepareResponse { reason: why.message, abort_cause, ..Default::default() }
}

/// Returns the abort reason in a participant's no vote.
pub(super) fn of_vote(message: &str, cause: Option<pb::AbortCause>) -> AbortReason {
    let pb::AbortCause { kind, statement, sqlstate, key, .. } = cause.unwrap_or_default();
    let cause = AbortCause {
        kind: AbortKind::from_number(kind).unwrap_or_default(),
        participant: String::new(),
        statement: shortened(&statement),
        sqlstate: shortened(&sqlstate),
        // Omit a key that is too long, because a truncated key would name a different key.
        key: Some(key).filter(|key| key.len() <= KEY_BYTES_MAX).unwrap_or_default(),
    };
    AbortReason { message: shortened(message), cause: Some(cause.into()) }
}

/// Returns the abort reason for a Prepare call that failed with an error that the coordinator does not retry.
pub(super) fn of_status(status: &Status) -> AbortReason {
    let reason = status.metadata().get("quorate-reason").and_then(|value| value.to_str().ok());
    let kind = match (reason, status.code()) {
        (Some("NO_SPACE" | "QUOTA_EXCEEDED"), _) => AbortKind::NoSpace,
        (Some("OVERLOADED" | "RATE_LIMITED"), _) => AbortKind::Unavailable,
        (Some("UNAUTHENTICATED"), _) | (_, Code::PermissionDenied | Code::Unauthenticated) => {
            AbortKind::PermissionDenied
        }
        (_, Code::InvalidArgument | Code::OutOfRange) => AbortKind::InvalidShare,
        _ => AbortKind::Unspecified,
    };
    AbortReason::new(kind, shortened(status.message()))
}

/// Whether an abort of this kind may mean that a participant was restored or replaced. If so, the participant's
/// identity must be checked again.
pub(crate) fn may_follow_a_restore(kind: AbortKind) -> bool {
    !matches!(
        kind,
        AbortKind::Conflict | AbortKind::CompareFailed | AbortKind::RowCountMismatch | AbortKind::StatementFailed
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_abort_kind_round_trips_through_protobuf() {
        for kind in AbortKind::ALL {
            let why = AbortReason::new(kind, "why").with_key(&"k".into());
            let pb::PrepareResponse { reason, abort_cause, .. } = no_vote(why.clone());
            assert_eq!(format!("{:?}", abort_cause.as_ref().unwrap().kind()), format!("{kind:?}"));
            assert_eq!(of_vote(&reason, abort_cause), why);
        }
    }

    #[test]
    fn unknown_abort_causes_decode_as_unspecified_and_long_keys_are_dropped() {
        let unspecified = AbortReason::new(AbortKind::Unspecified, "why");
        assert_eq!(of_vote("why", None), unspecified);
        let later = pb::AbortCause { kind: 99, key: vec![0; KEY_BYTES_MAX + 1].into(), ..Default::default() };
        assert_eq!(of_vote("why", Some(later)), unspecified);
    }

    #[test]
    fn a_failed_prepare_call_gets_an_abort_kind_from_its_error_reason_and_grpc_code() {
        let mut full = Status::resource_exhausted("");
        assert_eq!(of_status(&full).kind(), AbortKind::Unspecified);
        full.metadata_mut().insert("quorate-reason", "NO_SPACE".parse().unwrap());
        assert_eq!(of_status(&full).kind(), AbortKind::NoSpace);
        assert_eq!(of_status(&Status::permission_denied("")).kind(), AbortKind::PermissionDenied);
    }
}
