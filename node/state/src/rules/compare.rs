//! Evaluates the compares of a transaction, and chooses its branches.
//!
//! Every member evaluates the compares of a writing transaction while later writes wait. Thousands of compares can
//! cover the same keys, so a transaction with many range compares is evaluated in one sweep that visits each key once.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::model::kv::{Compare, CompareResult, CompareTarget, FROM_KEY, KeyRange, Txn, TxnOp};
use crate::model::version::KeyValue;
use crate::storage::state::State;
use crate::storage::store::Store;

/// Up to this many range compares are evaluated one by one, which is faster than a sweep.
const SEPARATE_SCANS_MAX: usize = 4;

/// One flag per executed transaction, which is true if that transaction takes its success branch. The outer transaction
/// comes first, followed by the nested transactions in the order of execution.
pub(super) type Branches = Vec<bool>;

pub(super) fn branch(txn: &Txn, succeeded: bool) -> &[TxnOp] {
    if succeeded { &txn.success } else { &txn.failure }
}

impl<S: Store> State<S> {
    pub(super) fn choose_branches(&self, txn: &Txn) -> Branches {
        let (mut ranged, mut branches) = (Vec::new(), Branches::new());
        collect_ranged(txn, &mut ranged);
        let swept =
            if ranged.len() > SEPARATE_SCANS_MAX { sweep(&self.store, self.revision, &ranged) } else { Vec::new() };
        self.choose(txn, true, &mut swept.into_iter(), &mut branches);
        branches
    }

    /// Visits the compares in the order of [`collect_ranged`], so that each range compare takes its own result from
    /// `swept`.
    fn choose(&self, txn: &Txn, is_executed: bool, swept: &mut std::vec::IntoIter<bool>, branches: &mut Branches) {
        let mut succeeded = is_executed;
        for compare in &txn.compares {
            let known = if is_ranged(compare) { swept.next() } else { None };
            succeeded = succeeded && known.unwrap_or_else(|| self.holds(compare));
        }
        branches.extend(is_executed.then_some(succeeded));
        for is_success in [true, false] {
            for nested in nested_in(branch(txn, is_success)) {
                self.choose(nested, is_executed && succeeded == is_success, swept, branches);
            }
        }
    }

    pub(crate) fn holds(&self, compare: &Compare) -> bool {
        if !compare.range.is_one() {
            let mut found = self.store.scan(&compare.range, self.revision).peekable();
            if found.peek().is_some() {
                return found.all(|kv| holds_for(compare, Operand::of_key(&compare.target, kv)));
            }
        } else if let Some(kv) = self.living(&compare.range.key) {
            return holds_for(compare, Operand::of_key(&compare.target, kv));
        }
        holds_without_keys(compare)
    }
}

fn is_ranged(compare: &Compare) -> bool {
    !compare.range.is_one() && !compare.range.is_empty()
}

fn nested_in(ops: &[TxnOp]) -> impl Iterator<Item = &Txn> {
    ops.iter().filter_map(|op| if let TxnOp::Txn(nested) = op { Some(nested) } else { None })
}

fn collect_ranged<'a>(txn: &'a Txn, ranged: &mut Vec<&'a Compare>) {
    ranged.extend(txn.compares.iter().filter(|compare| is_ranged(compare)));
    nested_in(&txn.success).chain(nested_in(&txn.failure)).for_each(|nested| collect_ranged(nested, ranged));
}

/// One side of a compare. Both sides always have the same variant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Operand<'a> {
    Number(i64),
    Value(&'a [u8]),
}

