//! Tests the [`Store`] contract on each implementation and on a simple reference store.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_state::command::KeyRange;
use quorate_state::store::{ChangePosition, RemovedVersions, Store, TreeStore};
use quorate_state::version::{KeyValue, KeyValueFields};
use quorate_state::{
    ClusterVersion, Command, DeleteRange, Event, Machine, Put, Range, Response, SortOrder, SortTarget, StateError, Txn,
    TxnOp,
};

use crate::common::rng::Rng;

/// A reference store that keeps every version in a list, in order of creation.
#[derive(Clone, Default)]
struct ListStore {
    versions: Vec<KeyValue>,
    forgotten_before: usize,
    pruned: usize,
    gone: Vec<bool>,
}

impl ListStore {
    fn kept(&self) -> impl Iterator<Item = &KeyValue> {
        self.versions.iter().zip(&self.gone).filter(|(_, gone)| !**gone).map(|(version, _)| version)
    }

    fn strip(&mut self, at: usize) -> Option<KeyValue> {
        let key = self.versions[at].key();
        let before = (0..at).rev().find(|i| self.versions[*i].key() == key && !self.gone[*i])?;
        self.gone[before] = true;
        Some(self.versions[before].clone())
    }
}

impl Store for ListStore {
    fn latest(&self, key: &[u8]) -> Option<&KeyValue> {
        self.at(key, i64::MAX)
    }

    fn at(&self, key: &[u8], revision: i64) -> Option<&KeyValue> {
        self.kept().filter(|v| v.key() == key && v.mod_revision() <= revision).last()
    }

    fn scan<'a>(&'a self, range: &KeyRange, revision: i64) -> impl Iterator<Item = &'a KeyValue> {
        let mut newest = BTreeMap::new();
        for version in self.kept().filter(|v| range.contains(v.key()) && v.mod_revision() <= revision) {
            newest.insert(version.copy_key(), version);
        }
        newest.into_values().filter(|v| !v.is_tombstone())
    }

    fn versions<'a>(&'a self, after: Option<(&'a [u8], i64)>) -> impl Iterator<Item = &'a KeyValue> {
        let is_after = |v: &KeyValue| after.is_none_or(|after| (v.key(), v.mod_revision()) > after);
        let mut all: Vec<_> = self.kept().filter(|v| is_after(v)).collect();
        all.sort_by_key(|v| (v.copy_key(), v.mod_revision()));
        all.into_iter()
    }

    fn changes(&self, from: i64) -> impl Iterator<Item = &KeyValue> {
        self.versions[self.forgotten_before..].iter().filter(move |v| v.mod_revision() >= from)
    }

    fn first_change(&self) -> Option<ChangePosition> {
        self.versions.get(self.forgotten_before).map(|v| (v.mod_revision(), v.sub_revision()))
    }

    fn change_count(&self) -> usize {
        self.versions.len() - self.forgotten_before
    }

    fn append(&mut self, version: KeyValue) {
        self.versions.push(version);
        self.gone.push(false);
    }

    fn pruned_changes(&self) -> usize {
        self.pruned
    }

    fn forget_change(&mut self, revision: i64) -> Option<RemovedVersions> {
        let at = self.forgotten_before;
        let change = self.versions.get(at)?.clone();
        if change.mod_revision() < revision {
            self.forgotten_before += 1;
            self.pruned = self.pruned.saturating_sub(1);
            let replaced = self.strip(at);
            self.gone[at] = change.is_tombstone();
            return Some(RemovedVersions { replaced, tombstone: change.is_tombstone().then_some(change) });
        }
        let at = at + self.pruned;
        self.versions.get(at).filter(|v| v.mod_revision() == revision)?;
        self.pruned += 1;
        Some(RemovedVersions { replaced: self.strip(at), tombstone: None })
    }

    fn can_forget(&self, revision: i64) -> bool {
        self.clone().forget_change(revision).is_some()
    }

    fn load(
        versions: impl Iterator<Item = KeyValue>,
        first_change: Option<ChangePosition>,
        pruned: usize,
    ) -> ListStore {
        let mut versions: Vec<_> = versions.collect();
        versions.sort_by_key(|v| (v.mod_revision(), v.sub_revision()));
        let before = |v: &KeyValue| first_change.is_none_or(|first| (v.mod_revision(), v.sub_revision()) < first);
        let forgotten_before = versions.iter().filter(|v| before(v)).count();
        ListStore { gone: vec![false; versions.len()], forgotten_before, pruned, versions }
    }
}

fn key(number: u64) -> Bytes {
    // Keys have different lengths, so that byte order differs from numeric order.
    Bytes::from(format!("{number}").repeat(usize::try_from(number % 3).unwrap() + 1))
}

