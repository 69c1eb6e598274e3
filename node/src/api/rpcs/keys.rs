//! Finds the keys that a request names.
//!
//! The request is decoded into the type that its handler uses, so no unusual encoding can hide a key from the audit
//! log.

use bytes::Bytes;
use prost::{DecodeError, Message};
use quorate_proto::etcdserverpb::{self as etcd, request_op};
use quorate_proto::quorate::v1 as quorate;
use quorate_proto::{v3electionpb as election, v3lockpb as lock};

use crate::api::etcd::lock_queue::line_of;
use KeyAction::{Compare, Delete, Get, Put};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyAction {
    Get,
    Compare,
    Put,
    Delete,
}

impl KeyAction {
    pub(crate) fn name(self) -> &'static str {
        match self {
            KeyAction::Get => "get",
            KeyAction::Compare => "compare",
            KeyAction::Put => "put",
            KeyAction::Delete => "delete",
        }
    }

    pub(crate) fn writes(self) -> bool {
        matches!(self, KeyAction::Put | KeyAction::Delete)
    }
}

/// One key or range in a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeyUse {
    pub action: KeyAction,
    pub key: Bytes,
    pub range_end: Bytes,
    /// The branch of the outermost `Txn`: `success` or `failure`. Empty outside a branch.
    pub branch: &'static str,
    /// In a cross-cluster transaction, the name of the participant to which the key belongs.
    pub participant: Bytes,
}

impl KeyUse {
    pub(crate) fn range(action: KeyAction, key: Bytes, range_end: Bytes) -> KeyUse {
        KeyUse { action, key, range_end, branch: "", participant: Bytes::new() }
    }

    fn one(action: KeyAction, key: Bytes) -> KeyUse {
        KeyUse::range(action, key, Bytes::new())
    }

    /// The keys of the lock or election `name`.
    fn queue(action: KeyAction, name: &[u8]) -> KeyUse {
        let range = line_of(name);
        KeyUse::range(action, range.key, range.range_end)
    }

    /// Whether the key or range includes any key with this prefix.
    pub(crate) fn overlaps(&self, prefix: &[u8]) -> bool {
        let (key, range_end) = (&self.key[..], &self.range_end[..]);
        key.starts_with(prefix) || (key < prefix && (range_end == [0] || range_end > prefix))
    }
}

/// The keys that a call uses. All but the first three variants stand for the type of a request that names them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyLayout {
    NoKeys,
    /// The call can read or change keys that its request does not name.
    Unnamed,
    /// Each watcher of the stream has a record of its own.
    Watchers,
    Range,
    Put,
    Delete,
    Txn,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Resign,
    GetRegister,
    PutRegister,
    History,
    Execute,
    Prepare,
}

impl KeyLayout {
    pub(crate) fn is_in_request(self) -> bool {
        !matches!(self, Self::NoKeys | Self::Unnamed | Self::Watchers)
    }

    /// Whether the request names a lock or an election.
    pub(crate) fn is_queue(self) -> bool {
        matches!(self, Self::Lock | Self::Campaign | Self::Leader)
    }

    pub(crate) fn has_many(self) -> bool {
        self.is_queue() || matches!(self, Self::Txn | Self::Execute | Self::Prepare)
    }

