//! Tracks the total size of key ranges in this member's registers, for quotas and per-user limits.
//!
//! A range is scanned only when it is first measured. Its total size is then cached and updated on every write, so
//! later measurements need no scan.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_register::{EpochRequest, RegisterCopy, RegisterRequest};
use quorate_state::KeyRange;

/// The maximum number of key ranges whose size is cached. The limit exists because every write must check every cached
/// range. The whole cache is cleared when the limit is exceeded.
const SUMS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct RangeSizes(BTreeMap<(Bytes, Bytes), (KeyRange, u64)>);

impl RangeSizes {
    /// Returns the total size of the registers in `ranges`, which must not overlap.
    pub fn measure(&mut self, copy: &RegisterCopy, ranges: Vec<KeyRange>) -> u64 {
        if self.0.len() > SUMS_MAX {
            self.0.clear();
        }
        let size_of_range = |range: KeyRange| {
            let sum = self.0.entry((range.key.clone(), range.range_end.clone())).or_insert_with(|| {
                let sizes = copy.sizes_from(&range.key).take_while(|(key, _)| range.contains(key));
                let bytes = sizes.map(|(_, bytes)| bytes).sum();
                (range, bytes)
            });
            sum.1
        };
        ranges.into_iter().map(size_of_range).sum()
    }

    /// Returns the current size of each register that the requests may change. Pass the result to
    /// [`RangeSizes::update`] after the requests have been handled.
    pub fn sizes_before(&self, copy: &RegisterCopy, requests: &[EpochRequest]) -> BTreeMap<Bytes, u64> {
        let sizes = requests.iter().filter_map(|asked| match &asked.question {
            RegisterRequest::Store { key, .. } if !self.0.is_empty() => Some((key.clone(), copy.size_of(key))),
            _ => None,
        });
        sizes.collect()
    }

    pub fn update(&mut self, copy: &RegisterCopy, before: BTreeMap<Bytes, u64>) {
        for (key, old) in before {
            let new = copy.size_of(&key);
            let sums = self.0.values_mut().filter(|(range, _)| range.contains(&key));
            sums.for_each(|(_, sum)| *sum = *sum + new - old);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_register::{Stamped, Tag, register_bytes};

    use super::*;

    #[test]
    fn the_size_of_a_measured_range_is_updated_by_later_writes() {
        let (mut copy, mut sizes) = (RegisterCopy::default(), RangeSizes::default());
        let writes = [("a/1", "123"), ("b/1", "1"), ("a/2", "12"), ("a/1", ""), ("a0", "1")];
        for (counter, (key, value)) in (1..).zip(writes) {
            let stamped = Stamped { tag: Tag { counter, nonce: 1 }, value: value.into() };
            let asked =
                EpochRequest { epoch: Arc::default(), question: RegisterRequest::Store { key: key.into(), stamped } };
            let before = sizes.sizes_before(&copy, &[asked.clone(), asked.clone()]);
            copy.take(&asked, u64::MAX, &mut Vec::new());
            sizes.update(&copy, before);
            let ranges = vec![KeyRange::prefix("a/")];
            assert_eq!(sizes.measure(&copy, ranges.clone()), RangeSizes::default().measure(&copy, ranges));
        }
        let expected = register_bytes(b"a/1", b"") + register_bytes(b"a/2", b"12");
        assert_eq!(sizes.measure(&copy, vec![KeyRange::prefix("a/")]), expected);
    }
}
