//! Tests how cross-cluster transactions interact with restores, lock fences, retries and the cluster version.

use bytes::Bytes;
use quorate_commit::{
    AbortKind, AbortReason, Addressed, Ballot, ClusterHistory, CoordinatorStep, Enlisted, Fate, Protocol,
    TransactionId, TransactionRecord,
};

use crate::model::cluster_version::ClusterVersion;
use crate::model::command::Command;
use crate::model::command::pending_write::{PendingWrite, WriteDecision};
use crate::model::error::StateError;
use crate::model::guard::{Fence, Guard, RequestId};
use crate::model::history::FIRST_INCARNATION;
use crate::model::kv::{Compare, CompareResult, CompareTarget, DeleteRange, KeyRange, Put, Range, Txn, TxnOp};
use crate::model::log_tail::unconfirmed_decisions;
use crate::model::response::Response;
use crate::model::transaction::{BeginTransaction, TransactionAnswer, TransactionCommand};
use crate::storage::catalog::Table;
use crate::storage::catalog::history::INCARNATION;
use crate::storage::catalog::transaction::export::describe_transactions;
use crate::storage::state::State;
use crate::storage::store::TreeStore;
use crate::view::View;

const OLD: ClusterHistory = ClusterHistory { cluster: 1, incarnation: FIRST_INCARNATION };
const CLIENT_ID: u128 = 7 << 80;

struct TestCoordinator(State<TreeStore>);

fn put(key: &'static str) -> Put {
    Put { key: key.into(), value: vec![b'v'; 300].into(), ..Put::default() }
}

fn get(key: &'static str) -> Range {
    Range { range: KeyRange::one(key), ..Range::default() }
}

fn compare(key: &'static str) -> Compare {
    Compare { range: KeyRange::one(key), result: CompareResult::Equal, target: CompareTarget::Version(0) }
}

fn begin(client_id: Option<u128>) -> BeginTransaction {
    let one = Enlisted { name: "a".into(), history: OLD, operations: "share".into(), ..Enlisted::default() };
    BeginTransaction {
        client_id,
        request_hash: 1,
        now_ms: 9,
        lock_wait_ms: 0,
        protocol: Protocol::TwoPhase,
        participants: vec![one],
    }
}

fn decide() -> CoordinatorStep {
    CoordinatorStep::Decide { results: vec![Bytes::new()] }
}

fn abort() -> CoordinatorStep {
    CoordinatorStep::Abort { why: AbortReason::default() }
}

impl TestCoordinator {
    fn new(minor: u16) -> TestCoordinator {
        TestCoordinator(State { cluster_version: ClusterVersion::new(0, minor), ..State::new() })
    }

    fn restored(exported: &Bytes, incarnation: u64) -> TestCoordinator {
        let mut new = TestCoordinator::new(2);
        new.0.set_entry(Table::History, INCARNATION, Some(incarnation.to_le_bytes().to_vec().into()));
        new.0.import_transactions(exported);
        new
    }

    fn own(&self) -> ClusterHistory {
        self.0.catalog.own_history(OLD.cluster)
    }

    fn export(&self) -> Bytes {
        self.0.catalog.export_transactions(self.own())
    }

    fn run(&mut self, command: impl Into<Command>) -> Result<Response, StateError> {
        self.0.applied_index += 1;
        crate::rules::execute::execute(&mut self.0, &command.into()).0
    }

    fn transact(&mut self, command: TransactionCommand) -> Result<TransactionAnswer, StateError> {
        let Response::Transaction { answer, .. } = self.run(Command::Transaction(command))? else {
            panic!("wrong response")
        };
        Ok(answer)
    }

    /// Starts a transaction and advances its record to `PREPARING`.
    fn start(&mut self, command: TransactionCommand) -> TransactionId {
        let Ok(TransactionAnswer::Begun { number }) = self.transact(command) else { panic!("not begun") };
        let id = self.0.catalog.transaction_id(OLD.cluster, number);
        self.step(id, CoordinatorStep::Prepare);
        id
    }

    fn step(&mut self, id: TransactionId, step: CoordinatorStep) -> TransactionRecord {
        self.transact(TransactionCommand::step(self.own().incarnation, id.number, step)).unwrap();
        self.0.catalog.transaction_by_id(OLD.cluster, id).unwrap()
    }