    pub(crate) fn decode(self, message: Bytes) -> Result<Vec<KeyUse>, DecodeError> {
        let leader = |leader: Option<election::LeaderKey>| leader.unwrap_or_default().key;
        Ok(vec![match self {
            Self::NoKeys | Self::Unnamed | Self::Watchers => return Ok(Vec::new()),
            Self::Txn => return Ok(of_txn(Message::decode(message)?)),
            Self::Execute => return Ok(of_shares(quorate::ExecuteRequest::decode(message)?.shares)),
            Self::Prepare => return Ok(of_shares(quorate::PrepareRequest::decode(message)?.share)),
            Self::Range => of_range(Message::decode(message)?),
            Self::Delete => of_delete(Message::decode(message)?),
            Self::Put => KeyUse::one(Put, etcd::PutRequest::decode(message)?.key),
            Self::Lock => KeyUse::queue(Put, &lock::LockRequest::decode(message)?.name),
            Self::Unlock => KeyUse::one(Delete, lock::UnlockRequest::decode(message)?.key),
            Self::Campaign => KeyUse::queue(Put, &election::CampaignRequest::decode(message)?.name),
            Self::Leader => KeyUse::queue(Get, &election::LeaderRequest::decode(message)?.name),
            Self::Proclaim => KeyUse::one(Put, leader(election::ProclaimRequest::decode(message)?.leader)),
            Self::Resign => KeyUse::one(Delete, leader(election::ResignRequest::decode(message)?.leader)),
            Self::GetRegister => KeyUse::one(Get, quorate::ReadRegisterRequest::decode(message)?.key),
            Self::PutRegister => KeyUse::one(Put, quorate::WriteRegisterRequest::decode(message)?.key),
            Self::History => {
                let changes = quorate::ChangesRequest::decode(message)?;
                KeyUse::range(Get, changes.key, changes.range_end)
            }
        }])
    }
}

fn of_range(request: etcd::RangeRequest) -> KeyUse {
    KeyUse::range(Get, request.key, request.range_end)
}

fn of_delete(request: etcd::DeleteRangeRequest) -> KeyUse {
    KeyUse::range(Delete, request.key, request.range_end)
}

fn of_txn(txn: etcd::TxnRequest) -> Vec<KeyUse> {
    let mut keys = Vec::with_capacity(txn.compare.len() + txn.success.len() + txn.failure.len());
    keys.extend(txn.compare.into_iter().map(|compare| KeyUse::range(Compare, compare.key, compare.range_end)));
    for (branch, operations) in [("success", txn.success), ("failure", txn.failure)] {
        let first = keys.len();
        for request in operations.into_iter().filter_map(|operation| operation.request) {
            match request {
                request_op::Request::RequestRange(range) => keys.push(of_range(range)),
                request_op::Request::RequestPut(put) => keys.push(KeyUse::one(Put, put.key)),
                request_op::Request::RequestDeleteRange(delete) => keys.push(of_delete(delete)),
                request_op::Request::RequestTxn(nested) => keys.extend(of_txn(nested)),
            }
        }
        keys[first..].iter_mut().for_each(|used| used.branch = branch);
    }
    keys
}

fn of_shares(shares: impl IntoIterator<Item = quorate::Share>) -> Vec<KeyUse> {
    let of_share = |share: quorate::Share| {
        let participant = Bytes::from(share.participant);
        let keys = of_txn(etcd::TxnRequest { compare: share.compare, success: share.operations, failure: Vec::new() });
        keys.into_iter().map(move |used| KeyUse { branch: "", participant: participant.clone(), ..used })
    };
    shares.into_iter().flat_map(of_share).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_logged_key_matches_the_decoded_key_if_a_field_is_repeated() {
        let cases: [(KeyLayout, &'static [u8], &str); 3] = [
            (KeyLayout::Put, b"\x0a\x05decoy\x12\x01v\x0a\x04real", "real"),
            // One operation is a delete of `a`, then a put of `b`, a put of `real`, and a put with only a value.
            (
                KeyLayout::Txn,
                b"\x12\x17\x1a\x03\x0a\x01a\x12\x03\x0a\x01b\x12\x06\x0a\x04real\x12\x03\x12\x01v",
                "real",
            ),
            (KeyLayout::Resign, b"\x0a\x07\x12\x05decoy\x0a\x02\x12\x00", ""),
        ];
        for (layout, message, key) in cases {
            assert_eq!(Vec::from_iter(layout.decode(message.into()).unwrap().into_iter().map(|used| used.key)), [key]);
        }
    }

    #[test]
    fn a_range_overlaps_a_prefix_if_it_can_contain_a_key_with_that_prefix() {
        for (key, range_end, overlaps) in [
            ("b/1", "", true),
            ("a", "", false),
            ("a", "b/", false),
            ("a", "b/0", true),
            ("\0", "\0", true),
            ("b0", "\0", false),
        ] {
            let used = KeyUse::range(Get, key.into(), range_end.into());
            assert_eq!(used.overlaps(b"b/"), overlaps, "{key:?} to {range_end:?}");
        }
    }
}
