//! Merges sorted sequences of versions.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::vec::IntoIter;

use crate::model::version::KeyValue;

/// Yields the versions of several runs in ascending order of (key, revision).
///
/// Only the first versions of the runs are compared, and they stay in the processor's cache. A sort would fetch every
/// version from memory in each of its passes.
#[derive(Default, Debug)]
pub(crate) struct SortedRuns(BinaryHeap<UnmergedRun>);

impl SortedRuns {
    /// Adds versions that ascend by (key, revision).
    pub fn push(&mut self, run: Vec<KeyValue>) {
        let mut rest = run.into_iter();
        if let Some(first) = rest.next() {
            self.0.push(UnmergedRun { key: first.key().to_vec(), first, rest });
        }
    }
}

impl Iterator for SortedRuns {
    type Item = KeyValue;

    fn next(&mut self) -> Option<KeyValue> {
        let mut run = self.0.peek_mut()?;
        let Some(next) = run.rest.next() else { return Some(PeekMut::pop(run).first) };
        next.key().clone_into(&mut run.key);
        Some(std::mem::replace(&mut run.first, next))
    }
}

/// The run with the lowest first version is the greatest, which puts it at the top of the heap.
#[derive(Debug)]
struct UnmergedRun {
    /// The key of `first`, so that comparisons need not decode it.
    key: Vec<u8>,
    first: KeyValue,
    rest: IntoIter<KeyValue>,
}

impl Ord for UnmergedRun {
    fn cmp(&self, other: &UnmergedRun) -> Ordering {
        other.key.cmp(&self.key).then_with(|| other.first.mod_revision().cmp(&self.first.mod_revision()))
    }
}

impl PartialOrd for UnmergedRun {
    fn partial_cmp(&self, other: &UnmergedRun) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for UnmergedRun {
    fn eq(&self, other: &UnmergedRun) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for UnmergedRun {}
