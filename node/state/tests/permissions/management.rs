//! Changes to users and roles: what is refused, what is stored, and which tokens stay valid.

use bytes::Bytes;
use quorate_state::AuthCommand::{Disable, Enable};
use quorate_state::AuthError::{
    InvalidManagement, NameTooLong, PermissionNotGranted, RoleEmpty, RoleExists, RoleNotFound, RoleNotGranted,
    RootRoleMissing, RootUserMissing, StoreFull, UserEmpty, UserExists, UserNotFound,
};
use quorate_state::KeyAccess::{Read, Write};
use quorate_state::auth::PasswordHash;
use quorate_state::{
    AuthCommand, AuthError, Caller, Command, KeyRange, Machine, RestoreCommand, RestorePlan, RestoreStamp,
};

use crate::{add_role, add_user, administer, grant, grant_role, manage, secured, without_users};

fn delete_user(user: &'static str) -> AuthCommand {
    AuthCommand::DeleteUser { user: user.into() }
}

fn delete_role(role: &'static str) -> AuthCommand {
    AuthCommand::DeleteRole { role: role.into() }
}

fn revoke_role(user: &'static str, role: &'static str) -> AuthCommand {
    AuthCommand::RevokeRole { user: user.into(), role: role.into() }
}

fn revoke(role: &'static str, range: KeyRange) -> AuthCommand {
    AuthCommand::RevokePermission { role: role.into(), range }
}

fn set_password(user: &'static str, hash: impl Into<Bytes>) -> AuthCommand {
    AuthCommand::SetPassword { user: user.into(), password: PasswordHash(hash.into()) }
}

fn changed(machine: &Machine, commands: &[AuthCommand]) -> Machine {
    let mut machine = machine.clone();
    manage(&mut machine, commands);
    machine
}

/// Asserts the outcome of a command, and that a rejected command changes nothing.
fn assert_outcome(machine: &Machine, command: AuthCommand, expected: Result<(), AuthError>) {
    let mut after = machine.clone();
    let outcome = administer(&mut after, Command::Auth(command.clone())).map(drop);
    assert_eq!(outcome, expected.map_err(Into::into), "{command:?}");
    assert!(outcome.is_ok() || after.state_hash() == machine.state_hash(), "{command:?}");
}

fn roles_of(machine: &Machine, user: &str) -> Vec<Bytes> {
    machine.catalog().auth().user(user.as_bytes()).unwrap().roles.iter().cloned().collect()
}

fn password_of(machine: &Machine, user: &str) -> Option<Bytes> {
    machine.catalog().auth().user(user.as_bytes()).unwrap().password.clone().map(|hash| hash.0)
}

#[test]
fn invalid_changes_to_users_and_roles_are_refused() {
    let machine = secured();
    for (command, expected) in [
        (add_user(""), Err(UserEmpty)),
        (add_user("app"), Err(UserExists)),
        (add_user(&"n".repeat(1_024)), Ok(())),
        (add_user(&"n".repeat(1_025)), Err(NameTooLong)),
        (add_role(""), Err(RoleEmpty)),
        (add_role("app"), Err(RoleExists)),
        (add_role(&"n".repeat(1_024)), Ok(())),
        (add_role(&"n".repeat(1_025)), Err(NameTooLong)),
        (delete_user("missing"), Err(UserNotFound)),
        (delete_role("missing"), Err(RoleNotFound)),
        (set_password("missing", "hash"), Err(UserNotFound)),
        (grant_role("missing", "app"), Err(UserNotFound)),
        (grant_role("app", "missing"), Err(RoleNotFound)),
        (revoke_role("missing", "app"), Err(UserNotFound)),
        (revoke_role("app", "missing"), Err(RoleNotGranted)),
        (grant("missing", Read, KeyRange::one("k")), Err(RoleNotFound)),
        (grant("app", Read, KeyRange::new("", "k")), Err(InvalidManagement)),
        (grant("app", Read, KeyRange::new("k", "a")), Err(InvalidManagement)),
        (revoke("missing", KeyRange::prefix("r/")), Err(RoleNotFound)),
        (revoke("app", KeyRange::one("r/")), Err(PermissionNotGranted)),
    ] {
        assert_outcome(&machine, command, expected);
    }
}

#[test]
fn the_root_user_and_role_cannot_be_removed_while_authentication_is_enabled() {
    assert_outcome(&without_users(), Enable, Err(RootUserMissing));
    assert_outcome(&changed(&without_users(), &[add_user("root")]), Enable, Err(RootRoleMissing));
    let enabled = changed(&secured(), &[add_role("root"), grant_role("root", "app"), grant_role("app", "root")]);
    let disabled = changed(&enabled, &[Disable]);
    for (command, while_enabled) in [
        (delete_user("root"), Err(InvalidManagement)),
        (delete_role("root"), Err(InvalidManagement)),
        (revoke_role("root", "root"), Err(InvalidManagement)),
        (delete_user("app"), Ok(())),
        (delete_role("app"), Ok(())),
        (revoke_role("root", "app"), Ok(())),
        (revoke_role("app", "root"), Ok(())),
    ] {
        assert_outcome(&enabled, command.clone(), while_enabled);
        assert_outcome(&disabled, command, Ok(()));
    }
}