    fn votes_yes(&mut self, id: TransactionId, success: Vec<TxnOp>) -> bool {
        let (message, share) = (Addressed { id, to: self.own(), own: self.own() }, Txn { success, ..Txn::default() });
        let prepare =
            TransactionCommand::Prepare { message, now_ms: 0, began_ms: 0, waits: false, share, acceptors: vec![OLD] };
        matches!(self.transact(prepare), Ok(TransactionAnswer::Voted(Ok(_))))
    }

    fn fate(&self, id: TransactionId) -> Fate {
        View::of(self.0.clone()).fate(OLD.cluster, id, OLD)
    }

    fn keep(&mut self, write: &Command) -> u64 {
        let write = Box::new(write.clone());
        let pending = PendingWrite { origin: 1, token: 1, incarnation: 1, demand: Bytes::new(), timeout_us: 1, write };
        self.run(Command::KeepWrite(pending)).unwrap();
        self.0.applied_index
    }

    fn decide_write(&mut self, index: u64, is_executed: bool) -> Result<Response, StateError> {
        let decided = self.run(Command::DecideWrite(WriteDecision { index, is_executed, report: Bytes::new() }));
        let Ok(Response::Decided(decided)) = decided else { panic!("not pending") };
        decided.outcome
    }
}

/// Returns a backup with a committed, an aborted and an undecided transaction. The committed and the undecided
/// transaction are still prepared on the participant.
fn backup() -> (Bytes, [TransactionId; 3]) {
    let mut old = TestCoordinator::new(2);
    assert!(old.export().is_empty());
    let ids = [Some(CLIENT_ID), None, None].map(|client_id| old.start(TransactionCommand::Begin(begin(client_id))));
    for (id, key) in ids.into_iter().zip(["x", "y", "z"]) {
        assert!(old.votes_yes(id, vec![TxnOp::Put(put(key))]));
    }
    old.step(ids[0], decide());
    old.step(ids[1], abort());
    old.transact(TransactionCommand::Abort(Addressed { id: ids[1], to: OLD, own: OLD })).unwrap();
    (old.export(), ids)
}

#[test]
fn transaction_decisions_locks_and_ids_survive_two_restores() {
    let (exported, ids @ [committed, _, undecided]) = backup();
    let lines = describe_transactions(&exported).unwrap();
    assert_eq!(lines[2], "1.1.5 PREPARING as coordinator of a; PREPARED and in doubt, keys locked: z");
    let mut second = TestCoordinator::restored(&exported, 50);
    let later = second.start(TransactionCommand::Begin(begin(None)));
    assert_eq!((later.to_string().as_str(), second.fate(later)), ("1.50.6", Fate::Undecided));
    let mut third = TestCoordinator::restored(&second.export(), 90);
    assert_eq!(ids.map(|id| third.fate(id)), [Fate::Commit, Fate::Abort, Fate::Unknowable]);
    assert_eq!(third.step(later, CoordinatorStep::Impose { commits: true, why: String::new() }).decision(), Some(true));
    assert_eq!(third.fate(TransactionId { coordinator: OLD, ..later }), Fate::Unknowable, "same number, other history");
    assert_eq!(third.start(TransactionCommand::Begin(begin(Some(CLIENT_ID)))), committed);
    for step in [abort(), decide()] {
        assert_eq!(third.step(undecided, step).decision(), None);
    }
    assert_eq!(third.run(put("x")), Err(StateError::KeyLocked(committed)));
    let message = Addressed { id: committed, to: OLD, own: third.own() };
    assert_eq!(third.transact(TransactionCommand::TakeOver(message)), Ok(TransactionAnswer::TakenOver(None)));
    assert_eq!(third.transact(TransactionCommand::Commit(message)), Ok(TransactionAnswer::Ended(Ok(2))));
    third.0.import_transactions(&Bytes::new());
    assert_eq!(third.0.catalog.len(), 1, "only the incarnation is left");
}

#[test]
fn commands_proposed_before_a_restore_are_refused() {
    let (exported, [id, ..]) = backup();
    let mut new = TestCoordinator::restored(&exported, 50);
    for stale in [
        TransactionCommand::step(OLD.incarnation, id.number, CoordinatorStep::Commit),
        TransactionCommand::step(49, id.number, CoordinatorStep::Commit),
        TransactionCommand::Accept {
            message: Addressed { id, to: OLD, own: OLD },
            ballot: Ballot::default(),
            commits: true,
        },
    ] {
        assert_eq!(new.transact(stale), Err(StateError::RestoredMeanwhile));
    }
}

