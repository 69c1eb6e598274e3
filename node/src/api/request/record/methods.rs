//! Classifies RPCs for the audit log. An RPC that is not listed here is administrative, so it is always recorded.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost_reflect::{MessageDescriptor, MethodDescriptor};

use super::keys::KeyLayout;
use crate::api::middleware::budgeted::is_open_ended;
use crate::api::middleware::schema::TYPES;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RequestClass {
    Admin,
    Login,
    Write,
    Read,
    /// Calls that report on the cluster, or that tools repeat continuously.
    Status,
}

use RequestClass::{Admin, Login, Read, Status, Write};

#[rustfmt::skip]
const CLASSES: &[(&str, RequestClass, &[&str])] = &[
    ("etcdserverpb.KV", Read, &["Range", "RangeStream"]),
    ("etcdserverpb.KV", Write, &["Put", "DeleteRange", "Txn"]),
    ("etcdserverpb.Watch", Read, &["Watch"]),
    ("etcdserverpb.Lease", Read, &["LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases"]),
    ("etcdserverpb.Lease", Write, &["LeaseGrant", "LeaseRevoke"]),
    ("etcdserverpb.Cluster", Status, &["MemberList"]),
    ("etcdserverpb.Maintenance", Status, &["Status"]),
    ("etcdserverpb.Auth", Login, &["Authenticate"]),
    ("etcdserverpb.Auth", Status, &["AuthStatus", "UserGet", "UserList", "RoleGet", "RoleList"]),
    ("v3lockpb.Lock", Write, &["Lock", "Unlock"]),
    ("v3electionpb.Election", Read, &["Leader", "Observe"]),
    ("v3electionpb.Election", Write, &["Campaign", "Proclaim", "Resign"]),
    ("quorate.v1.Register", Read, &["Read"]),
    ("quorate.v1.Register", Write, &["Write"]),
    ("quorate.v1.Transactions", Read, &["Get", "Watch"]),
    ("quorate.v1.Transactions", Write, &["Execute"]),
    ("quorate.v1.Transactions", Status, &["List"]),
    ("quorate.v1.Participant", Write, &["Prepare", "Agree", "GiveWay", "Decide"]),
    ("quorate.v1.Participant", Status, &["Identify", "Fate", "Inspect"]),
    ("quorate.v1.History", Read, &["Changes"]),
    ("quorate.v1.Usage", Status, &["Sizes", "Top"]),
    ("quorate.v1.Diagnostics", Status, &["Diagnose", "Locks"]),
    ("quorate.v1.Quotas", Status, &["List", "Holders"]),
    ("quorate.v1.Replica", Status, &["Status", "Apply"]),
    ("quorate.admin.v1.Admin", Status, &["Status", "Probe"]),
];

#[derive(Debug)]
pub(crate) struct RecordedMethod {
    /// The service and the method, as in `etcdserverpb.KV/Put`.
    pub operation: String,
    /// The class that the method implies. The contents of a request can change it; see [`super::RequestRecord::class`].
    pub class: RequestClass,
    pub keys: KeyLayout,
    /// The type of the request, or `None` if the client sends a stream of requests.
    pub input: Option<MessageDescriptor>,
    pub is_stream: bool,
    /// Whether the call can last indefinitely, in which case it is never logged as slow.
    pub is_open_ended: bool,
    /// Whether the call is counted in `quoratectl top`. A watch stream is not counted, because each of its watchers is counted
    /// separately.
    pub(super) is_load: bool,
}

impl RecordedMethod {
    /// Returns the method at a gRPC path. Returns `None` for methods that are never recorded: unknown methods, health checks and
    /// reflection.
    pub(crate) fn at(path: &str) -> Option<&'static RecordedMethod> {
        static METHODS: LazyLock<HashMap<String, RecordedMethod>> = LazyLock::new(|| {
            let mut methods = HashMap::new();
            for service in TYPES.services().filter(|service| !service.full_name().starts_with("grpc.")) {
                let recorded = service.methods().map(|method| RecordedMethod::of(&method));
                methods.extend(recorded.map(|method| (method.operation.clone(), method)));
            }
            methods
        });
        METHODS.get(path.strip_prefix('/').unwrap_or(path))
    }

    fn of(method: &MethodDescriptor) -> RecordedMethod {
        let (service, name) = (method.parent_service().full_name(), method.name());
        let listed = CLASSES.iter().find(|(known, _, names)| *known == service && names.contains(&name));
        let class = listed.map_or(Admin, |(_, class, _)| *class);
        let is_stream = method.is_server_streaming();
        RecordedMethod {
            operation: format!("{service}/{name}"),
            class,
            keys: KeyLayout::of(method.input().name()),
            input: Some(method.input()).filter(|_| !method.is_client_streaming()),
            is_stream,
            is_open_ended: is_open_ended(method) && name != "RangeStream",
            // Administrative streams count as load, because they are backups and archives.
            is_load: (matches!(class, Read | Write) || (class == Admin && is_stream))
                && service != "etcdserverpb.Watch",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_classified_rpc_exists_and_unclassified_rpcs_count_as_administrative() {
        for (service, class, names) in CLASSES {
            for name in *names {
                assert_eq!(
                    RecordedMethod::at(&format!("/{service}/{name}")).map(|method| method.class),
                    Some(*class),
                    "{name}"
                );
            }
        }
        assert_eq!(RecordedMethod::at("/quorate.v1.Quotas/Set").map(|method| method.class), Some(Admin));
    }
}
