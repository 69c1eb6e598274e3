//! Tests quotas, the limits on how much of a shared resource one user can take, and rate limits. The tests cover both
//! the state machine and a member's `QuotaMeter`.

use bytes::{Bytes, BytesMut};
use quorate_commit::{
    AbortKind, Addressed, ClusterHistory, CoordinatorStep, Enlisted, NoVote, Protocol, TransactionId,
};
use quorate_state::auth::KeyPermission;
use quorate_state::quota::{Quota, QuotaName, QuotaRefusal, Resource};
use quorate_state::request::quota::QuotaMeter;
use quorate_state::request::rate::{BreachAction, QUEUE_US};
use quorate_state::sessions::SESSIONS_MAX;
use quorate_state::version::VERSION_OVERHEAD_BYTES;
use quorate_state::{
    AuthCommand, BeginTransaction, Caller, ClusterVersion, Command, DeleteRange, Guard, KeyAccess, KeyRange, Machine,
    PendingWrite, Put, RequestId, Response, RestorePlan, SettingChange, StateError, TransactionAnswer,
    TransactionCommand, Txn, TxnOp, WriteDecision,
};

use crate::common::rng::Rng;

const HERE: ClusterHistory = ClusterHistory { cluster: 1, incarnation: 1 };
const UNLIMITED_STORE: u64 = u64::MAX;

/// Applies a command. Also checks that the command survives encoding and decoding, and that a quota rejection does not
/// change the state. For lease grants and pending writes, checks that the store grows by at most `Command::growth`.
fn apply(machine: &mut Machine, command: Command) -> Result<Response, StateError> {
    let (mut bytes, hash, size) = (BytesMut::new(), machine.state_hash(), machine.size_bytes());
    command.encode(&mut bytes);
    assert_eq!(Command::decode(bytes.freeze()).as_ref(), Ok(&command));
    let outcome = machine.apply(machine.applied_index() + 1, 1, Some(&command)).outcome;
    assert!(!matches!(outcome, Err(StateError::Quota(_))) || machine.state_hash() == hash);
    if matches!(command.without_caller(), Command::LeaseGrant { .. } | Command::KeepWrite(_)) {
        assert!(machine.size_bytes() <= size + command.growth(&|_| 0));
    }
    outcome
}

#[track_caller]
fn refusal(machine: &mut Machine, command: Command) -> QuotaRefusal {
    match apply(machine, command) {
        Err(StateError::Quota(refusal)) => refusal,
        other => panic!("expected a refusal by a quota, got {other:?}"),
    }
}

fn manage(machine: &mut Machine, command: AuthCommand) {
    apply(machine, Command::Auth(command).on_behalf_of(Caller::System)).unwrap();
}

/// Adds a user that may read and write the prefix `ROLE/`.
fn add_user(machine: &mut Machine, user: &'static str, role: &'static str) {
    if machine.catalog().auth().role(role.as_bytes()).is_none() {
        let permission = KeyPermission { access: KeyAccess::ReadWrite, range: KeyRange::prefix(format!("{role}/")) };
        manage(machine, AuthCommand::AddRole { role: role.into() });
        manage(machine, AuthCommand::GrantPermission { role: role.into(), permission });
    }
    manage(machine, AuthCommand::AddUser { user: user.into(), password: None });
    manage(machine, AuthCommand::GrantRole { user: user.into(), role: role.into() });
}

fn open_cluster(version: ClusterVersion) -> Machine {
    let mut machine = Machine::new();
    apply(&mut machine, Command::ClusterVersion(version)).unwrap();
    machine
}

/// A cluster with authentication and the users `root`, `a` and `b`.
fn cluster(version: ClusterVersion) -> Machine {
    let mut machine = open_cluster(version);
    ["root", "a", "b"].into_iter().for_each(|name| add_user(&mut machine, name, name));
    manage(&mut machine, AuthCommand::Enable);
    machine
}

fn set_quota(machine: &mut Machine, name: &str, value: &str) {
    let change = SettingChange::new(name, Some(&Quota::parse(name, value).unwrap().to_string()));
    apply(machine, Command::SetQuotas(vec![change]).on_behalf_of(Caller::System)).unwrap();
}