#[test]
fn a_cluster_awaiting_a_restore_does_not_presume_that_unknown_transactions_aborted() {
    let (_, [id, ..]) = backup();
    let empty = View::of(State { applied_index: 1_000, ..TestCoordinator::new(2).0 });
    assert_eq!(empty.fate(OLD.cluster, id, ClusterHistory { cluster: 2, ..OLD }), Fate::Unknowable);
}

#[test]
fn restoring_a_cluster_from_its_own_backup_keeps_later_transaction_outcomes() {
    let mut cluster = TestCoordinator::new(2);
    let ids = [(); 2].map(|()| cluster.start(TransactionCommand::Begin(begin(None))));
    assert!(cluster.votes_yes(ids[0], vec![TxnOp::Put(put("x"))]));
    let exported = cluster.export();
    cluster.transact(TransactionCommand::Commit(Addressed { id: ids[0], to: OLD, own: OLD })).unwrap();
    cluster.step(ids[1], abort());
    cluster.0.set_entry(Table::History, INCARNATION, Some(50_u64.to_le_bytes().to_vec().into()));
    cluster.0.import_transactions(&exported);
    assert_eq!(ids.map(|id| cluster.0.catalog.evidence(OLD.cluster, id).decision), [Some(true), Some(false)]);
}

#[test]
fn a_commit_decision_in_a_recovered_log_counts_only_if_a_later_entry_confirms_it() {
    let steps = [(7, decide()), (8, decide()), (9, abort()), (8, abort()), (7, CoordinatorStep::Commit)];
    let commands = steps.map(|(number, step)| Command::Transaction(TransactionCommand::Step { number, step }));
    assert_eq!(unconfirmed_decisions((1..).zip(commands)), [2, 4].into());
}

#[test]
fn a_damaged_transaction_export_is_rejected_or_restores_a_usable_state() {
    let (exported, _) = backup();
    assert!((1..exported.len()).all(|len| describe_transactions(&exported.slice(..len)).is_err()));
    for (at, flip) in (0..exported.len()).flat_map(|at| [1, 2, 4, 0x80, 0xff].map(|flip| (at, flip))) {
        let mut damaged = exported.to_vec();
        damaged[at] ^= flip;
        let damaged = Bytes::from(damaged);
        let Ok(lines) = describe_transactions(&damaged) else { continue };
        let mut new = TestCoordinator::restored(&damaged, 50);
        assert_eq!(describe_transactions(&new.export()), Ok(lines));
        for (id, prepared) in new.0.catalog.clone().in_doubt(TransactionId::default()) {
            new.transact(TransactionCommand::Commit(Addressed { id, to: prepared.history, own: new.own() })).unwrap();
        }
        assert!(!new.0.catalog.has_entries(Table::TransactionLocks));
    }
}

#[test]
fn abort_causes_are_stored_from_version_0_4_and_left_out_of_backups() {
    for (minor, is_stored) in [(3, false), (4, true)] {
        let mut cluster = TestCoordinator::new(minor);
        let fence = Fence { lock_key: "lock/1".into(), token: cluster.run(put("lock/1")).unwrap().revision() };
        let fenced =
            TransactionCommand::BeginFenced { begin: begin(None), fences: vec![fence], incarnation: OLD.incarnation };
        let (refused, late, imposed) =
            (cluster.start(fenced.clone()), cluster.start(fenced.clone()), cluster.start(fenced));
        cluster.run(DeleteRange { range: KeyRange::one("lock/1"), prev_kv: false }).unwrap();
        let why = AbortReason::new(AbortKind::Conflict, "locked").with_participant("a").with_key(&"k".into());
        let abort = CoordinatorStep::Abort { why: why.clone() };
        let command = TransactionCommand::step(OLD.incarnation, refused.number, abort);
        cluster.transact(command).unwrap();
        let finished = cluster.step(refused, CoordinatorStep::Finish { revisions: vec![0] });
        assert_eq!((finished.why, finished.cause), (why.message, why.cause.filter(|_| is_stored)));
        let impose = CoordinatorStep::Impose { commits: false, why: String::new() };
        for (id, step, kind) in [(late, decide(), AbortKind::LockLost), (imposed, impose, AbortKind::Administrative)] {
            assert_eq!(cluster.step(id, step).cause.map(|cause| cause.kind), is_stored.then_some(kind));
        }
        let restored = TestCoordinator::restored(&cluster.export(), OLD.incarnation + 1);
        assert_eq!(restored.0.catalog.transaction(refused.number).unwrap().0.cause, None);
    }
}