fn version(store: &impl Store, key: Bytes, main: i64, sub: u32, delete: bool) -> Option<KeyValue> {
    let before = store.latest(&key).filter(|v| !v.is_tombstone());
    let tombstone = KeyValueFields { key: &key, mod_revision: main, sub_revision: sub, ..KeyValueFields::default() };
    let value = format!("{main}.{sub}");
    match (before, delete) {
        (None, true) => None,
        (Some(_), true) => Some(KeyValue::new(tombstone)),
        (before, false) => Some(KeyValue::new(KeyValueFields {
            value: value.as_bytes(),
            create_revision: before.map_or(main, |v| v.create_revision()),
            version: before.map_or(0, |v| v.version()) + 1,
            ..tombstone
        })),
    }
}

fn owned<'a>(versions: impl Iterator<Item = &'a KeyValue>) -> Vec<KeyValue> {
    versions.cloned().collect()
}

/// Asserts that every query at every revision matches the reference store.
fn assert_same(store: &impl Store, list: &ListStore, revision: i64) {
    assert_eq!(store.first_change(), list.first_change());
    assert_eq!(store.change_count(), list.change_count());
    assert_eq!(owned(store.versions(None)), owned(list.versions(None)));
    let after = key(4);
    for at in [0, revision / 2, i64::MAX] {
        let after = Some((&after[..], at));
        assert_eq!(owned(store.versions(after)), owned(list.versions(after)));
    }
    assert_eq!(store.pruned_changes(), list.pruned_changes());
    for at in [revision - 6, revision - 5, revision] {
        assert_eq!(store.can_forget(at), list.can_forget(at));
    }
    let ranges = [
        KeyRange::all(),
        KeyRange::prefix("1"),
        KeyRange::new("2", "5"),
        KeyRange::new("5", "2"),
        KeyRange::new("3", "\0"),
        KeyRange::one("4"),
    ];
    for at in 0..=revision + 1 {
        assert_eq!(owned(store.changes(at)), owned(list.changes(at)));
        for range in &ranges {
            let wanted = owned(list.scan(range, at));
            assert_eq!(store.count(range, at), wanted.len(), "{range:?} at {at}");
            assert_eq!(owned(store.scan(range, at)), wanted, "{range:?} at {at}");
        }
        for number in 0..10 {
            assert_eq!(store.at(&key(number), at), list.at(&key(number), at));
        }
    }
    for number in 0..10 {
        assert_eq!(store.latest(&key(number)), list.latest(&key(number)));
    }
}

fn contract<S: Store>(seed: u64) {
    let mut rng = Rng::new(seed);
    let (mut store, mut list) = (S::default(), ListStore::default());
    let mut pictures = Vec::new();
    for main in 2..60 {
        let mut sub = 0;
        for number in 0..10 {
            if !rng.one_in(4) {
                continue;
            }
            if let Some(version) = version(&list, key(number), main, sub, rng.one_in(3)) {
                store.append(version.clone());
                list.append(version);
                sub += 1;
            }
        }
        for _ in 0..rng.below(12) {
            // Compaction never goes beyond the newest change.
            let newest = list.versions.last().map_or(0, |newest| newest.mod_revision());
            let revision = newest.min(main - if main % 3 == 0 { 0 } else { 5 });
            assert_eq!(store.forget_change(revision), list.forget_change(revision));
        }
        if rng.one_in(10) {
            store = S::load(owned(store.versions(None)).into_iter(), store.first_change(), store.pruned_changes());
        }
        if rng.one_in(10) {
            pictures.push((store.clone(), list.clone(), main));
        }
        if rng.one_in(8) {
            assert_same(&store, &list, main);
        }
    }
    for (store, list, main) in pictures {
        assert_same(&store, &list, main);
    }
}

#[test]
fn the_tree_store_satisfies_the_store_contract() {
    for seed in 0..60 {
        contract::<TreeStore>(seed);
    }
}

#[test]
fn the_reference_store_satisfies_the_store_contract() {
    contract::<ListStore>(1);
}

/// Keys with various lengths and common prefixes, including zero and 0xff bytes.
fn wide_key(rng: &mut Rng) -> Bytes {
    let parts: [&[u8]; 6] = [b"/registry/", b"a", b"\0", b"\xff\xff", b"pods/", b"0123456789"];
    let mut key = vec![b'k'];
    for _ in 0..rng.below(5) {
        let part: &&[u8] = rng.pick(&parts);
        key.extend_from_slice(part);
    }
    key.extend_from_slice(rng.below(400).to_string().as_bytes());
    key.into()
}