/// Returns a machine whose users and roles are one byte below their size limit, and a machine in which they have
/// reached it.
fn almost_full_and_full() -> (Machine, Machine) {
    let (base, padding) = (changed(&secured(), &[add_user("large")]), Bytes::from(vec![0; 16 << 20]));
    let with_hash_of = |bytes| changed(&base, &[set_password("large", padding.slice(..bytes))]);
    // The state has five entries: the header, three users and a role. Subtract 5, because the size limit counts one
    // byte less per entry than `size_bytes` does.
    let trial = 2 << 20;
    let fitting = padding.len() - (usize::try_from(with_hash_of(trial).size_bytes()).unwrap() - 5 - trial);
    (with_hash_of(fitting - 1), with_hash_of(fitting))
}

#[test]
fn a_full_auth_store_rejects_additions_until_an_entry_is_removed() {
    let (almost_full, full) = almost_full_and_full();
    let freed = changed(&full, &[delete_user("large")]);
    for command in [add_user("new"), add_role("new"), grant_role("root", "app"), grant("app", Read, KeyRange::all())] {
        assert_outcome(&full, command.clone(), Err(StoreFull));
        assert_outcome(&almost_full, command.clone(), Ok(()));
        assert_outcome(&freed, command, Ok(()));
    }
}

#[test]
fn token_signing_keys_do_not_count_toward_the_size_limit_of_the_auth_store() {
    let (almost_full, full) = almost_full_and_full();
    // The last of these 65 keys replaces the first.
    let keys = Vec::from_iter((0..=64_u8).map(|number| AuthCommand::AddTokenKey { public_key: vec![number].into() }));
    assert_outcome(&changed(&almost_full, &keys), add_role("new"), Ok(()));
    assert_outcome(&changed(&full, &keys), add_role("new"), Err(StoreFull));
}

#[test]
fn an_auth_change_affects_only_the_users_and_roles_that_it_names() {
    let base = changed(&secured(), &[add_role("other"), grant_role("app", "other"), grant_role("root", "other")]);
    let roles = |command| ["app", "root"].map(|user| roles_of(&changed(&base, std::slice::from_ref(command)), user));
    let (revocation, deletion) = (revoke_role("app", "other"), delete_role("other"));
    assert_eq!(roles(&revocation), [vec!["app"], vec!["other", "root"]]);
    assert_eq!(roles(&deletion), [vec!["app"], vec!["root"]]);

    let machine = changed(&base, &[delete_user("app"), delete_role("app")]);
    assert_eq!(Vec::from_iter(machine.catalog().auth().user_names()), ["root"]);
    assert_eq!(Vec::from_iter(machine.catalog().auth().role_names()), ["other"]);

    let passwordless = AuthCommand::AddUser { user: "certified".into(), password: None };
    let machine = changed(&base, &[passwordless, set_password("certified", "new"), set_password("app", "new")]);
    let passwords = ["app", "root", "certified"].map(|user| password_of(&machine, user));
    assert_eq!(passwords, [Some("new".into()), Some("hash".into()), None]);
    assert_eq!(roles_of(&machine, "app"), ["app", "other"]);
}

#[test]
fn a_role_stores_one_permission_per_range_in_key_order() {
    let [a, b, c] = ["a", "b", "c"].map(KeyRange::one);
    let grants = [(Read, &c), (Read, &a), (Read, &b), (Write, &a)].map(|(access, key)| grant("x", access, key.clone()));
    let machine = changed(&changed(&secured(), &[add_role("x")]), &grants);
    let permissions = |machine: &Machine| {
        Vec::from_iter(machine.catalog().auth().role(b"x").unwrap().iter().map(|one| (one.access, one.range.clone())))
    };
    assert_eq!(permissions(&machine), [(Write, a.clone()), (Read, b.clone()), (Read, c.clone())]);
    assert_eq!(permissions(&changed(&machine, &[revoke("x", b)])), [(Write, a), (Read, c)]);
}

#[test]
fn auth_changes_raise_the_revision_but_only_credential_changes_invalidate_tokens() {
    let base = secured();
    let revision = base.catalog().auth().revision();
    for (commands, rise, stays_valid) in [
        (vec![Enable], 0, true),
        (vec![grant_role("app", "app")], 0, true),
        (vec![AuthCommand::AddTokenKey { public_key: "key".into() }], 0, true),
        (vec![revoke_role("app", "app")], 1, true),
        (vec![set_password("root", "new")], 1, true),
        (vec![set_password("app", "new")], 1, false),
        (vec![delete_user("app"), add_user("app")], 2, false),
        (vec![Disable, Disable, Enable], 1, false),
    ] {
        let overview = changed(&base, &commands).overview();
        let is_valid = |revision| overview.rights(&Caller::Token { user: "app".into(), revision }).is_ok();
        assert!(overview.catalog().auth().is_enabled(), "{commands:?}");
        assert_eq!(overview.catalog().auth().revision(), revision + rise, "{commands:?}");
        assert_eq!([revision, revision + rise].map(is_valid), [stays_valid, true], "{commands:?}");
    }
}

