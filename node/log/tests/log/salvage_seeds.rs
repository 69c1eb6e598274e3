//! Salvages random logs after one random fault. Unless salvage reports a loss, it must return exactly the entries that
//! the intact log had after the checkpoint.

use quorate_log::format::{BLOCK_BYTES, HEADER_BYTES};
use quorate_log::{Disk, FaultyDisk, Log, salvage_log};
use quorate_raft::rng::SplitMix;
use quorate_raft::types::{Entry, Index, LogPosition, Record, Term, WriteSeq};

use crate::repair::segments_of;
use crate::{ID, entry, hard, mark, options};

const SEEDS: u64 = 4_000;

/// A follower's log, including the entries that it has compacted or has received only as a snapshot.
#[derive(Default)]
struct FollowerLog {
    entries: Vec<Entry>,
    term: Term,
    /// The position of the newest snapshot mark.
    checkpoint: LogPosition,
}

impl FollowerLog {
    fn last_index(&self) -> Index {
        self.entries.len() as u64
    }

    fn extend(&mut self, count: u64) -> Record {
        let first = self.last_index() + 1;
        let added: Vec<_> = (first..first + count).map(|index| entry(self.term, index, 20)).collect();
        self.entries.extend(added.iter().cloned());
        Record::Append(added)
    }

    /// Follows a new leader, whose log agrees with this one only up to `index`.
    fn diverge(&mut self, index: Index) -> Record {
        self.entries.truncate(index as usize);
        self.term += 1;
        Record::TruncateTo(index)
    }

    fn mark_at(&mut self, index: Index) -> Record {
        self.checkpoint = self.entries[index as usize - 1].position();
        Record::SnapshotMark(mark(index, self.checkpoint.term))
    }

    /// The log stores neither the truncation nor the new entries that a leader's snapshot implies.
    fn receive_snapshot(&mut self, rng: &mut SplitMix) -> Record {
        self.diverge(self.checkpoint.index + rng.below(self.last_index() - self.checkpoint.index + 1));
        self.extend(1 + rng.below(4));
        self.mark_at(self.last_index())
    }

    fn next_record(&mut self, rng: &mut SplitMix) -> Record {
        let unmarked = self.last_index() - self.checkpoint.index;
        match rng.below(8) {
            0 => {
                self.term += 1;
                hard(self.term, 1)
            }
            1 if unmarked > 0 => self.diverge(self.checkpoint.index + rng.below(unmarked)),
            2 if unmarked > 0 => self.mark_at(self.last_index() - rng.below(unmarked)),
            3 => self.receive_snapshot(rng),
            _ => self.extend(1 + rng.below(4)),
        }
    }
}

/// Removes a segment, or damages the block in which a segment or a batch begins. Returns a description.
fn inject(disk: &mut FaultyDisk, rng: &mut SplitMix) -> String {
    let names = segments_of(disk);
    let name = &names[rng.below(names.len() as u64) as usize];
    let bytes = disk.medium(name).expect("the segment exists");
    let used = bytes.chunks(BLOCK_BYTES).filter(|block| block[0] == b'Q').count();
    let block = rng.below(used as u64) as usize * BLOCK_BYTES;
    match rng.below(3) {
        0 if names.len() > 1 => {
            disk.remove(name).expect("the segment exists");
            format!("{name} removed")
        }
        1 => {
            disk.overwrite(name, block, &[0; BLOCK_BYTES]);
            format!("{name} zeroed at {block}")
        }
        _ => {
            let offset = block + rng.below(4 * HEADER_BYTES as u64) as usize;
            disk.rot(name, offset, 1 << rng.below(8));
            format!("{name} changed at {offset}")
        }
    }
}

#[test]
fn salvage_after_one_fault_before_the_recorded_end_is_exact_or_reports_a_loss() {
    let mut exact = 0;
    for seed in 0..SEEDS {
        let (mut rng, mut disk) = (SplitMix::new(seed), FaultyDisk::new(seed));
        let mut log = Log::create(disk.clone(), options(1), ID, mark(0, 0)).expect("the disk is empty");
        let mut follower = FollowerLog { term: 1, ..FollowerLog::default() };
        let mut numbers = (1..).map(WriteSeq);
        for _ in 0..2 + rng.below(9) {
            let count = if rng.below(2) == 0 { 1 } else { 2 + rng.below(6) };
            let records: Vec<_> = (0..count).map(|_| follower.next_record(&mut rng)).collect();
            let batch: Vec<_> = records.into_iter().zip(&mut numbers).map(|(record, seq)| (seq, record)).collect();
            log.append(&batch).expect("the disk has space");
            if rng.below(3) == 0 {
                log.finish_segment(u64::MAX).expect("the disk works");
            }
            if rng.below(3) == 0 {
                log.do_background_work().expect("the disk works");
            }
        }
        log.durable_end().write(&mut disk).expect("the disk works");
        if rng.below(4) == 0 {
            // The member stops after it has installed the snapshot, and before it has written the mark.
            follower.receive_snapshot(&mut rng);
        }
        let fault = inject(&mut disk, &mut rng);
        let found = salvage_log(&mut disk, follower.checkpoint).expect("damage is not an error");
        if found.loss.is_none_or(|loss| loss.may_be_torn_write) {
            assert_eq!(
                found.log.entries,
                follower.entries[follower.checkpoint.index as usize..],
                "seed {seed}: {fault}"
            );
            exact += 1;
        }
    }
    assert!(exact > SEEDS / 2 && exact < SEEDS, "{exact} of {SEEDS} logs were salvaged without a loss");
}
