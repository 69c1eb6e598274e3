//! Finds the keys that an encoded request names.

use crate::api::request::wire_fields::{byte_fields, bytes_of};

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
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KeyUse<'a> {
    pub action: KeyAction,
    pub key: &'a [u8],
    pub range_end: &'a [u8],
    /// The branch of the outermost `Txn`: `success` or `failure`. Empty outside a branch.
    pub branch: &'static str,
    /// In a cross-cluster transaction, the name of the participant to which the key belongs.
    pub participant: &'a [u8],
}

impl KeyUse<'_> {
    pub(crate) const NONE: KeyUse<'static> =
        KeyUse { action: KeyAction::Get, key: &[], range_end: &[], branch: "", participant: &[] };

    /// Whether the key or range includes any key with this prefix.
    pub(crate) fn overlaps(&self, prefix: &[u8]) -> bool {
        self.key.starts_with(prefix) || (self.key < prefix && (self.range_end == [0] || self.range_end > prefix))
    }
}

/// Where a request message has its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyLayout {
    None,
    /// The key is field 1.
    Key(KeyAction),
    /// The key and the end of the range are fields 1 and 2.
    Range(KeyAction),
    /// Field 1 is a `LeaderKey`.
    Leader(KeyAction),
    Txn,
    /// The field with this number contains the per-participant operations of a cross-cluster transaction.
    Shares(u32),
}

type KeyVisitor<'a, 'v> = &'v mut dyn FnMut(KeyUse<'a>);

impl KeyLayout {
    pub(super) fn of(message_name: &str) -> KeyLayout {
        match message_name {
            // `WatchRequest` has the layout of a `RangeRequest` here, because the record of a single watcher stores the watched range
            // in that form.
            "RangeRequest" | "ChangesRequest" | "WatchRequest" => KeyLayout::Range(KeyAction::Get),
            "DeleteRangeRequest" => KeyLayout::Range(KeyAction::Delete),
            "LeaderRequest" | "ReadRegisterRequest" => KeyLayout::Key(KeyAction::Get),
            "PutRequest" | "LockRequest" | "CampaignRequest" | "WriteRegisterRequest" => KeyLayout::Key(KeyAction::Put),
            "UnlockRequest" => KeyLayout::Key(KeyAction::Delete),
            "ProclaimRequest" => KeyLayout::Leader(KeyAction::Put),
            "ResignRequest" => KeyLayout::Leader(KeyAction::Delete),
            "TxnRequest" => KeyLayout::Txn,
            "ExecuteRequest" => KeyLayout::Shares(2),
            "PrepareRequest" => KeyLayout::Shares(3),
            _ => KeyLayout::None,
        }
    }

    pub(crate) fn has_many(self) -> bool {
        matches!(self, KeyLayout::Txn | KeyLayout::Shares(_))
    }

    /// Calls `visit` for each key. The nesting depth of `message` must have been checked.
    pub(super) fn visit<'a>(self, message: &'a [u8], outer: KeyUse<'a>, visit: KeyVisitor<'a, '_>) {
        match self {
            KeyLayout::None => {}
            KeyLayout::Key(action) => visit(KeyUse { action, key: bytes_of(message, 1), ..outer }),
            KeyLayout::Range(action) => {
                visit(KeyUse { action, key: bytes_of(message, 1), range_end: bytes_of(message, 2), ..outer });
            }
            KeyLayout::Leader(action) => {
                // Use the last key in any occurrence of the `LeaderKey`, because the protobuf decoder merges repeated occurrences of a
                // nested message.
                let keys =
                    byte_fields(message).filter(|(number, _)| *number == 1).map(|(_, leader)| bytes_of(leader, 2));
                visit(KeyUse { action, key: keys.filter(|key| !key.is_empty()).last().unwrap_or_default(), ..outer });
            }
            KeyLayout::Txn => {
                let within = |branch| if outer.branch.is_empty() { KeyUse { branch, ..outer } } else { outer };
                for (number, part) in byte_fields(message) {
                    match number {
                        1 => visit_compare(part, outer, visit),
                        2 => visit_operation(part, within("success"), visit),
                        3 => visit_operation(part, within("failure"), visit),
                        _ => {}
                    }
                }
            }
            KeyLayout::Shares(field) => {
                for (_, share) in byte_fields(message).filter(|(number, _)| *number == field) {
                    let outer = KeyUse { participant: bytes_of(share, 1), ..outer };
                    for (number, part) in byte_fields(share) {
                        match number {
                            2 => visit_compare(part, outer, visit),
                            3 => visit_operation(part, outer, visit),
                            _ => {}
                        }
                    }
                }
            }
        }
    }
}

fn visit_compare<'a>(compare: &'a [u8], outer: KeyUse<'a>, visit: KeyVisitor<'a, '_>) {
    visit(KeyUse { action: KeyAction::Compare, key: bytes_of(compare, 3), range_end: bytes_of(compare, 64), ..outer });
}

/// Visits the keys of an encoded `RequestOp`. The encoding can set its `oneof` field more than once. As in the protobuf decoder, a
/// different variant replaces the earlier variants, and repetitions of one variant are merged. Otherwise a client could hide its real
/// key from the audit log.
fn visit_operation<'a>(operation: &'a [u8], outer: KeyUse<'a>, visit: KeyVisitor<'a, '_>) {
    let alternatives = || byte_fields(operation).filter(|(number, _)| (1..=4).contains(number));
    let (mut kind, mut replaced) = (0, 0);
    for (at, (number, _)) in alternatives().enumerate() {
        if number != kind {
            (kind, replaced) = (number, at);
        }
    }
    let parts = || alternatives().skip(replaced).map(|(_, part)| part);
    let merged = |wanted| {
        let values = parts().flat_map(byte_fields).filter(|(number, _)| *number == wanted);
        values.last().map_or(&[][..], |(_, value)| value)
    };
    match kind {
        1 => visit(KeyUse { action: KeyAction::Get, key: merged(1), range_end: merged(2), ..outer }),
        2 => visit(KeyUse { action: KeyAction::Put, key: merged(1), ..outer }),
        3 => visit(KeyUse { action: KeyAction::Delete, key: merged(1), range_end: merged(2), ..outer }),
        _ => parts().for_each(|txn| KeyLayout::Txn.visit(txn, outer, visit)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_logged_key_matches_the_decoded_key_if_the_key_field_is_repeated() {
        let mut keys = Vec::new();
        KeyLayout::of("PutRequest")
            .visit(b"\x0a\x05decoy\x12\x01v\x0a\x04real", KeyUse::NONE, &mut |used| keys.push(used.key));
        // This encodes a single `RequestOp` that sets its `oneof` field four times: a delete of `a`, a put of key `b`, a put of key
        // `real`, and a put with only a value. The puts replace the delete, and are merged into one put.
        let txn = b"\x12\x17\x1a\x03\x0a\x01a\x12\x03\x0a\x01b\x12\x06\x0a\x04real\x12\x03\x12\x01v";
        KeyLayout::Txn.visit(txn, KeyUse::NONE, &mut |used| keys.push(used.key));
        assert_eq!(keys, [b"real"; 2]);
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
            let used = KeyUse { key: key.as_bytes(), range_end: range_end.as_bytes(), ..KeyUse::NONE };
            assert_eq!(used.overlaps(b"b/"), overlaps, "{key:?} to {range_end:?}");
        }
    }
}