fn used(machine: &Machine, name: &str, resource: Resource) -> u64 {
    let quota = machine.catalog().quotas().get(&QuotaName::new(name).unwrap()).unwrap();
    machine.view().quota_usage(quota, resource).unwrap()
}

fn held(machine: &Machine, user: &str, resource: Resource) -> u64 {
    machine.view().holders().get(user.as_bytes()).and_then(|held| held.get(&resource).copied()).unwrap_or(0)
}

fn by(user: &'static str, command: impl Into<Command>) -> Command {
    command.into().on_behalf_of(Caller::Certificate { user: user.into() })
}

/// Builds a put whose stored version has a size of exactly `bytes`.
fn put(key: &str, bytes: u64) -> Put {
    let value = vec![0; usize::try_from(bytes - VERSION_OVERHEAD_BYTES).unwrap() - key.len()];
    Put { key: key.to_owned().into(), value: value.into(), ..Put::default() }
}

fn delete(prefix: &str) -> DeleteRange {
    DeleteRange { range: KeyRange::prefix(prefix.to_owned()), prev_kv: false }
}

fn txn(success: impl Into<Vec<TxnOp>>) -> Txn {
    Txn { success: success.into(), ..Txn::default() }
}

fn grant(id: i64) -> Command {
    Command::LeaseGrant { id, ttl: 60 }
}

fn with_id(session: i64, write: impl Into<Command>) -> Command {
    let guard = Guard { fences: Vec::new(), request: Some(RequestId { session, number: 1 }) };
    Command::Guarded { guard, write: Box::new(write.into()) }
}

fn keep(write: Command) -> Command {
    let write = Box::new(write);
    Command::KeepWrite(PendingWrite { origin: 1, token: 1, incarnation: 1, demand: Bytes::new(), timeout_us: 1, write })
}

fn decide(machine: &mut Machine, index: u64) -> Result<Response, StateError> {
    match apply(machine, Command::DecideWrite(WriteDecision { index, is_executed: true, report: Bytes::new() })) {
        Ok(Response::Decided(decided)) => decided.outcome,
        other => panic!("expected a decision, got {other:?}"),
    }
}

fn message(number: u64) -> Addressed {
    let coordinator = ClusterHistory { cluster: 2, incarnation: 1 };
    Addressed { id: TransactionId { coordinator, number }, to: HERE, own: HERE }
}

fn prepare(machine: &mut Machine, role: &'static str, number: u64, put: Put) -> Result<(), NoVote> {
    let (message, share, acceptors) = (message(number), txn([TxnOp::Put(put)]), Vec::new());
    let prepare = TransactionCommand::Prepare { message, now_ms: 0, began_ms: number, waits: true, share, acceptors };
    match apply(machine, Command::Transaction(prepare).on_behalf_of(Caller::Delegated { roles: [role.into()].into() }))
    {
        Ok(Response::Transaction { answer: TransactionAnswer::Voted(vote), .. }) => vote.map(drop),
        other => panic!("expected a vote, got {other:?}"),
    }
}

fn begin(bytes: usize) -> Command {
    let operations = vec![0; bytes].into();
    Command::Transaction(TransactionCommand::Begin(BeginTransaction {
        client_id: None,
        request_hash: 0,
        now_ms: 0,
        lock_wait_ms: 0,
        protocol: Protocol::TwoPhase,
        participants: vec![Enlisted { name: "here".into(), history: HERE, operations, ..Enlisted::default() }],
    }))
}