#[test]
fn the_auth_store_counts_as_in_use_after_its_first_change() {
    let is_in_use = |commands| changed(&without_users(), commands).catalog().auth().is_in_use();
    assert!(!is_in_use(&[Disable]));
    let (added, removed) = ([add_role("x")], [add_role("x"), delete_role("x")]);
    assert!([&added[..], &removed].into_iter().all(is_in_use));
}

#[test]
fn only_the_newest_64_token_signing_keys_are_kept() {
    let mut machine = secured();
    let (first, key) = (machine.applied_index() + 1, |number: u64| Bytes::from(number.to_string()));
    manage(
        &mut machine,
        &Vec::from_iter((0..=64).chain([30]).map(|n| AuthCommand::AddTokenKey { public_key: key(n) })),
    );
    let store = machine.catalog().auth();
    for number in 0..=65 {
        let is_kept = (1..=64).contains(&number);
        assert_eq!(store.token_key(first + number), is_kept.then_some(&key(number)));
        assert_eq!(store.token_key_index(&key(number)), is_kept.then_some(first + number));
    }
}

fn restore(target: &Machine, backup: &Machine) -> Machine {
    let (mut machine, view) = (target.clone(), backup.view());
    // An incarnation number counts microseconds since the start of 2026. Choose a time just after the time of the
    // target's current incarnation.
    let stamp =
        RestoreStamp { unix_us: 1_767_225_600_000_000 + target.catalog().incarnation().max(1_000) + 1, nonce: 0 };
    let plan = RestorePlan { source: view.image_source(), stamp, ..RestorePlan::default() };
    let upload = machine.applied_index().cast_signed();
    for command in [
        Command::LeaseGrant { id: upload, ttl: 60 },
        Command::Restore(RestoreCommand::Stage { upload, number: 0, part: view.image(1).encode() }),
        Command::Restore(RestoreCommand::Install { upload, parts: 1, keys: 0, plan }),
    ] {
        administer(&mut machine, command).unwrap();
    }
    machine
}

#[test]
fn a_restore_replaces_users_and_roles_only_while_authentication_is_disabled() {
    let backup = changed(&secured(), &[add_user("deleted"), add_role("deleted")]);
    let enabled = changed(&secured(), &[set_password("app", "new"), revoke("app", KeyRange::prefix("r/"))]);
    for (target, password, permissions) in [(changed(&enabled, &[Disable]), "hash", 3), (enabled, "new", 2)] {
        let machine = restore(&target, &backup);
        let store = machine.catalog().auth();
        assert_eq!(password_of(&machine, "app"), Some(password.into()));
        assert_eq!(store.role(b"app").unwrap().len(), permissions);
        assert!(store.user(b"deleted").is_some() && store.role(b"deleted").is_some());
    }
}

#[test]
fn a_restore_never_disables_authentication_and_invalidates_every_token() {
    let (unused, enabled) = (without_users(), secured());
    let disabled = changed(&enabled, &[Disable]);
    // The auth revision of `restored` is higher than the incarnation number that its next restore will assign.
    let restored = changed(&restore(&enabled, &enabled), &[add_role("x"), add_role("y")]);
    for (target, backup, is_enabled, is_in_use) in [
        (&unused, &unused, false, false),
        (&unused, &disabled, false, true),
        (&unused, &enabled, true, true),
        (&disabled, &unused, false, true),
        (&enabled, &unused, true, true),
        (&enabled, &disabled, true, true),
        (&restored, &enabled, true, true),
    ] {
        let overview = restore(target, backup).overview();
        let store = overview.catalog().auth();
        assert_eq!((store.is_enabled(), store.is_in_use()), (is_enabled, is_in_use));
        let revisions = [target.catalog().auth().revision(), backup.catalog().auth().revision(), store.revision()];
        assert_eq!(revisions[2] > revisions[0], is_in_use);
        let is_valid = |revision| overview.rights(&Caller::Token { user: "app".into(), revision }).is_ok();
        assert_eq!(revisions.map(is_valid), [!is_enabled, !is_enabled, true]);
    }
}

#[test]
fn a_backup_of_users_does_not_depend_on_when_passwords_were_set() {
    let machine = secured();
    let image = |machine: &Machine| machine.catalog().auth().image();
    assert_eq!(image(&changed(&machine, &[set_password("app", "hash")])), image(&machine));
}

#[test]
fn a_login_is_replaced_only_by_a_newer_login_of_the_same_consistent_user() {
    // The users in the order of their creation, and whether each one is replaced.
    let users = [
        ("k8s_a_00000002", true),
        ("k8s_a_00000001", false),
        ("k8s_a", false),
        ("k8s_ab_00000001", false),
        ("k8s_b", false),
        ("k8s_b_00000001", false),
    ];
    let mut machine = without_users();
    manage(&mut machine, &users.map(|(name, _)| add_user(name)));
    for (name, expected) in users.into_iter().chain([("k8s_a_00000003", false)]) {
        assert_eq!(machine.catalog().auth().is_replaced(&name.into()), expected, "{name}");
    }
}