impl<'a> Operand<'a> {
    fn given(target: &'a CompareTarget) -> Operand<'a> {
        match target {
            CompareTarget::Version(number)
            | CompareTarget::CreateRevision(number)
            | CompareTarget::ModRevision(number)
            | CompareTarget::Lease(number) => Operand::Number(*number),
            CompareTarget::Value(value) => Operand::Value(value),
        }
    }

    fn of_key(target: &CompareTarget, kv: &'a KeyValue) -> Operand<'a> {
        match target {
            CompareTarget::Version(_) => Operand::Number(kv.version()),
            CompareTarget::CreateRevision(_) => Operand::Number(kv.create_revision()),
            CompareTarget::ModRevision(_) => Operand::Number(kv.mod_revision()),
            CompareTarget::Lease(_) => Operand::Number(kv.lease()),
            CompareTarget::Value(_) => Operand::Value(kv.value()),
        }
    }
}

fn holds_for(compare: &Compare, stored: Operand<'_>) -> bool {
    let ordering = stored.cmp(&Operand::given(&compare.target));
    match compare.result {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
        CompareResult::NotEqual => ordering.is_ne(),
    }
}

/// The numeric fields of a missing key count as 0, and its value satisfies no compare.
fn holds_without_keys(compare: &Compare) -> bool {
    !matches!(compare.target, CompareTarget::Value(_)) && holds_for(compare, Operand::Number(0))
}

/// Summarizes one field of the keys that a sweep has passed, for every suffix of those keys. Keys are numbered in the
/// order of the sweep.
struct FieldSummary<'a> {
    target: &'a CompareTarget,
    /// The keys whose field is lower than that of every later key. The first of them in a suffix has the lowest field
    /// of that suffix.
    lowest: Vec<(usize, Operand<'a>)>,
    highest: Vec<(usize, Operand<'a>)>,
    /// For the operand of each `NotEqual` compare, the last key that has it.
    last_equal: BTreeMap<Operand<'a>, Option<usize>>,
}

impl<'a> FieldSummary<'a> {
    fn add(&mut self, number: usize, kv: &'a KeyValue) {
        let field = Operand::of_key(self.target, kv);
        while self.lowest.pop_if(|(_, earlier)| *earlier >= field).is_some() {}
        while self.highest.pop_if(|(_, earlier)| *earlier <= field).is_some() {}
        self.lowest.push((number, field));
        self.highest.push((number, field));
        if let Some(last) = self.last_equal.get_mut(&field) {
            *last = Some(number);
        }
    }

    /// Whether `compare` holds for the keys from number `first` on.
    fn holds_since(&self, first: usize, compare: &'a Compare) -> bool {
        let extreme = |keys: &[(usize, Operand<'a>)]| keys.get(keys.partition_point(|(at, _)| *at < first)).copied();
        match extreme(&self.lowest).zip(extreme(&self.highest)) {
            None => holds_without_keys(compare),
            Some(_) if compare.result == CompareResult::NotEqual => {
                self.last_equal[&Operand::given(&compare.target)].is_none_or(|last| last < first)
            }
            Some(((_, lowest), (_, highest))) => holds_for(compare, lowest) && holds_for(compare, highest),
        }
    }
}

/// Evaluates range compares, and visits each key that they cover once.
fn sweep<'a>(store: &'a impl Store, revision: i64, compares: &[&'a Compare]) -> Vec<bool> {
    let mut summaries = Vec::<FieldSummary<'a>>::new();
    let mut summary_of = Vec::with_capacity(compares.len());
    // The keys at which a range starts or ends. `None` is the end of a range without an upper bound.
    let mut bounds = Vec::<(Option<&Bytes>, usize)>::new();
    for (at, Compare { range, result, target }) in compares.iter().copied().enumerate() {
        let is_same = |known: &FieldSummary<'_>| std::mem::discriminant(known.target) == std::mem::discriminant(target);
        let summary = summaries.iter().position(is_same).unwrap_or_else(|| {
            summaries.push(FieldSummary {
                target,
                lowest: Vec::new(),
                highest: Vec::new(),
                last_equal: BTreeMap::new(),
            });
            summaries.len() - 1
        });
        summary_of.push(summary);
        if *result == CompareResult::NotEqual {
            summaries[summary].last_equal.insert(Operand::given(target), None);
        }
        bounds.extend([(Some(&range.key), at), (Some(&range.range_end).filter(|end| **end != FROM_KEY), at)]);
    }
    bounds.sort_unstable_by_key(|(key, _)| (key.is_none(), *key));

    let (mut results, mut first_keys) = (vec![false; compares.len()], vec![None; compares.len()]);
    let (mut open_ranges, mut passed, mut previous) = (0, 0, None);
    for (bound, at) in bounds {
        if let Some(from) = previous.filter(|_| open_ranges > 0 && previous != bound) {
            let segment = KeyRange::new(Bytes::clone(from), bound.cloned().unwrap_or(Bytes::from_static(FROM_KEY)));
            for kv in store.scan(&segment, revision) {
                summaries.iter_mut().for_each(|summary| summary.add(passed, kv));
                passed += 1;
            }
        }
        previous = bound;
        match first_keys[at].replace(passed) {
            None => open_ranges += 1,
            Some(first) => {
                open_ranges -= 1;
                results[at] = summaries[summary_of[at]].holds_since(first, compares[at]);
            }
        }
    }
    results
}