#[test]
fn a_write_is_refused_if_and_only_if_it_grows_a_prefix_beyond_its_limit() {
    const KEYS: [&str; 7] = ["a", "a/1", "a/2", "a/x/1", "a/x/2", "a0", "b/1"];
    for seed in 1..=20 {
        let (mut rng, mut machine, mut refusals) = (Rng::new(seed), open_cluster(ClusterVersion::SUPPORTED), 0);
        let limits = [("outer", "prefix=a/ prefix=b/", 2_500), ("inner", "prefix=a/x/", 1_200)];
        for (name, prefixes, limit) in limits {
            set_quota(&mut machine, name, &format!("{prefixes} bytes={limit}"));
        }
        for _ in 0..100 {
            let mut op = || {
                let key = KEYS[usize::try_from(rng.below(7)).unwrap()];
                match rng.below(6) {
                    0 => TxnOp::DeleteRange(delete(key)),
                    1 => TxnOp::Put(Put { key: key.into(), ignore_value: true, ..Put::default() }),
                    _ => TxnOp::Put(put(key, 300 + rng.below(700))),
                }
            };
            let write = Txn { failure: vec![op()], ..txn([op(), TxnOp::Txn(txn([op(), op()]))]) };
            let mut unlimited = machine.clone();
            for (name, prefixes, _) in limits {
                set_quota(&mut unlimited, name, prefixes);
            }
            let expected = apply(&mut unlimited, write.clone().into());
            let exceeds = limits.iter().any(|(name, _, limit)| used(&unlimited, name, Resource::Bytes) > *limit);
            if exceeds {
                refusal(&mut machine, write.into());
                refusals += 1;
            } else {
                assert_eq!(apply(&mut machine, write.into()), expected, "seed {seed}");
            }
        }
        assert!(refusals > 0, "seed {seed} never reached a limit");
    }
}

#[test]
fn an_exceeded_quota_still_allows_shrinking_deleting_and_compacting() {
    let mut machine = cluster(ClusterVersion::SUPPORTED);
    apply(&mut machine, by("a", put("a/1", 2_000))).unwrap();
    set_quota(&mut machine, "q", "prefix=a/ bytes=1000");
    let refused = refusal(&mut machine, by("root", put("a/2", 300)));
    let message = "quota \"q\" limits bytes to 1000, and the usage is 2000: delete keys, or ask an administrator";
    assert!(refused.to_string().contains(message), "{refused}");
    apply(&mut machine, by("b", put("b/1", 5_000))).unwrap();
    apply(&mut machine, by("a", put("a/1", 1_500))).unwrap();
    apply(&mut machine, by("a", delete("a/"))).unwrap();
    let revision = machine.revision();
    apply(&mut machine, Command::Compact { revision }).unwrap();
    apply(&mut machine, by("a", put("a/2", 1_000))).unwrap();
    set_quota(&mut machine, "q", "prefix=a/ bytes=1000 report-only");
    apply(&mut machine, by("a", put("a/3", 1_000))).unwrap();
    let lift = Command::SetQuotas(vec![SettingChange::new("q", None)]);
    assert!(matches!(apply(&mut machine, by("a", lift)), Err(StateError::Auth(_))));
}

#[test]
fn guarded_and_pending_writes_obey_the_byte_quota() {
    let mut machine = cluster(ClusterVersion::SUPPORTED);
    set_quota(&mut machine, "q", "user=a prefix=a/ bytes=1000 pending-writes=1");
    apply(&mut machine, by("a", grant(1))).unwrap();
    let first = by("a", with_id(1, put("a/1", 1_000)));
    let outcome = apply(&mut machine, first.clone());
    assert!(outcome.is_ok() && apply(&mut machine, first) == outcome, "a retry gets its stored outcome");
    apply(&mut machine, by("a", grant(2))).unwrap();
    refusal(&mut machine, by("a", with_id(2, put("a/2", 300))));

    apply(&mut machine, keep(by("a", put("a/2", 300)))).unwrap();
    let index = machine.applied_index();
    assert_eq!(refusal(&mut machine, keep(by("a", put("a/3", 300)))).resource, Resource::PendingWrites);
    apply(&mut machine, keep(by("a", delete("a/")))).unwrap();
    assert!(matches!(decide(&mut machine, index), Err(StateError::Quota(_))));
    decide(&mut machine, index + 2).unwrap();
    assert_eq!(held(&machine, "a", Resource::PendingWrites), 0);
    apply(&mut machine, by("a", with_id(2, put("a/2", 300)))).expect("a refusal is not stored as the outcome");
}