#[test]
fn a_lock_fence_is_checked_when_the_transaction_starts_and_when_it_is_decided() {
    let mut cluster = TestCoordinator::new(2);
    let fence = Fence { lock_key: "lock/1".into(), token: cluster.run(put("lock/1")).unwrap().revision() };
    let fenced =
        TransactionCommand::BeginFenced { begin: begin(None), fences: vec![fence], incarnation: OLD.incarnation };
    let (early, late) = (cluster.start(fenced.clone()), cluster.start(fenced.clone()));
    assert_eq!(cluster.step(early, decide()).decision(), Some(true));
    cluster.run(DeleteRange { range: KeyRange::one("lock/1"), prev_kv: false }).unwrap();
    assert_eq!(cluster.step(early, decide()).decision(), Some(true));
    assert_eq!(cluster.step(late, decide()).why, StateError::LockLost.to_string());
    assert_eq!(cluster.transact(fenced), Err(StateError::LockLost));
}

#[test]
fn a_transaction_committed_without_one_of_its_participants_is_never_presumed_aborted() {
    let mut cluster = TestCoordinator::new(2);
    let id = cluster.start(TransactionCommand::Begin(begin(None)));
    for step in [decide(), CoordinatorStep::Commit, CoordinatorStep::Abandon { names: vec!["a".into()] }] {
        cluster.step(id, step);
    }
    let finish = CoordinatorStep::Finish { revisions: vec![0] };
    assert_eq!(cluster.step(id, finish.clone()).participants[0].operations, "share");
    // One large transaction record evicts all the other records.
    let large = cluster.start(TransactionCommand::Begin(begin(None)));
    for step in [CoordinatorStep::Decide { results: vec![vec![0; 9 << 20].into()] }, CoordinatorStep::Commit, finish] {
        cluster.step(large, step);
    }
    assert_eq!(cluster.fate(id), Fate::Unknowable);
}

#[test]
fn transaction_rules_change_only_with_the_cluster_version() {
    for (minor, is_new) in [(1, false), (2, true)] {
        let mut cluster = TestCoordinator::new(minor);
        let id = cluster.start(TransactionCommand::Begin(begin(None)));
        let share = vec![TxnOp::Put(put("written")), TxnOp::Range(get("read"))];
        assert!(cluster.votes_yes(id, share.clone()) && cluster.votes_yes(id, share));
        assert_eq!(cluster.votes_yes(id, vec![TxnOp::Put(put("other"))]), !is_new);
        let depends_on =
            |key| Txn { compares: vec![compare(key)], success: vec![TxnOp::Put(put("free"))], failure: Vec::new() };
        assert!(cluster.run(depends_on("read")).is_ok());
        assert_eq!(cluster.run(depends_on("written")).err(), is_new.then_some(StateError::KeyLocked(id)));
        assert_eq!(cluster.step(id, abort()).participants[0].operations.is_empty(), is_new);
    }
}

#[test]
fn retry_rules_change_only_with_the_cluster_version() {
    for (minor, is_new) in [(1, false), (2, true)] {
        let mut cluster = TestCoordinator::new(minor);
        cluster.run(Command::LeaseGrant { id: 5, ttl: 60 }).unwrap();
        cluster.run(put("large")).unwrap();
        let txn =
            Txn { compares: vec![compare("large")], success: Vec::new(), failure: vec![TxnOp::Range(get("large"))] };
        let guard = Guard { fences: Vec::new(), request: Some(RequestId { session: 5, number: 1 }) };
        let write = Command::Guarded { guard, write: Box::new(txn.into()) };
        let [first, second, third] = [(); 3].map(|()| cluster.keep(&write));
        let gated = |new| if is_new { new } else { Err(StateError::RolledBack) };
        assert_eq!(cluster.decide_write(first, false), gated(Err(StateError::AttemptPending)));
        cluster.decide_write(second, true).unwrap();
        let repeated = Ok(Response::NotKept { revision: 2, succeeded: is_new.then_some(false) });
        assert_eq!(cluster.run(write), repeated);
        assert_eq!(cluster.decide_write(third, false), gated(repeated));
    }
}
