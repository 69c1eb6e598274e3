//! Records when recent log entries were flushed and committed, so that a slow write can be split into its stages
//! afterward.

use std::collections::VecDeque;
use std::sync::Mutex;

use bytes::Bytes;
use quorate_process::locked;
use quorate_raft::types::{Index, Time};

use crate::system::bounded::push_bounded;

/// The number of batches that are remembered for each stage.
const BATCHES_MAX: usize = 4_096;
const COSTLY_MAX: usize = 64;
/// An entry whose application took this long is remembered as a cause of delays.
const COSTLY_US: u64 = 1_000;

/// The microseconds between the proposal of a write and its result.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct WriteStages {
    pub flush_us: u64,
    pub replication_us: u64,
    pub apply_us: u64,
    /// The revision and user of another entry that took much of `apply_us`.
    pub behind: Option<(i64, Bytes)>,
}

#[derive(Clone, Debug)]
struct CostlyEntry {
    index: Index,
    revision: i64,
    user: Bytes,
    ended: Time,
    took_us: u64,
}

#[derive(Debug, Default)]
pub(crate) struct StageTimes {
    /// The last index of each batch, and the start and end of its flush.
    flushed: Mutex<VecDeque<(Index, (Time, Time))>>,
    committed: Mutex<VecDeque<(Index, Time)>>,
    costly: Mutex<VecDeque<CostlyEntry>>,
}

fn push<T>(batches: &Mutex<VecDeque<(Index, T)>>, last: Index, times: T) {
    let mut batches = locked(batches);
    // The log was truncated if an index repeats.
    while batches.pop_back_if(|(index, _)| *index >= last).is_some() {}
    push_bounded(&mut batches, (last, times), BATCHES_MAX);
}

impl StageTimes {
    pub fn note_flushed(&self, last: Index, began: Time, ended: Time) {
        push(&self.flushed, last, (began, ended));
    }

    pub fn note_committed(&self, last: Index, now: Time) {
        push(&self.committed, last, now);
    }

    pub fn note_applied(&self, index: Index, revision: i64, user: &[u8], began: Time, ended: Time) {
        let took_us = ended.since(began);
        if took_us >= COSTLY_US {
            let entry = CostlyEntry { index, revision, user: Bytes::copy_from_slice(user), ended, took_us };
            push_bounded(&mut locked(&self.costly), entry, COSTLY_MAX);
        }
    }

    /// Splits the wait for the entry at `index`. A local flush that ended after the commit did not delay the write.
    pub fn split(&self, index: Index, proposed: Time, answered: Time) -> WriteStages {
        let committed = {
            let batches = locked(&self.committed);
            let found = batches.get(batches.partition_point(|(last, _)| *last < index));
            found.map_or(answered, |(_, time)| (*time).max(proposed).min(answered))
        };
        let flush_us = {
            let batches = locked(&self.flushed);
            let at = batches.partition_point(|(last, _)| *last < index);
            let is_awaited = batches.get(at).is_some_and(|(_, (_, ended))| *ended <= committed);
            // The entry also waits for the flush that is in progress when it arrives.
            let own = batches.iter().take(at + 1).skip(at.saturating_sub(1)).filter(|_| is_awaited);
            own.map(|(_, (began, ended))| ended.0.saturating_sub(began.0.max(proposed.0))).sum::<u64>()
        };
        let apply_us = answered.since(committed);
        let costly = locked(&self.costly);
        let others =
            costly.iter().filter(|entry| entry.index != index && entry.ended > committed && entry.ended <= answered);
        let worst = others.max_by_key(|entry| entry.took_us).filter(|entry| entry.took_us >= apply_us / 10);
        WriteStages {
            flush_us,
            replication_us: committed.since(proposed).saturating_sub(flush_us),
            apply_us,
            behind: worst.map(|entry| (entry.revision, entry.user.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_is_attributed_to_the_stage_that_held_the_write() {
        let times = StageTimes::default();
        times.note_flushed(1, Time(0), Time(400));
        times.note_flushed(3, Time(400), Time(800));
        times.note_committed(3, Time(850));
        times.note_applied(2, 7, b"bulk", Time(850), Time(9_000));
        let behind = Some((7, Bytes::from_static(b"bulk")));
        assert_eq!(
            times.split(3, Time(100), Time(9_050)),
            WriteStages { flush_us: 700, replication_us: 50, apply_us: 8_200, behind }
        );
        times.note_committed(4, Time(10_500));
        times.note_flushed(4, Time(10_000), Time(10_600));
        let others_were_faster = WriteStages { replication_us: 500, apply_us: 200, ..WriteStages::default() };
        assert_eq!(times.split(4, Time(10_000), Time(10_700)), others_were_faster);
    }
}