/// Compares a tree of several levels with a map of the live keys, while the tree grows, shrinks and splits its nodes.
#[test]
fn scans_and_counts_are_correct_in_deep_trees() {
    let mut rng = Rng::new(11);
    let (mut store, mut living) = (TreeStore::default(), BTreeMap::new());
    let mut pictures = Vec::new();
    for main in 2..40_000 {
        // Alternate between phases that add keys and phases that delete keys, so that nodes merge and the tree loses
        // levels.
        let delete = rng.one_in(if main / 8_000 % 2 == 0 { 5 } else { 1 });
        let key = match living.range(wide_key(&mut rng)..).next() {
            Some((key, _)) if delete => Bytes::clone(key),
            _ => wide_key(&mut rng),
        };
        if let Some(version) = version(&store, key.clone(), main, 0, delete && living.contains_key(&key)) {
            store.append(version.clone());
            if version.is_tombstone() {
                living.remove(&key)
            } else {
                living.insert(key, version)
            };
        }
        if rng.one_in(3) {
            for _ in 0..5 {
                store.forget_change(main - 50);
            }
        }
        if rng.one_in(50) {
            assert_same_range(&mut rng, &store, &living, main);
        }
        if rng.one_in(4_000) {
            pictures.push((store.clone(), living.clone(), main));
            let versions = owned(store.versions(None)).into_iter();
            store = TreeStore::load(versions, store.first_change(), store.pruned_changes());
        }
    }
    for (store, living, main) in &pictures {
        assert_eq!(owned(store.scan(&KeyRange::all(), *main)), living.values().cloned().collect::<Vec<_>>());
        for _ in 0..50 {
            assert_same_range(&mut rng, store, living, *main);
        }
    }
    let most = pictures.iter().map(|(_, living, _)| living.len()).max();
    assert!(most > Some(2_000), "some trees have two levels of branches: {most:?} keys");
}

/// Deletes whole key ranges, and then refills each range in descending key order. The tree must update the lower bounds
/// in its branch nodes.
#[test]
fn replacing_key_ranges_with_lower_keys_keeps_the_order() {
    let key = |n: u64| Bytes::from(format!("{n:08}"));
    let (mut store, mut living, mut main) = (TreeStore::default(), BTreeMap::new(), 1);
    let mut change = |store: &mut TreeStore, living: &mut BTreeMap<Bytes, KeyValue>, n: u64, delete: bool| {
        main += 1;
        let version = version(store, key(n), main, 0, delete).unwrap();
        store.append(version.clone());
        if delete {
            living.remove(&key(n))
        } else {
            living.insert(key(n), version)
        };
        while store.forget_change(main).is_some() {}
    };
    for n in 0..6_000 {
        change(&mut store, &mut living, n * 1_000, false);
    }
    let mut rng = Rng::new(12);
    for round in 1..60 {
        let (start, len) = (rng.below(5_500), 20 + rng.below(200));
        let stretch = key(start * 1_000)..key((start + len) * 1_000);
        let to_delete: Vec<u64> =
            living.range(stretch).map(|(k, _)| str::from_utf8(k).unwrap().parse().unwrap()).collect();
        for n in to_delete {
            change(&mut store, &mut living, n, true);
        }
        for n in (0..len).rev() {
            change(&mut store, &mut living, (start + n) * 1_000 + round, false);
        }
        let now = i64::MAX;
        assert!(store.scan(&KeyRange::all(), now).eq(living.values()), "round {round}");
        assert!(living.keys().all(|k| store.latest(k) == living.get(k)), "round {round}");
        assert_eq!(store.count(&KeyRange::all(), now), living.len());
    }
}

fn assert_same_range(rng: &mut Rng, store: &TreeStore, living: &BTreeMap<Bytes, KeyValue>, main: i64) {
    let range = match rng.below(3) {
        0 => KeyRange::new(wide_key(rng), wide_key(rng)),
        1 => KeyRange::new(wide_key(rng), "\0"),
        _ => KeyRange::one(wide_key(rng)),
    };
    let wanted: Vec<_> = living.range(range.key.clone()..).filter(|(key, _)| range.contains(key)).collect();
    assert_eq!(store.count(&range, main), wanted.len(), "{range:?}");
    let mut got = store.scan(&range, main);
    assert!(wanted.iter().all(|(_, version)| got.next() == Some(version)) && got.next().is_none(), "{range:?}");
    let key = wide_key(rng);
    assert_eq!(store.at(&key, main).filter(|v| !v.is_tombstone()), living.get(&key));
    let after: Vec<_> = store.versions(Some((&key, i64::MAX))).take(20).collect();
    assert!(after.iter().all(|v| v.key() > &key[..]) && after.is_sorted_by_key(|v| (v.key(), v.mod_revision())));
}

