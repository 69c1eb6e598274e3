//! The leases, and the keys that are attached to each lease.

use std::ops::Bound;

use bytes::Bytes;
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};

use crate::model::lease::Lease;

/// All leases at one applied index. Cloning takes O(1).
#[derive(Clone, Default, Debug)]
pub struct Leases {
    by_id: OrdMap<i64, Lease>,
}

impl Leases {
    pub fn get(&self, id: i64) -> Option<Lease> {
        self.by_id.get(&id).copied()
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// All leases in ascending order of their IDs.
    pub fn iter(&self) -> impl Iterator<Item = (i64, Lease)> + '_ {
        self.by_id.iter().map(|(id, lease)| (*id, *lease))
    }

    /// The leases that changed since `before`, with `None` for a removed lease. The cost is proportional to the number
    /// of changes.
    pub fn changes_since<'a>(&'a self, before: &'a Leases) -> impl Iterator<Item = (i64, Option<Lease>)> + 'a {
        before.by_id.diff(&self.by_id).map(|item| match item {
            DiffItem::Add(id, lease) | DiffItem::Update { new: (id, lease), .. } => (*id, Some(*lease)),
            DiffItem::Remove(id, _) => (*id, None),
        })
    }

    /// The lease with the lowest ID above `id`, or the first lease if `id` is `None`.
    pub(crate) fn next_after(&self, id: Option<i64>) -> Option<(i64, Lease)> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_id.range((from, Bound::Unbounded)).next().map(|(id, lease)| (*id, *lease))
    }

    /// Stores a lease, and returns the previous lease with this ID, if any.
    pub(crate) fn insert(&mut self, id: i64, lease: Lease) -> Option<Lease> {
        self.by_id.insert(id, lease)
    }

    pub(crate) fn remove(&mut self, id: i64) -> Option<Lease> {
        self.by_id.remove(&id)
    }
}

/// The keys that are attached to each lease. Cloning takes O(1).
///
/// # Invariants
/// - The newest version of a key names a lease if and only if `keys` holds that pair, and the lease exists.
#[derive(Clone, Default, Debug)]
pub struct LeasedKeys {
    keys: OrdSet<(i64, Bytes)>,
}

impl LeasedKeys {
    /// The number of keys that are attached to any lease.
    pub fn count(&self) -> usize {
        self.keys.len()
    }

    /// The keys that belong to a lease, ascending.
    pub fn of(&self, id: i64) -> impl Iterator<Item = &Bytes> {
        self.starting_at(id, Bytes::new())
    }

    pub(crate) fn starting_at(&self, id: i64, first: Bytes) -> impl Iterator<Item = &Bytes> {
        let from = Bound::Included((id, first));
        self.keys.range((from, Bound::Unbounded)).take_while(move |(lease, _)| *lease == id).map(|(_, key)| key)
    }

    pub(crate) fn attach(&mut self, id: i64, key: Bytes) {
        self.keys.insert((id, key));
    }

    /// Moves a key from lease `before` to lease `after`. 0 means no lease.
    pub(crate) fn move_key(&mut self, key: &[u8], before: i64, after: i64) {
        if before == after {
            return;
        }
        if before != 0 {
            self.keys.remove(&(before, Bytes::copy_from_slice(key)));
        }
        if after != 0 {
            self.attach(after, Bytes::copy_from_slice(key));
        }
    }
}
