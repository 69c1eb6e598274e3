//! Recognizes the errors with which etcd and Quorate refuse a request or a response because of its size.

use quorate_client::{Error, Reason};
use quorate_follower::FollowError;

/// Whether the request exceeds `--max-request-bytes`, `--max-txn-ops` or gRPC's limit on messages.
pub(crate) fn is_over_limit(error: &Error) -> bool {
    let texts = ["request is too large", "larger than max", "too many operations"];
    error.reason() == Reason::InvalidArgument && texts.iter().any(|text| error.message().contains(text))
}

/// Whether a read failed because its response would be too large.
pub(crate) fn is_oversized_response(error: &FollowError) -> bool {
    ["send message larger than max", "the response would exceed"].iter().any(|text| error.message.contains(text))
}
