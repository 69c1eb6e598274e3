//! Tests of the permissions that each command and read requires.

use bytes::Bytes;
use quorate_commit::{Addressed, ClusterHistory, Protocol, TransactionId};
use quorate_state::AuthError::{InvalidToken, PermissionDenied, UserEmpty};
use quorate_state::KeyAccess::{Read, ReadWrite, Write};
use quorate_state::request::access::{TokenRefusal, token_caller};
use quorate_state::request::query::ReadQuery;
use quorate_state::view::usage::{UsageGrouping, UsageOrder, UsageQuery};
use quorate_state::{
    AuthCommand, BeginTransaction, Caller, Command, Compare, CompareResult, CompareTarget, DeleteRange, Fence, Guard,
    KeyRange, Machine, PendingWrite, Put, Range, RequestId, Response, RestoreCommand, StateError, TransactionCommand,
    Txn, TxnOp, WriteDecision,
};

use crate::{add_role, add_user, administer, apply, certificate, grant, grant_role, manage, secured};

const NO_KEYS: i64 = 1;
const READABLE: i64 = 2;
const WRITABLE: i64 = 3;
/// The ID of a lease whose keys are only partly accessible. The user may access its first keys, but its last key sorts
/// just after a permitted range.
const PARTLY_PERMITTED: i64 = 4;

fn with_leases() -> Machine {
    let mut machine = secured();
    for (id, keys) in [
        (NO_KEYS, &[][..]),
        (READABLE, &["r/1", "r/2", "rw/1"]),
        (WRITABLE, &["rw/2", "w/1"]),
        (PARTLY_PERMITTED, &["rw/3", "rw/4", "rw0"]),
    ] {
        administer(&mut machine, Command::LeaseGrant { id, ttl: 60 }).unwrap();
        for key in keys {
            administer(&mut machine, Put { lease: id, ..put(key) }.into()).unwrap();
        }
    }
    machine
}

fn put(key: &'static str) -> Put {
    Put { key: key.into(), ..Put::default() }
}

fn swap(key: &'static str) -> Put {
    Put { prev_kv: true, ..put(key) }
}

fn delete(range: KeyRange, prev_kv: bool) -> DeleteRange {
    DeleteRange { range, prev_kv }
}

fn read(range: KeyRange) -> TxnOp {
    TxnOp::Range(Range { range, ..Range::default() })
}

fn compare(range: KeyRange) -> TxnOp {
    let compare = Compare { range, result: CompareResult::Equal, target: CompareTarget::Version(0) };
    TxnOp::Txn(Txn { compares: vec![compare], ..Txn::default() })
}

fn txn(op: TxnOp) -> Txn {
    Txn { success: vec![op], ..Txn::default() }
}

fn fence(lock_key: &'static str) -> Fence {
    Fence { lock_key: lock_key.into(), token: 1 }
}

fn with_request_id(session: i64, write: Command) -> Command {
    let guard = Guard { fences: Vec::new(), request: Some(RequestId { session, number: 1 }) };
    Command::Guarded { guard, write: Box::new(write) }
}

fn fenced(lock_key: &'static str, write: Command) -> Command {
    Command::Guarded { guard: Guard { fences: vec![fence(lock_key)], request: None }, write: Box::new(write) }
}

fn pending(write: Command) -> Command {
    let write = Box::new(write);
    Command::KeepWrite(PendingWrite { origin: 1, token: 1, incarnation: 1, demand: Bytes::new(), timeout_us: 1, write })
}

fn addressed() -> Addressed {
    let own = ClusterHistory { cluster: 1, incarnation: 1 };
    Addressed { id: TransactionId { coordinator: ClusterHistory { cluster: 2, ..own }, number: 1 }, to: own, own }
}

fn prepare(share: Txn) -> Command {
    let (message, acceptors) = (addressed(), Vec::new());
    Command::Transaction(TransactionCommand::Prepare {
        message,
        now_ms: 1,
        began_ms: 1,
        waits: false,
        share,
        acceptors,
    })
}

fn prepare_with_list(share: Txn) -> Command {
    let (message, acceptors, participants) = (addressed(), Vec::new(), Vec::new());
    Command::Transaction(TransactionCommand::PrepareWithList {
        message,
        now_ms: 1,
        began_ms: 1,
        waits: false,
        share,
        acceptors,
        participants,
    })
}

