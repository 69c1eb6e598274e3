//! Tests of what one user may do with the lease of another.

use quorate_state::{
    AuthCommand, AuthError, ClusterVersion, Command, Guard, KeyAccess, KeyRange, Machine, Put, RequestId, Txn, TxnOp,
};

use crate::{add_role, add_user, apply, certificate, grant, grant_role, manage};

const LEASE: i64 = 1;
const GRANT: Command = Command::LeaseGrant { id: LEASE, ttl: 60 };
const OWNER: &str = "k8s_a_00000001";
const EVERYTHING: &str = "attach renew revoke session list";

/// Each role may use the prefix with its name. All roles except `c` also share `shared/`.
fn cluster(version: ClusterVersion) -> Machine {
    let mut machine = Machine::new();
    apply(&mut machine, Command::ClusterVersion(version)).unwrap();
    for role in ["a", "a2", "b", "c"] {
        manage(
            &mut machine,
            &[add_role(role), grant(role, KeyAccess::ReadWrite, KeyRange::prefix(format!("{role}/")))],
        );
    }
    manage(&mut machine, &["a", "a2", "b"].map(|role| grant(role, KeyAccess::ReadWrite, KeyRange::prefix("shared/"))));
    let users = [(OWNER, "a"), ("k8s_a_00000002", "a2"), ("twin", "a"), ("k8s_ab", "b"), ("b", "b"), ("c", "c")];
    for (user, role) in users.into_iter().chain([("root", "root")]) {
        manage(&mut machine, &[add_user(user), grant_role(user, role)]);
    }
    manage(&mut machine, &[AuthCommand::Enable]);
    machine
}

fn attach(key: &'static str) -> Command {
    let put = Put { key: key.into(), lease: LEASE, ..Put::default() };
    Txn { success: vec![TxnOp::Put(put)], ..Txn::default() }.into()
}

fn request(number: u64, key: &'static str) -> Command {
    let guard = Guard { fences: Vec::new(), request: Some(RequestId { session: LEASE, number }) };
    Command::Guarded { guard, write: Box::new(Put { key: key.into(), ..Put::default() }.into()) }
}

fn after(mut machine: Machine, user: &'static str, command: Command) -> Machine {
    apply(&mut machine, command.on_behalf_of(certificate(user))).unwrap();
    machine
}

/// What `user`, who may write `key`, can do with the lease.
fn uses(machine: &Machine, user: &'static str, key: &'static str) -> String {
    let (overview, caller) = (machine.overview(), certificate(user));
    let rights = overview.rights(&caller).unwrap();
    let succeeds = |command: Command| {
        let error = apply(&mut machine.clone(), command.on_behalf_of(caller.clone())).err();
        error.inspect(|error| assert_eq!(*error, AuthError::PermissionDenied.into())).is_none()
    };
    let results = [
        succeeds(attach(key)),
        rights.renew_lease(LEASE).is_ok(),
        succeeds(Command::LeaseRevoke { id: LEASE }),
        succeeds(request(99, key)),
        rights.lists_lease(LEASE).unwrap(),
    ];
    EVERYTHING.split(' ').zip(results).filter_map(|(name, may)| may.then_some(name)).collect::<Vec<_>>().join(" ")
}

#[test]
fn keys_that_were_attached_without_authentication_protect_their_lease() {
    let mut machine = after(cluster(ClusterVersion::SUPPORTED), "root", Command::Auth(AuthCommand::Disable));
    apply(&mut machine, GRANT).unwrap();
    apply(&mut machine, attach("a/k")).unwrap();
    manage(&mut machine, &[AuthCommand::Enable]);
    assert_eq!([uses(&machine, OWNER, "a/k"), uses(&machine, "c", "c/k")], [EVERYTHING, ""]);
}

#[test]
fn users_share_a_lease_only_for_common_keys_and_never_share_a_session() {
    let empty = after(cluster(ClusterVersion::SUPPORTED), OWNER, GRANT);
    let lock = after(empty.clone(), OWNER, attach("shared/lock"));
    let session = after(empty.clone(), OWNER, request(1, "a/k"));
    let both = after(lock.clone(), OWNER, request(1, "a/k"));
    for (user, key, expected) in [
        (OWNER, "a/k", [EVERYTHING; 4]),
        ("k8s_a_00000002", "a2/k", [EVERYTHING; 4]),
        ("twin", "a/k", [EVERYTHING; 4]),
        ("root", "k", [EVERYTHING; 4]),
        ("b", "shared/k", ["attach renew", "attach renew revoke list", "", "list"]),
        ("b", "b/k", ["renew", "renew revoke list", "", "list"]),
        ("c", "c/k", [""; 4]),
    ] {
        assert_eq!([&empty, &lock, &session, &both].map(|state| uses(state, user, key)), expected, "{user} {key}");
    }
    assert_eq!(uses(&after(lock, OWNER, attach("a/k")), "b", "shared/k"), "");
}

#[test]
fn root_can_hand_a_lease_to_a_user() {
    let empty = after(cluster(ClusterVersion::SUPPORTED), "root", GRANT);
    assert_eq!(uses(&empty, "c", "c/k"), "attach renew");
    assert_eq!(uses(&after(empty.clone(), "c", attach("c/k")), "c", "c/k"), "attach renew revoke list");
    assert_eq!(uses(&after(empty, "root", request(1, "k")), "c", "c/k"), "");
}

#[test]
fn existing_leases_are_protected_once_the_cluster_version_is_0_6() {
    let old = after(cluster(ClusterVersion::new(0, 5)), OWNER, GRANT);
    assert_eq!(uses(&old, "c", "c/k"), EVERYTHING);
    assert_eq!(uses(&after(old, "root", Command::ClusterVersion(ClusterVersion::new(0, 6))), "c", "c/k"), "");
}

#[test]
fn a_session_from_before_authentication_belongs_to_its_next_user() {
    let mut machine = cluster(ClusterVersion::new(0, 5));
    for command in [Command::Auth(AuthCommand::Disable), GRANT, request(1, "a/k"), Command::Auth(AuthCommand::Enable)] {
        machine = after(machine, "root", command);
    }
    // Release 0.5 records no owner here, and the state hash must match.
    machine = after(machine, OWNER, request(2, "a/k"));
    machine = after(machine, "root", Command::ClusterVersion(ClusterVersion::new(0, 6)));
    assert_eq!(uses(&machine, "c", "c/k"), "attach renew revoke session");
    machine = after(machine, OWNER, request(3, "a/k"));
    assert_eq!([uses(&machine, OWNER, "a/k"), uses(&machine, "c", "c/k")], [EVERYTHING, ""]);
}