#[test]
fn a_prepared_transaction_reserves_quota_bytes_so_that_its_commit_cannot_fail() {
    let mut machine = cluster(ClusterVersion::SUPPORTED);
    set_quota(&mut machine, "q", "prefix=a/ bytes=1000");
    for (number, key) in [(1, "a/1"), (1, "a/1"), (2, "a/2")] {
        prepare(&mut machine, "a", number, put(key, 400)).unwrap();
    }
    let Err(NoVote::Refused(why)) = prepare(&mut machine, "a", 3, put("a/3", 400)) else {
        panic!("expected a no vote")
    };
    assert_eq!(why.kind(), AbortKind::NoSpace);
    assert_eq!(refusal(&mut machine, by("a", put("a/3", 400))).used, 800);
    set_quota(&mut machine, "q", "prefix=a/ bytes=1");
    apply(&mut machine, Command::Transaction(TransactionCommand::Commit(message(1)))).unwrap();
    apply(&mut machine, Command::Transaction(TransactionCommand::Abort(message(2)))).unwrap();
    assert!(machine.view().get(b"a/1").is_some());
    assert_eq!(used(&machine, "q", Resource::Bytes), 400);
}

#[test]
fn one_caller_cannot_fill_the_tables_of_transactions_and_pending_writes() {
    let mut machine = cluster(ClusterVersion::SUPPORTED);
    prepare(&mut machine, "a", 1, put("a/hot", 300)).unwrap();
    prepare(&mut machine, "b", 2, put("b/hot", 300)).unwrap();
    let is_waiting = |vote| matches!(vote, Err(NoVote::Waiting { .. }));
    let waiting = (3..300).filter(|number| is_waiting(prepare(&mut machine, "a", *number, put("a/hot", 300)))).count();
    assert_eq!(waiting, 192);
    assert!(is_waiting(prepare(&mut machine, "b", 300, put("b/hot", 300))));

    let large = |user| [by(user, begin(4 << 20)), keep(by(user, put(&format!("{user}/k"), 4 << 20)))];
    for (of_a, of_b) in large("a").into_iter().zip(large("b")) {
        let refused = std::iter::repeat_with(|| apply(&mut machine, of_a.clone())).find_map(Result::err);
        assert!(matches!(refused, Some(StateError::Quota(QuotaRefusal { quota: None, .. }))), "{refused:?}");
        apply(&mut machine, of_b).unwrap();
    }
}

#[test]
fn a_finished_transaction_no_longer_counts_against_its_quota() {
    let mut machine = cluster(ClusterVersion::SUPPORTED);
    set_quota(&mut machine, "q", "user=a transactions=1");
    let Ok(Response::Transaction { answer: TransactionAnswer::Begun { number }, .. }) =
        apply(&mut machine, by("a", begin(1)))
    else {
        panic!("expected the transaction to begin")
    };
    assert_eq!(refusal(&mut machine, by("a", begin(1))).resource, Resource::Transactions);
    let why = quorate_commit::AbortReason::new(AbortKind::Administrative, "test");
    for step in [CoordinatorStep::Abort { why }, CoordinatorStep::Finish { revisions: vec![0] }] {
        apply(&mut machine, Command::Transaction(TransactionCommand::Step { number, step })).unwrap();
    }
    apply(&mut machine, by("a", begin(1))).unwrap();
}

#[test]
fn without_a_quota_one_user_can_take_at_most_three_quarters_of_the_sessions() {
    let mut machine = cluster(ClusterVersion::SUPPORTED);
    let share = i64::try_from(SESSIONS_MAX / 4 * 3).unwrap();
    for id in 1..=share + 2 {
        apply(&mut machine, by("a", grant(id))).unwrap();
        assert_eq!(apply(&mut machine, by("a", with_id(id, delete("a/")))).is_ok(), id <= share, "session {id}");
    }
    add_user(&mut machine, "twin", "a");
    apply(&mut machine, by("twin", with_id(share + 1, delete("a/")))).unwrap();
    manage(&mut machine, AuthCommand::DeleteUser { user: "a".into() });
    let left: Vec<i64> = machine.view().leases().iter().map(|(id, _)| id).collect();
    assert_eq!(left, [share + 1], "only the lease that carries the session of twin stays");
    assert_eq!([held(&machine, "twin", Resource::Sessions), held(&machine, "", Resource::Leases)], [1, 1]);
}