fn begin(lock_key: Option<&'static str>) -> Command {
    let (protocol, participants) = (Protocol::TwoPhase, Vec::new());
    let begin =
        BeginTransaction { client_id: None, request_hash: 1, now_ms: 1, lock_wait_ms: 1, protocol, participants };
    Command::Transaction(match lock_key {
        Some(key) => TransactionCommand::BeginFenced { begin, fences: vec![fence(key)], incarnation: 1 },
        None => TransactionCommand::Begin(begin),
    })
}

/// Asserts that root may execute the command, that the user `app` may execute it only if `app_may` is true, and that
/// callers without valid credentials may not. Also asserts that a denied command does not change the state.
fn assert_access(machine: &Machine, command: &Command, app_may: bool) {
    let overview = machine.overview();
    for (caller, expected) in [
        (certificate("root"), Ok(())),
        (certificate("app"), if app_may { Ok(()) } else { Err(PermissionDenied) }),
        (Caller::InvalidToken, Err(InvalidToken)),
        (Caller::Anonymous, Err(UserEmpty)),
    ] {
        assert_eq!(overview.authorize(&caller, command), expected, "{caller:?} {command:?}");
        if let Err(denial) = expected {
            let mut after = machine.clone();
            assert_eq!(apply(&mut after, command.clone().on_behalf_of(caller)), Err(denial.into()), "{command:?}");
            assert_eq!(after.state_hash(), machine.state_hash(), "{command:?}");
        }
    }
}

#[test]
fn an_operation_needs_the_same_permissions_in_every_command_that_contains_it() {
    let machine = with_leases();
    for (op, app_may) in [
        (TxnOp::Put(put("w/k")), true),
        (TxnOp::Put(put("r/k")), false),
        (TxnOp::Put(swap("rw/k")), true),
        (TxnOp::Put(swap("w/k")), false),
        (TxnOp::Put(swap("r/k")), false),
        (TxnOp::Put(Put { lease: WRITABLE, ..put("w/k") }), true),
        (TxnOp::Put(Put { lease: READABLE, ..put("w/k") }), false),
        (TxnOp::DeleteRange(delete(KeyRange::prefix("w/"), false)), true),
        (TxnOp::DeleteRange(delete(KeyRange::prefix("r/"), false)), false),
        (TxnOp::DeleteRange(delete(KeyRange::new("w/", "x"), false)), false),
        (TxnOp::DeleteRange(delete(KeyRange::prefix("rw/"), true)), true),
        (TxnOp::DeleteRange(delete(KeyRange::prefix("w/"), true)), false),
        (read(KeyRange::prefix("r/")), true),
        (read(KeyRange::one("w/k")), false),
        (read(KeyRange::new("r/", "s")), false),
        (compare(KeyRange::prefix("r/")), true),
        (compare(KeyRange::one("w/k")), false),
        (compare(KeyRange::new("r/", "s")), false),
    ] {
        let plain = match op.clone() {
            TxnOp::Put(put) => Command::Put(put),
            TxnOp::DeleteRange(delete) => Command::DeleteRange(delete),
            TxnOp::Txn(txn) => Command::Txn(txn),
            TxnOp::Range(_) => Command::Txn(txn(op.clone())),
        };
        let unused_branch = Txn { failure: vec![read(KeyRange::one("r/k")), op.clone()], ..Txn::default() };
        for command in [
            Command::Txn(txn(op.clone())),
            Command::Txn(txn(TxnOp::Txn(unused_branch))),
            prepare_with_list(txn(op.clone())),
            prepare(txn(op)),
            fenced("r/1", plain.clone()),
            with_request_id(NO_KEYS, plain.clone()),
            pending(plain.clone()),
            plain,
        ] {
            assert_access(&machine, &command, app_may);
        }
    }
}

#[test]
fn leases_fences_and_administration_require_permissions_even_during_an_alarm() {
    let machine = with_leases();
    let mut full = machine.clone();
    administer(&mut full, Command::Alarm { member: 1, is_raised: true }).unwrap();
    for (command, app_may) in [
        (Command::LeaseGrant { id: 9, ttl: 60 }, true),
        (Command::LeaseRevoke { id: WRITABLE }, true),
        (Command::LeaseRevoke { id: READABLE }, false),
        (with_request_id(WRITABLE, put("w/k").into()), true),
        (with_request_id(READABLE, put("w/k").into()), false),
        (fenced("w/1", put("w/k").into()), false),
        (begin(None), true),
        (begin(Some("r/1")), true),
        (begin(Some("w/1")), false),
        (delete(KeyRange::all(), false).into(), false),
        (Command::Auth(AuthCommand::Disable), false),
        (Command::Auth(grant_role("app", "root")), false),
        (Command::BumpRevision { revision: 99 }, false),
        (Command::Restore(RestoreCommand::Stage { upload: NO_KEYS, number: 0, part: Bytes::new() }), false),
    ] {
        assert_access(&machine, &command, app_may);
        assert_access(&full, &command, app_may);
    }
}

