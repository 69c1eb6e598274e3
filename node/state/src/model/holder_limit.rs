//! Decides which keys in a lock's wait queue hold the lock.
//!
//! The name of each key encodes a limit: the maximum number of concurrent holders that the key allows, including
//! itself. To decide whether a key holds the lock, count that key and all older keys in the queue. The key holds the
//! lock if this count is within the limit of every counted key. Keys join only at the end of the queue, so a holder
//! remains a holder until its own key is deleted.
//!
//! The same rule is used to grant a lock and to check the lock fence of a write.
//!
//! Because the limit is part of the name, fences and log entries need no new format, and etcd's
//! clients treat such keys as ordinary predecessors. The member does the waiting, so the client
//! libraries cannot disagree about the rule.

use bytes::Bytes;

use super::version::KeyValue;

/// The maximum number of concurrent lock holders that a key in a wait queue allows, itself included.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HolderLimit(usize);

impl HolderLimit {
    pub const EXCLUSIVE: HolderLimit = HolderLimit(1);
    pub const SHARED: HolderLimit = HolderLimit(usize::MAX);
    /// The maximum number of permits that a semaphore can have.
    pub const PERMITS_MAX: usize = 1_000;

    /// The limit of a semaphore, or `None` if `count` is not between 1 and [`HolderLimit::PERMITS_MAX`].
    pub fn permits(count: usize) -> Option<HolderLimit> {
        (1..=HolderLimit::PERMITS_MAX).contains(&count).then_some(HolderLimit(count))
    }

    /// The number of holders, or `None` if it is unlimited.
    pub fn count(self) -> Option<usize> {
        (self != HolderLimit::SHARED).then_some(self.0)
    }

    /// Returns a contender's key in the wait queue. The key consists of `prefix`, the lease ID in hexadecimal, and the
    /// suffix `.shared` or `.maxN`. The key for an exclusive lock has no suffix.
    pub fn key(self, prefix: &[u8], lease: i64) -> Bytes {
        let name = match self {
            HolderLimit::EXCLUSIVE => format!("{lease:x}"),
            HolderLimit::SHARED => format!("{lease:x}.shared"),
            HolderLimit(count) => format!("{lease:x}.max{count}"),
        };
        [prefix, name.as_bytes()].concat().into()
    }

    /// Returns the holder limit that is encoded in a key's name. Returns `None` if the name does not have the form that
    /// [`HolderLimit::key`] produces for this lease.
    pub fn stated_by(key: &[u8], lease: i64) -> Option<HolderLimit> {
        let start = key.iter().rposition(|byte| *byte == b'/')? + 1;
        let name = std::str::from_utf8(&key[start..]).ok()?;
        let limit = match name.split_once('.') {
            None => HolderLimit::EXCLUSIVE,
            Some((_, "shared")) => HolderLimit::SHARED,
            Some((_, suffix)) => HolderLimit::permits(suffix.strip_prefix("max")?.parse().ok()?)?,
        };
        (lease != 0 && limit.key(b"", lease) == name).then_some(limit)
    }

    /// Returns the holder limit of a key in a wait queue. A key whose name encodes no limit is exclusive, as it is for
    /// etcd's clients.
    pub fn of(kv: &KeyValue) -> HolderLimit {
        HolderLimit::stated_by(kv.key(), kv.lease()).unwrap_or(HolderLimit::EXCLUSIVE)
    }

    /// Whether a key with this limit holds the lock. `older` must contain all older keys of the wait queue, in any
    /// order.
    pub fn holds_behind<'a>(self, older: impl IntoIterator<Item = &'a KeyValue>) -> bool {
        let (mut holders, mut lowest) = (1, self);
        older.into_iter().all(|kv| {
            (holders, lowest) = (holders + 1, lowest.min(HolderLimit::of(kv)));
            holders <= lowest.0
        })
    }

    /// Returns a small subset of the `older` keys. At least one key of this subset must be deleted before a key with
    /// this limit can hold the lock. The result is empty if the key already holds the lock. `older` is sorted from
    /// newest to oldest.
    ///
    /// Each waiter watches only these keys, so that releasing the lock does not wake every waiter.
    pub fn blockers(self, older: &[KeyValue]) -> Vec<KeyValue> {
        if self.holds_behind(older) {
            return Vec::new();
        }
        let limits = older.iter().map(HolderLimit::of).enumerate();
        match limits.min_by_key(|(_, limit)| *limit).filter(|(_, limit)| *limit < self) {
            None => older[..self.0].to_vec(),
            Some((at, HolderLimit::EXCLUSIVE)) => vec![older[at].clone()],
            Some((at, HolderLimit(count))) => {
                older[..count].iter().chain(older.get(at).filter(|_| at >= count)).cloned().collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::version::KeyValueFields;

    const LIMITS: [HolderLimit; 4] = [HolderLimit::EXCLUSIVE, HolderLimit(2), HolderLimit(3), HolderLimit::SHARED];

    /// The keys of a queue, from the oldest to the newest.
    fn queue(limits: &[HolderLimit]) -> Vec<KeyValue> {
        let key = |(lease, limit): (i64, &HolderLimit)| {
            KeyValue::new(KeyValueFields { key: &limit.key(b"l/", lease), lease, ..KeyValueFields::default() })
        };
        (1..).zip(limits).map(key).collect()
    }

    /// Returns every possible wait queue of five keys.
    fn all_queues() -> impl Iterator<Item = [HolderLimit; 5]> {
        (0..4_usize.pow(5)).map(|number| std::array::from_fn(|at| LIMITS[(number >> (2 * at)) % 4]))
    }

    #[test]
    fn a_holder_limit_is_parsed_only_from_a_key_named_after_its_lease() {
        for (key, lease, limit) in [
            ("l/1f", 0x1f, Some(HolderLimit::EXCLUSIVE)),
            ("a.b/1f.shared", 0x1f, Some(HolderLimit::SHARED)),
            ("l/1f.max1000", 0x1f, Some(HolderLimit(1_000))),
            ("l/1f.shared", 0x20, None),
            ("l/0.shared", 0, None),
            ("l/1f.max0", 0x1f, None),
            ("l/1f.max02", 0x1f, None),
            ("l/1f.max1001", 0x1f, None),
            ("1f.shared", 0x1f, None),
        ] {
            assert_eq!(HolderLimit::stated_by(key.as_bytes(), lease), limit, "{key}");
        }
    }

    #[test]
    fn the_oldest_keys_hold_the_lock_up_to_the_lowest_holder_limit_among_them() {
        for limits in all_queues() {
            let keys = queue(&limits);
            let fits = |count: &usize| limits[..*count].iter().all(|limit| *count <= limit.0);
            let expected = (1..=limits.len()).rfind(fits).unwrap();
            for (at, limit) in limits.iter().enumerate() {
                assert_eq!(limit.holds_behind(&keys[..at]), at < expected, "key {at} of {limits:?}");
            }
        }
    }

    #[test]
    fn a_waiter_cannot_hold_the_lock_until_one_of_its_blocking_keys_is_deleted() {
        for [own, older @ ..] in all_queues() {
            let keys = queue(&older);
            let blockers = own.blockers(&keys);
            assert_eq!(blockers.is_empty(), own.holds_behind(&keys), "{own:?} behind {older:?}");
            assert_eq!(blockers.is_empty(), own.holds_behind(&blockers), "{own:?} behind {older:?}");
        }
    }
}