#[test]
fn deleting_a_user_keeps_its_leased_keys_and_prevents_duplicate_requests() {
    let mut machine = cluster(ClusterVersion::SUPPORTED);
    let write = by("a", with_id(1, Put { lease: 1, ..put("a/lock", 300) }));
    for command in [by("a", grant(1)), by("a", grant(2)), write.clone()] {
        apply(&mut machine, command).unwrap();
    }
    let revision = machine.revision();
    manage(&mut machine, AuthCommand::DeleteUser { user: "a".into() });
    assert_eq!((machine.revision(), machine.view().get(b"a/lock").unwrap().lease()), (revision, 1));
    assert_eq!(machine.view().leases_of(b"").collect::<Vec<_>>(), [1]);
    add_user(&mut machine, "a", "a");
    assert_eq!(apply(&mut machine, write.clone()), Err(StateError::SessionNotFound));
    for command in [by("a", Command::LeaseRevoke { id: 1 }), by("a", grant(1)), write] {
        apply(&mut machine, command).unwrap();
    }
}

#[test]
fn rotated_logins_of_one_consistentuser_resource_share_their_quota_and_leases() {
    let (mut machine, old, new) = (cluster(ClusterVersion::SUPPORTED), "k8s_shop_00000001", "k8s_shop_00000002");
    [old, new, "k8s_shop-2_00000001"].into_iter().for_each(|login| add_user(&mut machine, login, "shop"));
    set_quota(&mut machine, "k8s_shop", "user=k8s_shop leases=1");
    apply(&mut machine, by(old, grant(1))).unwrap();
    manage(&mut machine, AuthCommand::DeleteUser { user: old.into() });
    assert_eq!(refusal(&mut machine, by(new, grant(2))).resource, Resource::Leases);
    manage(&mut machine, AuthCommand::DeleteUser { user: new.into() });
    assert!(machine.view().leases().is_empty() && machine.view().holders().is_empty());
}

#[test]
fn leases_granted_at_cluster_version_0_3_count_toward_no_users_quota() {
    let mut machine = cluster(ClusterVersion::new(0, 3));
    let entries = machine.catalog().len();
    apply(&mut machine, by("a", grant(1))).unwrap();
    assert_eq!(machine.catalog().len(), entries);
    assert_eq!(apply(&mut machine, by("root", Command::SetQuotas(Vec::new()))), Err(StateError::NotAllMembersCan));
    apply(&mut machine, Command::ClusterVersion(ClusterVersion::new(0, 4))).unwrap();
    set_quota(&mut machine, "q", "user=a leases=1");
    apply(&mut machine, by("a", grant(2))).unwrap();
    manage(&mut machine, AuthCommand::DeleteUser { user: "a".into() });
    assert_eq!(machine.view().leases_of(b"").collect::<Vec<_>>(), [1]);
}

#[test]
fn quotas_survive_a_checkpoint_and_a_restore() {
    let mut machine = cluster(ClusterVersion::SUPPORTED);
    set_quota(&mut machine, "z", "user=a prefix=a/ bytes=1000 leases=1");
    set_quota(&mut machine, "y", "user=a leases=1");
    apply(&mut machine, by("a", grant(1))).unwrap();
    apply(&mut machine, by("a", put("a/1", 1_000))).unwrap();
    let mut loaded = Machine::restore(machine.view().snapshot_chunks(b"")).unwrap().machine;
    assert_eq!(refusal(&mut loaded, by("a", grant(2))), refusal(&mut machine, by("a", grant(2))));
    let plan = RestorePlan { source: machine.view().image_source(), ..RestorePlan::default() };
    let mut restored = Machine::restored(machine.view().image(1), &plan, 1).unwrap();
    assert_eq!(refusal(&mut restored, by("a", put("a/2", 300))).limit, 1_000);
    assert_eq!((restored.catalog().quotas().len(), restored.catalog().settings("").count()), (2, 0));
}