#[test]
fn a_read_needs_access_to_its_keys_and_a_backup_needs_root() {
    let overview = secured().overview();
    let ranges = ["r/", "w/"].map(|prefix| Range { range: KeyRange::prefix(prefix), ..Range::default() });
    let txns = ranges.clone().map(|range| txn(TxnOp::Range(range)));
    for (query, app_may) in [
        (ReadQuery::Range(&ranges[0]), true),
        (ReadQuery::Range(&ranges[1]), false),
        (ReadQuery::Txn(&txns[0]), true),
        (ReadQuery::Txn(&txns[1]), false),
        (ReadQuery::Backup, false),
    ] {
        let callers = [certificate("root"), certificate("app"), Caller::Anonymous];
        assert_eq!(
            callers.map(|caller| query.authorize(&overview, &caller).is_ok()),
            [true, app_may, false],
            "{query:?}"
        );
    }
}

#[test]
fn internal_member_commands_need_no_caller() {
    let overview = with_leases().overview();
    for command in [
        Command::Auth(AuthCommand::AddTokenKey { public_key: "key".into() }),
        Command::Restore(RestoreCommand::Identify { dataset_id: 1 }),
        Command::Transaction(TransactionCommand::Commit(addressed())),
        Command::Compact { revision: 1 },
        Command::LeaseExpire { id: PARTLY_PERMITTED, granted_at: 1, term: 1 },
        Command::DecideWrite(WriteDecision { index: 1, is_executed: true, report: Bytes::new() }),
    ] {
        assert_eq!(overview.authorize(&Caller::Anonymous, &command), Ok(()), "{command:?}");
    }
}

#[test]
fn each_kind_of_caller_is_assigned_the_appropriate_roles() {
    let mut machine = secured();
    let before = machine.catalog().auth().revision();
    manage(&mut machine, &[add_user("new"), add_role("other")]);
    let token = |user: &'static str, revision| Caller::Token { user: user.into(), revision };
    let delegated = |role: &'static str| Caller::Delegated { roles: [role.into()].into() };
    // Each triple states whether the caller is root, has the role `app`, and may write `w/k`.
    let (root, app, nothing) = (Ok([true; 3]), Ok([false, true, true]), Ok([false; 3]));
    let callers = [
        (Caller::System, root),
        (Caller::Administrator { name: "app".into() }, root),
        (token("root", before), root),
        (certificate("root"), root),
        (token("app", before), app),
        (certificate("app"), app),
        (delegated("app"), app),
        (delegated("other"), nothing),
        (delegated("missing"), nothing),
        (token("new", before), Err(InvalidToken)),
        (token("new", before + 1), nothing),
        (token("new", before + 2), nothing),
        (token("new", before + 3), Err(InvalidToken)),
        (token("missing", before), Err(InvalidToken)),
        (certificate("missing"), Err(PermissionDenied)),
        (Caller::InvalidToken, Err(InvalidToken)),
        (Caller::Anonymous, Err(UserEmpty)),
    ];
    let enabled = machine.overview();
    manage(&mut machine, &[AuthCommand::Disable]);
    let disabled = machine.overview();
    for (caller, expected) in callers {
        let found = [&enabled, &disabled].map(|overview| {
            let rights = overview.rights(&caller)?;
            Ok([rights.root(), rights.role(b"app"), rights.key(Write, b"w/k")].map(|check| check.is_ok()))
        });
        assert_eq!(found, [expected, root], "{caller:?}");
        assert_eq!(disabled.authorize(&caller, &Command::Auth(AuthCommand::Enable)), Ok(()));
    }
}

#[test]
fn a_token_with_a_higher_auth_revision_than_the_member_is_refused_as_ahead() {
    let overview = secured().overview();
    let now = overview.catalog().auth().revision();
    let refusals = [now - 1, now, now + 1].map(|revision| token_caller(&overview, "app".into(), revision).err());
    assert_eq!(refusals, [None, None, Some(TokenRefusal::Ahead)]);
}