/// Returns a machine that has applied 3,000 random transactions on 600 keys, and all the events that those transactions
/// produced.
fn machine_with_history() -> (Machine, Vec<Event>) {
    let (mut rng, mut machine, mut events) = (Rng::new(13), Machine::new(), Vec::new());
    for index in 1..=3_000 {
        let first = rng.below(600);
        let ops = (first..first + 3).rev().map(|n| {
            let key = Bytes::from(format!("{n:03}"));
            if rng.one_in(5) {
                TxnOp::DeleteRange(DeleteRange { range: KeyRange::one(key), prev_kv: false })
            } else {
                TxnOp::Put(Put { key, value: rng.below(9).to_string().into(), ..Put::default() })
            }
        });
        let txn = Txn { success: ops.collect(), ..Txn::default() };
        events.extend(machine.apply(index, 1, Some(&txn.into())).events);
    }
    (machine, events)
}

#[test]
fn a_sorted_range_with_a_limit_is_a_prefix_of_the_full_sort() {
    use SortTarget::{CreateRevision, Key, ModRevision, Value, Version};
    let view = machine_with_history().0.view();
    for sort_target in [Key, Version, CreateRevision, ModRevision, Value] {
        for sort_order in [SortOrder::Ascend, SortOrder::Descend] {
            let range =
                Range { range: KeyRange::all(), sort_target, sort_order, max_mod_revision: 2_950, ..Range::default() };
            let all = view.range(&range).unwrap();
            for limit in [1, 2, 32, 100, all.kvs.len()] {
                let page = view.range(&Range { limit: limit as i64, ..range.clone() }).unwrap();
                assert_eq!(page.kvs, all.kvs[..limit], "{range:?}, limit {limit}");
                assert_eq!((page.count, page.more), (all.count, limit < all.kvs.len()));
            }
        }
    }
}

#[test]
fn reading_events_of_narrow_and_wide_key_ranges_returns_the_applied_events() {
    let (mut machine, events) = machine_with_history();
    machine.apply(3_001, 1, Some(&Command::Compact { revision: 500 })).outcome.unwrap();
    let view = machine.view();
    for range in [KeyRange::one("123"), KeyRange::prefix("12"), KeyRange::new("550", "\0"), KeyRange::all()] {
        for (from, limit) in [(500, 0), (500, 10), (1_700, 1), (2_800, 1_000)] {
            let (mut next, mut read) = (from, Vec::new());
            while next <= view.revision() {
                let stretch = view.events(&range, next, limit).unwrap();
                next = stretch.next_revision;
                read.extend(stretch.events.into_iter().map(|event| event.kv));
            }
            let wanted = events.iter().map(|event| &event.kv);
            let wanted = wanted.filter(|kv| kv.mod_revision() >= from && range.contains(kv.key()));
            assert_eq!(read, owned(wanted), "{range:?} from {from}, limit {limit}");
        }
    }
}

#[test]
fn puts_after_a_delete_without_an_upper_bound_recreate_their_keys_from_version_0_2() {
    let put = |key: &'static str, lease| TxnOp::Put(Put { key: key.into(), lease, ..Put::default() });
    let delete = |end| TxnOp::DeleteRange(DeleteRange { range: KeyRange::new("b", end), prev_kv: false });
    let txn = |ops: &[TxnOp]| Command::Txn(Txn { success: ops.to_vec(), ..Txn::default() });
    let mut machine = Machine::new();
    let mut apply = |command| machine.apply(machine.applied_index() + 1, 1, Some(&command));
    apply(Command::ClusterVersion(ClusterVersion::new(0, 1)));
    apply(Command::LeaseGrant { id: 7, ttl: 60 });
    apply(txn(&[put("a", 0), put("b", 7), put("c", 0)]));
    let replace = txn(&[delete("\0"), put("a", 0), put("b", 0), put("d", 0)]);
    assert_eq!(apply(replace.clone()).outcome, Err(StateError::DuplicateKey));

    apply(Command::ClusterVersion(ClusterVersion::new(0, 2)));
    for refused in [
        txn(&[delete("z"), put("b", 0)]),
        txn(&[put("b", 0), delete("\0")]),
        txn(&[delete("\0"), put("b", 0), put("b", 0)]),
        txn(&[delete("\0"), delete("\0"), put("b", 0)]),
    ] {
        assert_eq!(apply(refused).outcome, Err(StateError::DuplicateKey));
    }
    let applied = apply(replace);
    let Ok(Response::Txn(result)) = &applied.outcome else { panic!("{applied:?}") };
    assert!(matches!(&result.responses[0], Response::DeleteRange(delete) if delete.deleted == 2));
    let changes: Vec<_> = applied.events.iter().map(|event| (event.kv.key()[0], event.kv.version())).collect();
    assert_eq!(changes, [(b'c', 0), (b'a', 2), (b'b', 1), (b'd', 1)]);
    assert_eq!(apply(Command::LeaseRevoke { id: 7 }).events, []);
    let restored = Machine::restore(machine.view().snapshot_chunks(b"")).unwrap().machine;
    assert_eq!(restored.state_hash(), machine.state_hash());
}
