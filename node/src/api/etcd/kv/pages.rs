//! Key counts for lists that are read in pages at a fixed revision.
//!
//! Every page reports how many keys remain. At an older revision, counting them requires a scan to the end of the
//! range, so a paginated list would take quadratic time. To avoid this, the count for a page is derived from the count
//! for an earlier page. That is correct because past revisions never change.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use quorate_state::{KeyRange, StateError, View};

const PAGES_MAX: usize = 256;
const KEY_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Debug)]
struct CountedPage {
    range: KeyRange,
    revision: i64,
    count: usize,
}

#[derive(Debug, Default)]
pub(crate) struct PageCounts(Mutex<VecDeque<CountedPage>>);

impl PageCounts {
    /// Returns the same result as [`View::count`], using the count of an earlier page if possible.
    pub(super) fn count(&self, view: &View, range: &KeyRange, revision: i64) -> Result<usize, StateError> {
        let is_history = (view.compact_revision().max(1)..view.revision()).contains(&revision);
        if !is_history || range.is_one() || range.is_empty() || range.key.len() + range.range_end.len() > KEY_BYTES_MAX
        {
            return view.count(range, revision);
        }
        let pages = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let precedes = |page: &&CountedPage| {
            page.revision == revision && page.range.range_end == range.range_end && page.range.key <= range.key
        };
        let earlier = pages().iter().filter(precedes).max_by_key(|page| &page.range.key).cloned();
        let count = match earlier {
            Some(page) if page.range.key == range.key => return Ok(page.count),
            Some(page) => page.count - view.count(&KeyRange::new(page.range.key, range.key.clone()), revision)?,
            None => view.count(range, revision)?,
        };
        // Copy the keys, because a slice would keep the request buffer alive.
        let range = KeyRange::new(Bytes::copy_from_slice(&range.key), Bytes::copy_from_slice(&range.range_end));
        let mut pages = pages();
        pages.truncate(PAGES_MAX - 1);
        pages.push_front(CountedPage { range, revision, count });
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use quorate_state::{Command, DeleteRange, Machine, Put};

    use super::*;

    #[test]
    fn key_counts_derived_from_earlier_pages_equal_a_full_scan_while_the_store_changes() {
        let (mut rng, mut machine, pages) = (fastrand::Rng::with_seed(1), Machine::new(), PageCounts::default());
        for index in 1..3_000 {
            let key = Bytes::from(vec![rng.u8(..40)]);
            let command = match rng.u8(..100) {
                0 => Command::Compact { revision: machine.revision() - 60 },
                1..40 => DeleteRange { range: KeyRange::one(key), prev_kv: false }.into(),
                _ => Put { key, ..Put::default() }.into(),
            };
            machine.apply(index, 1, Some(&command));
            let (view, range) = (machine.view(), KeyRange::new(vec![rng.u8(..40)], vec![rng.u8(..2) * 30]));
            let revision = (view.revision() / 50 + rng.i64(-1..2)) * 50;
            assert_eq!(pages.count(&view, &range, revision), view.count(&range, revision), "{range:?} at {revision}");
        }
    }
}