#[test]
fn a_lease_operation_needs_access_to_every_attached_key() {
    let mut machine = with_leases();
    manage(&mut machine, &[add_role("from"), grant("from", ReadWrite, KeyRange::new("rw/", "\0"))]);
    let (overview, app) = (machine.overview(), certificate("app"));
    let from_rw = Caller::Delegated { roles: ["from".into()].into() };
    for (caller, lease, expected) in [
        (&app, 0, [true, true]),
        (&app, NO_KEYS, [true, true]),
        (&app, READABLE, [true, false]),
        (&app, WRITABLE, [false, true]),
        (&app, PARTLY_PERMITTED, [false, false]),
        (&from_rw, READABLE, [false, false]),
        (&from_rw, PARTLY_PERMITTED, [true, true]),
    ] {
        let rights = overview.rights(caller).unwrap();
        assert_eq!([Read, Write].map(|access| rights.lease(access, lease).is_ok()), expected, "{caller:?} {lease}");
    }
}

#[test]
fn permissions_must_cover_a_range_without_a_gap() {
    for (granted, asked, expected) in [
        (&[("b", "")][..], ("b", ""), true),
        (&[("b", "")], ("b", "b\0"), true),
        (&[("b", "")], ("b\0", ""), false),
        (&[("b", "")], ("b", "\0"), false),
        (&[("b", "d")], ("a", "c"), false),
        (&[("b", "d")], ("c", "d"), true),
        (&[("b", "d")], ("d", ""), false),
        (&[("b", "d")], ("b", "d\0"), false),
        (&[("b", "\0")], ("c", "\0"), true),
        (&[("b", "\0")], ("\0", "\0"), false),
        (&[("a", "b"), ("b", "c")], ("a", "c"), true),
        (&[("a", "b"), ("b\0", "c")], ("a", "c"), false),
        (&[("a", "b"), ("b\0", "c")], ("b\0", "c"), true),
        (&[("a", "e"), ("b", "c")], ("a", "e"), true),
        (&[("a", "c"), ("b", "\0")], ("a", "\0"), true),
    ] {
        // Test the second permission both in the same role as the first and in a different role.
        for roles in [["x", "x"], ["x", "y"]] {
            let mut machine = secured();
            manage(&mut machine, &[add_role("x"), add_role("y")]);
            for (role, (key, end)) in roles.into_iter().zip(granted) {
                manage(&mut machine, &[grant(role, Read, KeyRange::new(*key, *end))]);
            }
            let (overview, caller) = (machine.overview(), Caller::Delegated { roles: ["x".into(), "y".into()].into() });
            let permits = |access| overview.rights(&caller).unwrap().range(access, &KeyRange::new(asked.0, asked.1));
            let found = [Read, Write, ReadWrite].map(|access| permits(access).is_ok());
            assert_eq!(found, [expected, false, false], "{granted:?} {roles:?} {asked:?}");
        }
    }
}

/// The check changes its method after several adjacent permissions of different roles, so the one permission that is
/// weaker or missing takes every position.
#[test]
fn a_range_that_spans_many_permissions_needs_the_access_in_each_of_them() {
    let caller = Caller::Delegated { roles: ["x".into(), "y".into()].into() };
    for (weaker_access, expected) in [
        (Some(ReadWrite), [true, true, true]),
        (Some(Read), [true, false, false]),
        (Some(Write), [false, true, false]),
        (None, [false, false, false]),
    ] {
        for weaker_key in b'a'..b'p' {
            let mut machine = secured();
            manage(&mut machine, &[add_role("x"), add_role("y"), grant("x", ReadWrite, KeyRange::new("p", "\0"))]);
            for (key, role) in (b'a'..b'p').zip(["y", "x"].into_iter().cycle()) {
                if let Some(access) = if key == weaker_key { weaker_access } else { Some(ReadWrite) } {
                    manage(&mut machine, &[grant(role, access, KeyRange::new(vec![key], vec![key + 1]))]);
                }
            }
            let overview = machine.overview();
            let rights = overview.rights(&caller).unwrap();
            let permitted = |range| [Read, Write, ReadWrite].map(|access| rights.range(access, range).is_ok());
            let whole_ranges = [KeyRange::new("a", "p"), KeyRange::new("a", "\0")];
            let before_weaker = KeyRange::new(vec![b'a'], vec![weaker_key]);
            let case = format!("{weaker_access:?} at {}", char::from(weaker_key));
            assert_eq!(whole_ranges.each_ref().map(permitted), [expected; 2], "{case}");
            assert!(weaker_key == b'a' || permitted(&before_weaker) == [true; 3], "{case}");
        }
    }
}