/// Runs a member's quota checks on a write, with `store` as the storage quota. Returns the delay in microseconds, or
/// the reason for the rejection.
fn admit(
    meter: &mut QuotaMeter,
    machine: &Machine,
    now_us: u64,
    store: u64,
    write: &Command,
) -> Result<u64, QuotaRefusal> {
    let assessment = meter.assess(now_us, &machine.overview(), write, false, store)?;
    let Some(verdict) = assessment.check.map(|check| check.run(&machine.view(), write)) else {
        return Ok(assessment.delay_us);
    };
    let refusal = verdict.refusal;
    meter.record_verdict(now_us, verdict);
    refusal.map_or(Ok(assessment.delay_us), Err)
}

#[test]
fn a_rate_limit_delays_and_then_rejects_excess_writes_except_deletes() {
    let (mut machine, mut meter) = (cluster(ClusterVersion::SUPPORTED), QuotaMeter::default());
    set_quota(&mut machine, "q", "user=a prefix=a/ writes-per-second=10");
    let mut send = |now_us, write: Command| admit(&mut meter, &machine, now_us, UNLIMITED_STORE, &write).ok();
    let delays: Vec<_> = (0..14).map(|_| send(0, by("a", put("a/1", 300)))).collect();
    assert_eq!(delays, [&[Some(0); 10][..], &[Some(100_000), Some(200_000), None, None]].concat());
    for unaffected in [by("a", delete("a/")), by("a", grant(1)), by("root", put("a/1", 300)), by("b", put("b/1", 300))]
    {
        assert_eq!(send(0, unaffected), Some(0));
    }
    assert_eq!((0..100).map(|_| send(0, by("a", delete("a/"))).unwrap()).max(), Some(QUEUE_US));
    let admitted = (0..1_000).filter_map(|tick| send(10_000_000 + tick * 10_000, by("a", put("a/1", 300)))).count();
    assert!((110..=113).contains(&admitted), "{admitted} of 1000 puts in 10 seconds");
}

#[test]
fn a_quota_without_users_limits_the_rate_of_every_put_under_its_prefix() {
    let (mut machine, mut meter) = (open_cluster(ClusterVersion::SUPPORTED), QuotaMeter::default());
    set_quota(&mut machine, "puts", "prefix=a/ writes-per-second=2");
    set_quota(&mut machine, "volume", "prefix=b/ write-bytes-per-second=100");
    set_quota(&mut machine, "trial", "prefix=c/ writes-per-second=1 report-only");
    let mut send = |write: Command| admit(&mut meter, &machine, 0, UNLIMITED_STORE, &write).map_err(|why| why.resource);
    let nested = txn(["a/1", "a/2", "x"].map(|key| TxnOp::Put(put(key, 300))));
    assert_eq!(send(txn([TxnOp::Txn(nested)]).into()), Ok(0));
    assert_eq!(send(put("a/1", 300).into()), Err(Resource::WritesPerSecond));
    assert_eq!(send(put("b/1", 5_000).into()), Ok(0), "a write that is larger than the burst must be possible");
    assert_eq!(send(put("b/1", 300).into()), Err(Resource::WriteBytesPerSecond));
    assert!((0..5).all(|_| send(put("c/1", 300).into()) == Ok(0)));
    let key = (QuotaName::new("trial").ok(), Resource::WritesPerSecond, BreachAction::Reported);
    assert_eq!(meter.breaches(&machine.overview())[&key], 4);
}

/// Repeats a write until the member refuses it, and returns the refusal.
fn churn(machine: &mut Machine, store: u64, write: &Command) -> Option<QuotaRefusal> {
    let mut meter = QuotaMeter::default();
    while machine.size_bytes() <= store.min(1_000_000) {
        match admit(&mut meter, machine, 0, store, write) {
            Ok(_) => drop(apply(machine, write.clone()).unwrap()),
            Err(refusal) => return Some(refusal),
        }
    }
    None
}

