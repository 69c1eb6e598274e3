//! A builder for conditions and operations.

use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};

use crate::{KeyValue, Keys, bytes};

/// Operations that run atomically if all conditions hold. Pass it to [`Client::txn`](crate::Client::txn), or make it
/// one participant's part of a [`Transaction`](crate::Transaction).
#[derive(Clone, Default, PartialEq, Debug)]
#[must_use]
pub struct Txn {
    pub(crate) conditions: Vec<Compare>,
    pub(crate) operations: Vec<RequestOp>,
}

impl Txn {
    pub fn new() -> Txn {
        Txn::default()
    }

    pub fn if_value(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Txn {
        self.compare(key, CompareResult::Equal, TargetUnion::Value(bytes(value)))
    }

    pub fn if_absent(self, key: impl AsRef<[u8]>) -> Txn {
        self.compare(key, CompareResult::Equal, TargetUnion::Version(0))
    }

    /// Adds the condition that the key in `read` has not been written since it was read.
    pub fn if_unchanged(self, read: &KeyValue) -> Txn {
        self.compare(&read.key, CompareResult::Equal, TargetUnion::ModRevision(read.mod_revision))
    }

    /// Adds any of etcd's conditions.
    pub fn compare(mut self, keys: impl Into<Keys>, result: CompareResult, operand: TargetUnion) -> Txn {
        let target = match operand {
            TargetUnion::Version(_) => CompareTarget::Version,
            TargetUnion::CreateRevision(_) => CompareTarget::Create,
            TargetUnion::ModRevision(_) => CompareTarget::Mod,
            TargetUnion::Value(_) => CompareTarget::Value,
            TargetUnion::Lease(_) => CompareTarget::Lease,
        };
        let (Keys { key, range_end }, result, target) = (keys.into(), result.into(), target.into());
        self.conditions.push(Compare { key, range_end, result, target, target_union: Some(operand) });
        self
    }

    pub fn get(self, keys: impl Into<Keys>) -> Txn {
        self.operation(Request::RequestRange(keys.into().into()))
    }

    pub fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Txn {
        self.operation(Request::RequestPut(PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }))
    }

    pub fn delete(self, keys: impl Into<Keys>) -> Txn {
        self.operation(Request::RequestDeleteRange(keys.into().into()))
    }

    /// Runs a named statement in a PostgreSQL participant. `parameters` is a JSON array.
    pub fn call(self, statement: &str, parameters: impl ToString) -> Txn {
        let key = format!("{statement}#{}", self.operations.len());
        self.put(key, parameters.to_string())
    }

    /// Adds any of etcd's operations.
    pub fn operation(mut self, request: Request) -> Txn {
        self.operations.push(RequestOp { request: Some(request) });
        self
    }

    /// Sets `other` as the else branch, which runs if a condition of this `Txn` is false.
    pub fn otherwise(self, other: Txn) -> TxnRequest {
        let other =
            if other.conditions.is_empty() { other } else { Txn::new().operation(Request::RequestTxn(other.into())) };
        TxnRequest { failure: other.operations, ..self.into() }
    }
}

impl From<Txn> for TxnRequest {
    fn from(txn: Txn) -> TxnRequest {
        TxnRequest { compare: txn.conditions, success: txn.operations, failure: Vec::new() }
    }
}