#[test]
fn a_response_needs_read_access_to_every_key_in_it() {
    let (machine, app) = (with_leases(), certificate("app"));
    for (op, expected) in [
        (TxnOp::Put(put("w/1")), true),
        (TxnOp::Put(swap("r/1")), true),
        (TxnOp::Put(swap("w/1")), false),
        (TxnOp::DeleteRange(delete(KeyRange::prefix("r/"), true)), true),
        (TxnOp::DeleteRange(delete(KeyRange::prefix("r"), true)), false),
        (read(KeyRange::prefix("r/")), true),
        (read(KeyRange::prefix("r")), false),
    ] {
        let response = administer(&mut machine.clone(), txn(TxnOp::Txn(txn(op))).into()).unwrap();
        assert_eq!(machine.overview().rights(&app).unwrap().response(&response).is_ok(), expected, "{response:?}");
    }
}

#[test]
fn a_usage_report_needs_read_access_under_its_prefix_and_counts_only_readable_keys() {
    let view = with_leases().view();
    for (user, prefix, expected) in
        [("root", "", Ok(8)), ("root", "w/", Ok(1)), ("app", "", Ok(6)), ("app", "w/", Err(PermissionDenied))]
    {
        let (caller, grouping, order) = (certificate(user), UsageGrouping::CommonPrefix, UsageOrder::Keys);
        let query = UsageQuery { prefix: prefix.into(), grouping, order, limit: 10, depth: 1, start: Bytes::new() };
        let report = view.usage_report(view.rights(&caller).unwrap(), &query);
        assert_eq!(report.map(|report| report.total.keys), expected, "{user} {prefix}");
    }
}

#[test]
fn a_users_share_of_the_store_is_measured_over_the_writable_ranges() {
    let ranges = secured().overview().share_ranges(&certificate("app"));
    assert_eq!(ranges, Some(vec![KeyRange::prefix("rw/"), KeyRange::prefix("w/")]));
}

/// Executes or drops the pending write that was stored at log index `index`, and returns the write's outcome.
fn decide(machine: &mut Machine, index: u64, is_executed: bool) -> Result<Response, StateError> {
    match apply(machine, Command::DecideWrite(WriteDecision { index, is_executed, report: Bytes::new() })) {
        Ok(Response::Decided(decided)) => decided.outcome,
        other => panic!("no write is pending at index {index}: {other:?}"),
    }
}

/// If two requests have the same request ID and the same hash, the second request is treated as a retry of the first.
/// The test constructs a hash collision by flipping bits of the key. The flips cancel out in the hash only at some
/// alignments, so the test tries several keys and positions.
#[test]
fn a_request_hash_collision_does_not_disclose_unreadable_keys() {
    let (base, mut collisions) = (with_leases(), 0);
    for (fill, at) in (b'a'..=b'h').flat_map(|fill| (0..8).map(move |at| (fill, at))) {
        let (secret, mut own) = (vec![fill; 16], vec![fill; 16]);
        (own[at], own[at + 3], own[at + 7]) = (fill ^ 0x80, fill ^ 1, fill ^ 3);
        let request = |key: &[u8]| Put { key: key.to_vec().into(), prev_kv: true, ..Put::default() }.into();
        let mut machine = base.clone();
        manage(&mut machine, &[grant("app", ReadWrite, KeyRange::one(own.clone()))]);
        administer(&mut machine, request(&secret)).unwrap();
        administer(&mut machine, with_request_id(NO_KEYS, request(&secret))).unwrap();

        let retry = with_request_id(NO_KEYS, request(&own)).on_behalf_of(certificate("app"));
        let outcome = apply(&mut machine, retry.clone());
        if outcome == Err(StateError::RequestDiffers) {
            continue;
        }
        collisions += 1;
        assert_eq!(outcome, Err(PermissionDenied.into()));
        for is_executed in [true, false] {
            apply(&mut machine, pending(retry.clone())).unwrap();
            let index = machine.applied_index();
            assert_eq!(decide(&mut machine, index, is_executed), Err(PermissionDenied.into()));
        }
    }
    assert!(collisions > 0, "no two requests had the same digest");
}
