//! The access rule of each RPC, which applies while authentication is enabled. An RPC without a rule is denied.

pub(crate) use quorate_state::request::access::AccessRule;

use AccessRule::{AdminPort, Identified, InHandler, LocalRoot, Open, Participant, Root, User};

#[rustfmt::skip]
const RULES: &[(&str, AccessRule, &[&str])] = &[
    ("etcdserverpb.KV", User, &["Range", "RangeStream", "Put", "DeleteRange", "Txn"]),
    ("etcdserverpb.KV", Root, &["Compact"]),
    // The handler checks each watcher, because clients expect a denial to cancel only that watcher and not the whole stream.
    ("etcdserverpb.Watch", InHandler, &["Watch"]),
    ("etcdserverpb.Lease", User, &["LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases"]),
    ("etcdserverpb.Cluster", Identified, &["MemberList"]),
    ("etcdserverpb.Cluster", Root, &["MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote"]),
    // The `Alarm` handler additionally requires root to raise or disarm an alarm.
    ("etcdserverpb.Maintenance", Identified, &["Status", "Alarm"]),
    ("etcdserverpb.Maintenance", LocalRoot, &["Defragment", "Hash", "HashKV", "Snapshot", "MoveLeader", "Downgrade"]),
    ("etcdserverpb.Auth", Open, &["Authenticate", "AuthStatus"]),
    ("etcdserverpb.Auth", User, &["UserGet", "RoleGet"]),
    ("etcdserverpb.Auth", Root, &["AuthEnable", "AuthDisable"]),
    ("etcdserverpb.Auth", Root, &["UserAdd", "UserList", "UserDelete", "UserChangePassword", "UserGrantRole", "UserRevokeRole"]),
    ("etcdserverpb.Auth", Root, &["RoleAdd", "RoleList", "RoleDelete", "RoleGrantPermission", "RoleRevokePermission"]),
    ("v3lockpb.Lock", User, &["Lock", "Unlock"]),
    ("v3electionpb.Election", User, &["Campaign", "Proclaim", "Leader", "Observe", "Resign"]),
    ("quorate.v1.Register", User, &["Read", "Write"]),
    ("quorate.v1.Transactions", User, &["Execute", "Get", "Watch"]),
    ("quorate.v1.Transactions", Root, &["List", "Resolve"]),
    // These methods need no credentials, because a participant with an in-doubt transaction must always be able to learn the outcome.
    // They reveal no keys or values.
    ("quorate.v1.Participant", Open, &["Identify", "Fate", "Inspect"]),
    ("quorate.v1.Participant", Participant, &["Prepare", "Agree", "GiveWay"]),
    // `Decide` is authorized in the handler, because any caller may repeat a decision that is already applied.
    ("quorate.v1.Participant", InHandler, &["Decide"]),
    ("quorate.v1.Restore", Root, &["Stage", "WriteRegister", "BumpRevision"]),
    // `Install` is authorized in the handler, because a successful restore invalidates the credentials that a retry of the call would
    // present.
    ("quorate.v1.Restore", InHandler, &["Install"]),
    ("quorate.v1.Archive", Root, &["Snapshot", "ReadLog", "ReadRegisters"]),
    ("quorate.v1.Replica", Root, &["Status", "Follow", "Seed", "Apply", "Demote", "Promote", "Decline", "Resume"]),
    ("quorate.v1.Quotas", User, &["List"]),
    ("quorate.v1.Quotas", Root, &["Set", "Delete", "Holders"]),
    ("quorate.v1.History", User, &["Changes"]),
    // Any user may call these methods, because the handlers limit their results to what the caller may read.
    ("quorate.v1.Usage", User, &["Sizes", "Top"]),
    ("quorate.v1.Diagnostics", User, &["Diagnose", "Locks"]),
    ("quorate.admin.v1.Admin", AdminPort, &["Status", "Probe", "Activate", "Configure", "TransferLeader"]),
    ("quorate.admin.v1.Admin", AdminPort, &["AddLearner", "Promote", "Demote", "Remove", "Swap"]),
    ("grpc.health.v1.Health", Open, &["Check", "Watch"]),
    ("grpc.reflection.v1.ServerReflection", Open, &["ServerReflectionInfo"]),
    ("grpc.reflection.v1alpha.ServerReflection", Open, &["ServerReflectionInfo"]),
];

fn rules_of(service: &str, method: &str) -> impl Iterator<Item = AccessRule> {
    RULES
        .iter()
        .filter(move |(name, _, methods)| *name == service && methods.contains(&method))
        .map(|(_, rule, _)| *rule)
}

pub(crate) fn rule_of(service: &str, method: &str) -> AccessRule {
    rules_of(service, method).next().unwrap_or(AdminPort)
}

#[cfg(test)]
mod tests {
    use prost_reflect::DescriptorPool;

    use super::*;

    #[test]
    fn every_rpc_has_exactly_one_authorization_rule() {
        for service in DescriptorPool::decode(quorate_proto::DESCRIPTORS).unwrap().services() {
            for method in service.methods() {
                assert_eq!(rules_of(service.full_name(), method.name()).count(), 1, "{}", method.full_name());
            }
        }
        assert_eq!(rule_of("etcdserverpb.KV", "Unlisted"), AdminPort);
    }
}
