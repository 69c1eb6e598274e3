//! Finds the parts of a JSON request that would be ignored.
//!
//! etcd's routes ignore them, as etcd does. Quorate's own routes refuse them, because a transaction that has lost a
//! condition or an operation would still commit.

use prost::Message;
use prost_reflect::MessageDescriptor;
use quorate_proto::etcdserverpb::Compare;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};

use crate::api::rpcs::is_own_name;

/// What a route does with the parts of a request that it would ignore. It applies to nested messages too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Strictness {
    Ignore,
    Refuse,
}

impl Strictness {
    /// Returns the strictness of the route whose request has this type.
    pub(super) fn of(request: &MessageDescriptor) -> Strictness {
        if is_own_name(request.full_name()) { Strictness::Refuse } else { Strictness::Ignore }
    }
}

/// Describes a field that `kind` does not have, and lists those that it has.
pub(super) fn unknown_field(kind: &MessageDescriptor) -> String {
    let names: Vec<String> = kind.fields().map(|field| field.name().to_owned()).collect();
    format!("unknown field: the fields of {} are {}", kind.name(), names.join(", "))
}

/// Returns an error if `encoded` is a compare whose operand does not belong to its `target`. Such a compare ignores the
/// operand and uses zero, so a compare with a `value` and no `target` would test that the key is absent.
pub(super) fn check_compare_operand(kind: &MessageDescriptor, encoded: &[u8]) -> Result<(), String> {
    if kind.full_name() != "etcdserverpb.Compare" {
        return Ok(());
    }
    let compare = Compare::decode(encoded).map_err(|error| format!(": {error}"))?;
    let (field, target) = match compare.target_union {
        None => return Ok(()),
        Some(TargetUnion::Version(_)) => ("version", CompareTarget::Version),
        Some(TargetUnion::CreateRevision(_)) => ("create_revision", CompareTarget::Create),
        Some(TargetUnion::ModRevision(_)) => ("mod_revision", CompareTarget::Mod),
        Some(TargetUnion::Value(_)) => ("value", CompareTarget::Value),
        Some(TargetUnion::Lease(_)) => ("lease", CompareTarget::Lease),
    };
    if compare.target() == target {
        return Ok(());
    }
    Err(format!(
        ".{field}: a compare with the target {} ignores this field: set target to {}",
        compare.target().as_str_name(),
        target.as_str_name()
    ))
}
