//! The work of applying one write is bounded, and bounding it changes no result.

use std::cell::Cell;

use bytes::Bytes;
use quorate_state::request::apply_time::WEIGHT_IN_PROGRESS_MAX;
use quorate_state::store::{ChangePosition, KeyUsage, RemovedVersions, Store, TreeStore};
use quorate_state::{
    ClusterVersion, Command, Compare, CompareResult, CompareTarget, DeleteRange, Fence, Guard, KeyRange, KeyValue,
    Machine, Put, Range, RequestId, Response, SortOrder, SortTarget, Txn, TxnOp,
};

use crate::common::commands;
use crate::common::model::Model;
use crate::common::rng::Rng;

const KEYS: usize = 5_000;

thread_local! {
    static SCANNED: Cell<usize> = const { Cell::new(0) };
}

/// Counts the keys that scans return in [`SCANNED`].
#[derive(Clone, Default)]
struct CountingStore(TreeStore);

impl Store for CountingStore {
    fn scan<'a>(&'a self, range: &KeyRange, revision: i64) -> impl Iterator<Item = &'a KeyValue> {
        self.0.scan(range, revision).inspect(|_| SCANNED.set(SCANNED.get() + 1))
    }
    fn latest(&self, key: &[u8]) -> Option<&KeyValue> {
        self.0.latest(key)
    }
    fn at(&self, key: &[u8], revision: i64) -> Option<&KeyValue> {
        self.0.at(key, revision)
    }
    fn usage(&self, range: &KeyRange) -> KeyUsage {
        self.0.usage(range)
    }
    fn versions<'a>(&'a self, after: Option<(&'a [u8], i64)>) -> impl Iterator<Item = &'a KeyValue> {
        self.0.versions(after)
    }
    fn changes(&self, from: i64) -> impl Iterator<Item = &KeyValue> {
        self.0.changes(from)
    }
    fn first_change(&self) -> Option<ChangePosition> {
        self.0.first_change()
    }
    fn change_count(&self) -> usize {
        self.0.change_count()
    }
    fn pruned_changes(&self) -> usize {
        self.0.pruned_changes()
    }
    fn append(&mut self, version: KeyValue) {
        self.0.append(version);
    }
    fn forget_change(&mut self, revision: i64) -> Option<RemovedVersions> {
        self.0.forget_change(revision)
    }
    fn can_forget(&self, revision: i64) -> bool {
        self.0.can_forget(revision)
    }
    fn load(versions: impl Iterator<Item = KeyValue>, first: Option<ChangePosition>, pruned: usize) -> Self {
        CountingStore(TreeStore::load(versions, first, pruned))
    }
}

fn apply<S: Store>(machine: &mut Machine<S>, command: &Command) -> Response {
    machine.apply(machine.applied_index() + 1, 1, Some(command)).outcome.unwrap()
}

fn key(number: usize) -> Bytes {
    format!("k/{number:05}").into()
}

fn put(number: usize) -> TxnOp {
    TxnOp::Put(Put { key: key(number), lease: 1, ..Put::default() })
}

fn txn(success: impl IntoIterator<Item = TxnOp>) -> Txn {
    Txn { success: success.into_iter().collect(), ..Txn::default() }
}

fn newest() -> Range {
    let (sort_order, sort_target) = (SortOrder::Descend, SortTarget::ModRevision);
    Range { range: KeyRange::prefix("k/"), sort_order, sort_target, limit: 1, ..Range::default() }
}

fn exists_from(first: usize) -> Compare {
    Compare { range: KeyRange::new(key(first), "l"), result: CompareResult::Greater, target: CompareTarget::Version(0) }
}

/// A machine at revision 2 whose keys belong to lease 1.
fn filled<S: Store>(version: ClusterVersion) -> Machine<S> {
    let mut machine = Machine::with_store();
    for command in
        [Command::ClusterVersion(version), Command::LeaseGrant { id: 1, ttl: 60 }, txn((0..KEYS).map(put)).into()]
    {
        apply(&mut machine, &command);
    }
    machine
}

fn with_request_id(txn: Txn) -> Command {
    let guard = Guard { fences: Vec::new(), request: Some(RequestId { session: 1, number: 1 }) };
    Command::Guarded { guard, write: Box::new(txn.into()) }
}

#[test]
fn many_reads_and_compares_of_one_range_cost_at_most_one_scan() {
    let nested = |txn: Txn| vec![TxnOp::Txn(txn); 10];
    let reads = txn(nested(txn(vec![TxnOp::Range(newest()); 10])).into_iter().chain([put(0)]));
    let compares = txn(nested(Txn { compares: (0..10).map(exists_from).collect(), ..Txn::default() }));
    for (command, scanned) in [(reads.clone().into(), 0), (with_request_id(reads), 0), (compares.into(), KEYS)] {
        let mut machine = filled::<CountingStore>(ClusterVersion::new(0, 5));
        SCANNED.set(0);
        apply(&mut machine, &command);
        assert_eq!(SCANNED.get(), scanned);
    }
}

