//! Refuses an oversized request before it is decoded.
//!
//! An operation can take two bytes on the wire and a hundred times as much memory once it is decoded. The handlers
//! enforce the same limits with the same errors, but they can do so only after the request has been decoded.

use quorate_state::StateError;
use quorate_state::transaction::PARTICIPANTS_MAX;
use tonic::Status;

use crate::api::Options;
use crate::api::request::status;
use crate::api::request::wire_fields::byte_fields;

/// A request whose decoded size is below this is not checked here. Its handler checks it after decoding.
const CHECKED_FROM_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub(super) struct RequestLimits {
    bytes_max: usize,
    ops_max: usize,
}

impl RequestLimits {
    pub(super) fn of(options: &Options) -> RequestLimits {
        RequestLimits { bytes_max: options.max_request_bytes, ops_max: options.limits.txn_ops_max }
    }

    /// Checks an encoded request against the limits. `decoded_bytes` must come from [`super::schema::decoded_bytes`],
    /// because that function also checks the nesting depth.
    pub(super) fn check(self, kind: &str, message: &[u8], decoded_bytes: usize) -> Result<(), Status> {
        match kind {
            _ if decoded_bytes < CHECKED_FROM_BYTES => Ok(()),
            "TxnRequest" | "ExecuteRequest" if message.len() > self.bytes_max => Err(status::too_large()),
            "TxnRequest" => check_operations(message, 1, self.ops_max).map_err(status::of_state),
            "ExecuteRequest" => self.check_shares(message).map_err(status::of_state),
            // A valid request of these types lists only a few URLs or names, so it is never this large.
            "MemberAddRequest" | "MemberUpdateRequest" | "ResolveRequest" => Err(status::too_large()),
            _ => Ok(()),
        }
    }

    fn check_shares(self, execute: &[u8]) -> Result<(), StateError> {
        let shares = || byte_fields(execute).filter(|(number, _)| *number == 2);
        // A `Share` holds one participant's operations. A valid request can have more shares than participants, because
        // the shares without a participant name are merged. It can have up to one share for each compare or operation.
        if shares().count() > self.ops_max.saturating_mul(2).saturating_add(PARTICIPANTS_MAX) {
            return Err(StateError::TooManyOps);
        }
        shares().try_for_each(|(_, share)| check_operations(share, 2, self.ops_max))
    }
}

/// Checks the operation count of an encoded `TxnRequest` or `Share`. `compares` is the field number of the compares.
/// The fields after it, up to field 3, contain operations.
fn check_operations(message: &[u8], compares: u32, ops_max: usize) -> Result<(), StateError> {
    let parts = || byte_fields(message).filter(|(number, _)| (compares..=3).contains(number));
    let mut counts = [0; 4];
    parts().for_each(|(number, _)| counts[number as usize] += 1);
    let nested_max = ops_max.checked_sub(counts.into_iter().max().unwrap_or(0)).ok_or(StateError::TooManyOps)?;
    for (number, part) in parts() {
        if part.is_empty() {
            return Err(if number == compares { StateError::EmptyKey } else { StateError::KeyNotFound });
        }
        for (_, nested) in byte_fields(part).filter(|(kind, _)| number != compares && *kind == 4) {
            check_operations(nested, 1, nested_max)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_proto::etcdserverpb::request_op::Request;
    use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
    use quorate_proto::quorate::v1::{ExecuteRequest, Share};

    use super::*;

    #[test]
    fn the_size_check_before_decoding_counts_txn_operations_exactly_as_the_handlers_do() {
        let limits = RequestLimits { bytes_max: 1 << 10, ops_max: 8 };
        let error = |kind, message: Vec<u8>| {
            limits.check(kind, &message, usize::MAX).err().map(|error| error.message().to_owned())
        };
        let put =
            RequestOp { request: Some(Request::RequestPut(PutRequest { key: "k".into(), ..Default::default() })) };
        let txn = |op: &RequestOp, count| TxnRequest { success: vec![op.clone(); count], ..Default::default() };
        let nested = |count| RequestOp { request: Some(Request::RequestTxn(txn(&put, count))) };
        let too_many = Some(StateError::TooManyOps.to_string());
        for (request, expected) in [
            (TxnRequest { failure: vec![put.clone(); 8], ..txn(&put, 8) }, None),
            (txn(&put, 9), too_many.clone()),
            (txn(&nested(5), 3), None),
            (txn(&nested(6), 3), too_many.clone()),
            (txn(&RequestOp::default(), 2), Some(StateError::KeyNotFound.to_string())),
            (txn(&put, 1_000), Some(status::too_large().message().to_owned())),
        ] {
            assert_eq!(error("TxnRequest", request.encode_to_vec()), expected);
        }
        for (shares, operations, expected) in [(2, 8, None), (2, 9, too_many.clone()), (400, 0, too_many)] {
            let share = Share { operations: vec![put.clone(); operations], ..Default::default() };
            let request = ExecuteRequest { shares: vec![share; shares], ..Default::default() };
            assert_eq!(error("ExecuteRequest", request.encode_to_vec()), expected);
        }
    }
}