#[test]
fn a_history_quota_rejects_writes_until_compaction() {
    let mut machine = open_cluster(ClusterVersion::SUPPORTED);
    set_quota(&mut machine, "q", "prefix=a/ history-bytes=5000");
    let write = put("a/1", 1_000).into();
    let refused = churn(&mut machine, UNLIMITED_STORE, &write).unwrap();
    assert_eq!((refused.resource, refused.used), (Resource::HistoryBytes, 6_000));
    let may_send =
        |machine: &Machine, write| admit(&mut QuotaMeter::default(), machine, 0, UNLIMITED_STORE, write).is_ok();
    let deletion = delete("a/").into();
    assert!(may_send(&machine, &deletion));
    let revision = machine.revision();
    apply(&mut machine, Command::Compact { revision }).unwrap();
    assert!(may_send(&machine, &write));
}

#[test]
fn one_tenant_cannot_fill_the_store_with_history_or_leases() {
    const STORE: u64 = 200_000;
    let mut machine = cluster(ClusterVersion::SUPPORTED);
    assert_eq!(churn(&mut machine, STORE, &by("a", put("a/1", 2_000))).unwrap().quota, None);
    assert!((STORE / 100 * 88..STORE / 100 * 92).contains(&machine.size_bytes()), "{}", machine.size_bytes());
    for write in [by("b", put("b/1", 2_000)), by("b", grant(1)), by("a", delete("a/")), by("root", put("a/1", 2_000))] {
        assert_eq!(admit(&mut QuotaMeter::default(), &machine, 0, STORE, &write), Ok(0));
    }
    manage(&mut machine, AuthCommand::DeleteUser { user: "b".into() });
    assert_eq!(churn(&mut machine, STORE, &by("a", put("a/1", 2_000))), None, "the only user may fill the store");

    let (mut machine, mut meter) = (cluster(ClusterVersion::SUPPORTED), QuotaMeter::default());
    for write in (1..1_000).map(|id| by("a", grant(id))) {
        if admit(&mut meter, &machine, 0, STORE, &write).is_ok() {
            apply(&mut machine, write).unwrap();
        }
    }
    assert!(machine.size_bytes() < STORE / 100 * 92, "leases take {} bytes", machine.size_bytes());

    let mut machine = open_cluster(ClusterVersion::SUPPORTED);
    set_quota(&mut machine, "q", "prefix=a/ bytes=2000");
    assert!(churn(&mut machine, STORE, &put("a/1", 2_000).into()).is_some());
}

#[test]
fn history_under_a_shared_prefix_does_not_block_a_users_other_keys() {
    const STORE: u64 = 200_000;
    for shared in ["shared/", "b/inbox/"] {
        let mut machine = cluster(ClusterVersion::SUPPORTED);
        for role in ["a", "b"] {
            let permission = KeyPermission { access: KeyAccess::ReadWrite, range: KeyRange::prefix(shared) };
            manage(&mut machine, AuthCommand::GrantPermission { role: role.into(), permission });
        }
        for key in [shared, "a/1"] {
            assert!(churn(&mut machine, STORE, &by("a", put(key, 1_000))).is_some(), "{key}");
            let may_send = |write| admit(&mut QuotaMeter::default(), &machine, 0, STORE, &write).is_ok();
            let writes = [by("b", put("b/1", 1_000)), by("b", grant(1)), by("b", put(shared, 1_000))];
            assert_eq!(writes.map(may_send), [true, true, false], "{shared} {key}");
        }
    }
}

#[test]
fn after_a_quota_rejection_similar_writes_are_rejected_before_being_proposed() {
    let (mut machine, mut meter) = (cluster(ClusterVersion::SUPPORTED), QuotaMeter::default());
    set_quota(&mut machine, "q", "prefix=a/ bytes=1000");
    let (executed, excess) = (by("a", with_id(1, put("a/1", 1_000))), by("a", put("a/2", 300)));
    for command in [by("a", grant(1)), executed.clone(), by("a", delete("a/")), by("a", put("a/3", 1_000))] {
        apply(&mut machine, command).unwrap();
    }
    let refused = refusal(&mut machine, excess.clone());
    meter.record_refusal(0, None, refused);
    assert_eq!(admit(&mut meter, &machine, 1, UNLIMITED_STORE, &excess), Err(refused));
    assert_eq!(admit(&mut meter, &machine, 1, UNLIMITED_STORE, &executed), Ok(0), "a retry must get its outcome");
}