#[test]
fn a_deferred_read_sees_exactly_the_earlier_operations_even_after_a_compaction() {
    let delete = TxnOp::DeleteRange(DeleteRange { range: KeyRange::new(key(0), key(10)), prev_kv: false });
    let (read, old) = (TxnOp::Range(newest()), TxnOp::Range(Range { revision: 2, ..newest() }));
    let ops = [read.clone(), put(30), read.clone(), TxnOp::Txn(txn([put(20), read.clone()])), delete, read, old];
    let mut machine: Machine = filled(ClusterVersion::new(0, 5));
    let mut response = apply(&mut machine, &txn(ops).into());
    assert!(!response.is_complete());
    apply(&mut machine, &Command::LeaseRevoke { id: 1 });
    while machine.compact_revision() < 4 || machine.compaction_pending() {
        machine.apply(machine.applied_index() + 1, 1, Some(&Command::Compact { revision: 4 }));
    }
    response.complete();
    fn reads(response: &Response) -> Vec<(i64, Bytes, i64)> {
        match response {
            Response::Txn(txn) => txn.responses.iter().flat_map(reads).collect(),
            Response::Range(range) => vec![(range.revision, range.kvs[0].copy_key(), range.count)],
            _ => Vec::new(),
        }
    }
    let expected = [(2, 0, 5_000), (3, 30, 5_000), (3, 20, 5_000), (3, 20, 4_990), (3, 0, 5_000)];
    assert_eq!(reads(&response), expected.map(|(revision, number, count)| (revision, key(number), count)));
}

#[test]
fn a_session_stores_the_result_of_a_long_read_only_before_cluster_version_0_5() {
    let command = with_request_id(txn([put(0), TxnOp::Range(newest())]));
    let mut old: Machine = filled(ClusterVersion::new(0, 4));
    let first = apply(&mut old, &command);
    assert!(first.is_complete());
    assert_eq!(apply(&mut old, &command), first);
    let mut new: Machine = filled(ClusterVersion::new(0, 5));
    let mut deferred = apply(&mut new, &command);
    deferred.complete();
    assert_eq!(deferred, first);
    assert_eq!(apply(&mut new, &command), Response::NotKept { revision: 3, succeeded: Some(true) });
}

#[test]
fn many_range_compares_have_the_same_results_as_in_the_model() {
    for seed in 0..200 {
        let (mut rng, mut machine, mut model) = (Rng::new(seed), Machine::new(), Model::new());
        for index in 1..60 {
            let current = model.revision;
            let mut nested = || {
                let mut compare = || Txn { compares: vec![commands::compare(&mut rng, current)], ..Txn::default() };
                let mut branch = || vec![TxnOp::Txn(compare()), TxnOp::Txn(compare())];
                TxnOp::Txn(Txn { success: branch(), failure: branch(), ..compare() })
            };
            let command = match index % 4 {
                0 => txn([nested(), nested(), nested()]).into(),
                _ => commands::command(&mut rng, current),
            };
            assert_eq!(
                machine.apply(index, 1, Some(&command)).outcome,
                model.apply(&command).0,
                "seed {seed}: {command:?}"
            );
        }
    }
}

#[test]
fn only_writes_that_visit_many_keys_are_paced_and_charged() {
    let view = filled::<TreeStore>(ClusterVersion::new(0, 5)).view();
    let delete = |range| Command::DeleteRange(DeleteRange { range, prev_kv: true });
    let fences = vec![Fence { lock_key: key(0), token: 2 }];
    let fenced = Command::Guarded { guard: Guard { fences, request: None }, write: Box::new(txn([put(0)]).into()) };
    for command in [
        delete(KeyRange::prefix("k/")),
        Command::LeaseRevoke { id: 1 },
        fenced,
        txn([TxnOp::Txn(Txn { compares: vec![exists_from(0)], ..Txn::default() })]).into(),
        txn([put(0), TxnOp::Range(newest())]).into(),
    ] {
        let weight = view.write_weight(&command);
        assert!(weight.is_paced() && weight.in_progress().is_some() && command.searches_store(), "{command:?}");
    }
    assert_eq!(view.write_weight(&delete(KeyRange::all())).in_progress(), Some(WEIGHT_IN_PROGRESS_MAX));
    let bulk = Command::from(txn((0..128).map(put)));
    assert!(view.write_weight(&bulk).in_progress().is_some());
    assert!(!view.write_weight(&bulk).is_paced() && !bulk.searches_store());
    for light in [delete(KeyRange::new(key(0), key(5))), Command::LeaseRevoke { id: 2 }, txn([put(0)]).into()] {
        assert_eq!(view.write_weight(&light).in_progress(), None, "{light:?}");
    }
}
