//! Intact snapshots restore the state exactly, and damaged snapshots are rejected.

use crate::common::commands;
use crate::common::rng::Rng;
use bytes::Bytes;
use quorate_state::snapshot::{self, CHUNK_BYTES, CHUNK_BYTES_MAX, CHUNK_HEADER_BYTES, ChunkDamage};
use quorate_state::{Command, KeyRange, KeyValue, Machine, Put, RestoreError, Restorer, RunEnd, SnapshotChunks};

fn put(machine: &mut Machine, key: String, value: Vec<u8>) {
    let command = Command::Put(Put { key: key.into(), value: value.into(), ..Put::default() });
    let (index, term) = (machine.applied_index() + 1, machine.view().applied_term().max(1));
    machine.apply(index, term, Some(&command)).outcome.unwrap();
}

fn small() -> Machine {
    let mut machine = Machine::new();
    let mut rng = Rng::new(3);
    for index in 1..=60 {
        let command = commands::command(&mut rng, machine.revision());
        drop(machine.apply(index, 1, Some(&command)));
    }
    machine
}

/// A state of several chunks, with a value larger than a chunk, many versions of one key, and deletions.
fn large() -> Machine {
    let mut machine = Machine::new();
    for n in 0..60_u32 {
        put(&mut machine, format!("big/{n:03}"), vec![n.to_le_bytes()[0]; 100_000]);
        put(&mut machine, "hot".into(), vec![7; 10_000]);
    }
    put(&mut machine, "huge".into(), vec![9; 3 << 20]);
    let range = KeyRange::prefix("big/01");
    let delete = Command::DeleteRange(quorate_state::DeleteRange { range, prev_kv: false });
    machine.apply(machine.applied_index() + 1, 2, Some(&delete)).outcome.unwrap();
    machine
}

fn count(chunk: &Bytes) -> usize {
    snapshot::decode(chunk, 0).unwrap().record_count()
}

fn chunks(machine: &Machine) -> Vec<Bytes> {
    machine.view().snapshot_chunks(b"meta").collect()
}

#[test]
fn a_large_state_round_trips_in_chunks_of_about_a_mebibyte() {
    let machine = large();
    let chunks = chunks(&machine);
    let most = CHUNK_BYTES + (3 << 20) + 100;
    assert!(chunks.len() > 6 && most < CHUNK_BYTES_MAX && chunks.iter().all(|c| c.len() <= most), "{}", chunks.len());
    let small: Vec<_> = machine.view().snapshot_chunks(b"meta").of_bytes(1).collect();
    assert_eq!(small.len(), 1 + machine.view().snapshot_chunks(b"").map(|c| count(&c)).sum::<usize>() + 1);
    assert_eq!(Machine::restore(small).unwrap().machine.state_hash(), machine.state_hash());
    let restored = Machine::restore(chunks).unwrap().machine;
    assert_eq!(restored.state_hash(), machine.state_hash());
    assert_eq!(restored.view().hash_kv(0), machine.view().hash_kv(0));
    assert_eq!(restored.view().get(b"huge").unwrap().value().len(), 3 << 20);
    assert_eq!(restored.view().applied_term(), 2);
    assert_eq!(restored.view().get_at(b"big/011", 60).unwrap(), machine.view().get_at(b"big/011", 60).unwrap());
}

#[test]
fn a_snapshot_is_unaffected_by_later_writes() {
    let mut machine = large();
    let hash = machine.state_hash();
    let mut stream = machine.view().snapshot_chunks(b"");
    let mut chunks = vec![stream.next().unwrap()];
    for n in 0..100 {
        put(&mut machine, format!("big/{n:03}"), vec![1; 10]);
    }
    chunks.extend(stream);
    assert_eq!(Machine::restore(chunks).unwrap().machine.state_hash(), hash);
}

#[test]
fn an_empty_store_round_trips_through_a_snapshot() {
    let chunks: Vec<_> = Machine::new().view().snapshot_chunks(b"x").collect();
    assert_eq!(chunks.len(), 1);
    let restored = Machine::restore(chunks).unwrap();
    assert_eq!((restored.machine.revision(), restored.meta), (1, Bytes::from_static(b"x")));
}

#[test]
fn every_bit_flip_and_truncation_is_rejected() {
    let chunks = chunks(&small());
    assert_eq!(chunks.len(), 1);
    for at in 0..chunks[0].len() {
        for flip in [0x01, 0x80, 0xff] {
            let mut bytes = chunks[0].to_vec();
            bytes[at] ^= flip;
            assert!(Machine::restore([bytes.into()]).is_err(), "byte {at} flipped by {flip:#x}");
        }
        assert!(Machine::restore([chunks[0].slice(..at)]).is_err(), "cut to {at} bytes");
    }
}

#[test]
fn a_checksum_error_names_the_corrupt_chunk() {
    let mut chunks = chunks(&large());
    let mut bytes = chunks[3].to_vec();
    bytes[CHUNK_HEADER_BYTES + 1_000] ^= 1;
    chunks[3] = bytes.into();
    assert_eq!(
        Machine::restore(chunks).unwrap_err(),
        RestoreError::Chunk { sequence: 3, found: ChunkDamage::Checksum }
    );
}

#[test]
fn missing_duplicated_reordered_and_unrelated_chunks_are_rejected() {
    let machine = large();
    let whole = chunks(&machine);
    let place = |sequence| RestoreError::Chunk { sequence, found: ChunkDamage::Misplaced };
    let refused = |chunks: Vec<Bytes>| Machine::restore(chunks).unwrap_err();

    assert_eq!(refused([&whole[..1], &whole[2..]].concat()), place(1));
    assert_eq!(refused([&whole[..2], &whole[1..]].concat()), place(2));
    let mut swapped = whole.clone();
    swapped.swap(2, 3);
    assert_eq!(refused(swapped), place(2));
    let last = u32::try_from(whole.len()).unwrap();
    assert_eq!(refused(whole[..whole.len() - 1].to_vec()), RestoreError::Truncated { chunks: last - 1 });
    assert_eq!(refused(Vec::new()), RestoreError::Truncated { chunks: 0 });
    let after = RestoreError::Chunk { sequence: last, found: ChunkDamage::AfterLast };
    assert_eq!(refused([&whole[..], &whole[..1]].concat()), after);

    // A chunk from another snapshot has a valid sequence number and checksum. It is rejected because it was written
    // after a different preceding chunk.
    let other: Vec<_> = machine.view().snapshot_chunks(b"mete").collect();
    let mut mixed = whole.clone();
    mixed[1] = other[1].clone();
    assert_eq!(refused(mixed), place(1));
}

#[test]
fn a_snapshot_can_be_restored_one_chunk_at_a_time() {
    let machine = large();
    let mut restorer = Restorer::default();
    for chunk in machine.view().snapshot_chunks(b"m") {
        restorer.push(snapshot::decode(&chunk, 0).unwrap()).unwrap();
    }
    assert_eq!(restorer.finish().unwrap().machine.state_hash(), machine.state_hash());
}

/// The snapshot data that successive checkpoints write: one run of chunks with the full state, followed by incremental
/// runs with the changes.
struct Chain {
    whole: Vec<Bytes>,
    changes: Vec<Vec<Bytes>>,
    end: RunEnd,
}

impl Chain {
    fn begin(machine: &Machine) -> Chain {
        let whole = machine.view().snapshot_chunks(b"whole").of_bytes(200);
        let mut chain = Chain { whole: Vec::new(), changes: Vec::new(), end: RunEnd { index: 0, crc: 0 } };
        chain.whole = chain.run(machine, whole);
        chain
    }

    fn run(&mut self, machine: &Machine, mut chunks: SnapshotChunks) -> Vec<Bytes> {
        let run = chunks.by_ref().collect();
        self.end = RunEnd { index: machine.applied_index(), crc: chunks.place().crc };
        run
    }

    fn extend(&mut self, machine: &Machine, changes: Vec<KeyValue>) {
        let chunks = machine.view().change_chunks(changes, self.end, b"changes").of_bytes(200);
        let run = self.run(machine, chunks);
        self.changes.push(run);
    }

    fn restore(&self) -> Result<Machine, RestoreError> {
        let mut restorer = Restorer::default();
        for chunk in self.changes.iter().rev().flatten().chain(&self.whole) {
            restorer.push(snapshot::decode(chunk, 0)?)?;
        }
        Ok(restorer.finish()?.machine)
    }
}

/// Applies random commands, including compactions. Every few commands, appends the changes to the checkpoint chain as
/// an incremental run.
fn chain_and_machine(seed: u64) -> (Chain, Machine) {
    let mut rng = Rng::new(seed);
    let (mut machine, mut changes) = (Machine::new(), Vec::new());
    let mut chain = Chain::begin(&machine);
    for index in 1..=200 {
        let command = if rng.one_in(8) {
            Command::Compact { revision: machine.revision() - i64::try_from(rng.below(3)).unwrap() }
        } else {
            commands::command(&mut rng, machine.revision())
        };
        let applied = machine.apply(index, 1, Some(&command));
        changes.extend(applied.events.iter().map(|event| event.kv.clone()));
        if rng.one_in(60) {
            (chain, changes) = (Chain::begin(&machine), Vec::new());
        } else if rng.one_in(6) {
            chain.extend(&machine, std::mem::take(&mut changes));
            let mut restored = chain.restore().unwrap();
            assert_eq!(restored.state_hash(), machine.state_hash(), "seed {seed} at {index}");
            assert_eq!(restored.view().hash_kv(0), machine.view().hash_kv(0));
            assert!(restored.view().snapshot_chunks(b"").eq(machine.view().snapshot_chunks(b"")));
            for (id, _) in machine.view().leases().iter() {
                assert!(restored.view().leased_keys().of(id).eq(machine.view().leased_keys().of(id)));
            }
            if rng.one_in(2) {
                // Continue with the restored machine, which must behave like the original.
                std::mem::swap(&mut machine, &mut restored);
            }
        }
    }
    chain.extend(&machine, changes);
    (chain, machine)
}

#[test]
fn a_full_run_and_its_incremental_runs_restore_the_state() {
    for seed in 0..150 {
        let (chain, machine) = chain_and_machine(seed);
        assert_eq!(chain.restore().unwrap().state_hash(), machine.state_hash());
    }
}

#[test]
fn a_base_run_can_replace_the_runs_before_any_change() {
    for seed in 0..100 {
        let (mut rng, mut machine) = (Rng::new(seed), Machine::new());
        // For each incremental run: the end of the previous run, and its own first change.
        let (mut chain, mut starts) = (Chain::begin(&machine), Vec::new());
        for _ in 0..30 {
            let mut changes = Vec::new();
            for _ in 0..=rng.below(8) {
                let command = if rng.one_in(8) {
                    Command::Compact { revision: machine.revision() - i64::try_from(rng.below(12)).unwrap() }
                } else {
                    commands::command(&mut rng, machine.revision())
                };
                let applied = machine.apply(machine.applied_index() + 1, 1, Some(&command));
                changes.extend(applied.events.iter().map(|event| event.kv.clone()));
            }
            starts.push((chain.end, changes.iter().map(KeyValue::at).min()));
            chain.extend(&machine, changes);
            let replaced = usize::try_from(rng.below(8)).unwrap();
            if let Some(&(replaces, Some(before))) = starts.get(replaced) {
                chain.whole = machine.view().base_chunks(replaces, before).of_bytes(200).collect();
                starts.drain(..replaced);
                chain.changes.drain(..replaced);
                let last = chain.changes.pop().unwrap();
                assert_eq!(chain.restore().unwrap_err(), RestoreError::IncompleteBase { index: chain.end.index });
                chain.changes.push(last);
            }
            let restored = chain.restore().unwrap();
            assert!(restored.view().snapshot_chunks(b"").eq(machine.view().snapshot_chunks(b"")), "seed {seed}");
        }
    }
}

#[test]
fn a_chain_with_a_missing_reordered_or_unrelated_run_is_rejected() {
    let is_long = |(chain, _): &(Chain, Machine)| chain.changes.iter().any(|run| run.len() > 1);
    let (mut chain, mut machine) = (1..).map(chain_and_machine).find(is_long).unwrap();
    let mut changes = Vec::new();
    for n in 0..3_u8 {
        let command = Command::Put(Put { key: vec![n].into(), value: vec![n].into(), ..Put::default() });
        let applied = machine.apply(machine.applied_index() + 1, 1, Some(&command));
        changes.extend(applied.events.iter().map(|event| event.kv.clone()));
        chain.extend(&machine, std::mem::take(&mut changes));
    }
    assert!(chain.restore().is_ok());
    let whole = chain.changes.clone();
    for at in 0..whole.len() - 1 {
        chain.changes = [&whole[..at], &whole[at + 1..]].concat();
        assert_eq!(chain.restore().unwrap_err(), RestoreError::Chain, "without {at}");
    }
    chain.changes = whole.clone();
    chain.changes.swap(0, 1);
    assert_eq!(chain.restore().unwrap_err(), RestoreError::Chain);
    chain.changes = whole.clone();
    let long = whole.iter().position(|run| run.len() > 1).unwrap();
    chain.changes[long].pop();
    let error = chain.restore().unwrap_err();
    assert!(matches!(error, RestoreError::Chunk { found: ChunkDamage::Misplaced, .. }), "{error}");
    // Without its last incremental run, the checkpoint chain restores a valid older state.
    chain.changes = whole[..whole.len() - 1].to_vec();
    assert_eq!(chain.restore().unwrap().applied_index(), machine.applied_index() - 1);
}

#[test]
fn compacting_at_the_current_revision_frees_values_deleted_in_it() {
    let mut machine = Machine::new();
    for n in 0..1_000 {
        put(&mut machine, format!("k{n}"), vec![1; 100]);
    }
    let full = machine.size_bytes();
    let range = KeyRange::all();
    let delete = Command::DeleteRange(quorate_state::DeleteRange { range, prev_kv: false });
    machine.apply(machine.applied_index() + 1, 1, Some(&delete)).outcome.unwrap();
    let compact = Command::Compact { revision: machine.revision() };
    machine.apply(machine.applied_index() + 1, 1, Some(&compact)).outcome.unwrap();
    while machine.view().compaction_pending() {
        machine.apply(machine.applied_index() + 1, 1, None);
    }
    // The tombstones are kept for a watch that starts at the compact revision.
    assert_eq!(machine.view().events(&KeyRange::all(), machine.revision(), 0).unwrap().events.len(), 1_000);
    assert!(machine.size_bytes() < full, "{} of {full}", machine.size_bytes());
    let chunks = chunks(&machine);
    assert_eq!(Machine::restore(chunks).unwrap().machine.state_hash(), machine.state_hash());
    put(&mut machine, "last".into(), vec![1]);
    let compact = Command::Compact { revision: machine.revision() };
    machine.apply(machine.applied_index() + 1, 1, Some(&compact)).outcome.unwrap();
    while machine.view().compaction_pending() {
        machine.apply(machine.applied_index() + 1, 1, None);
    }
    assert_eq!(machine.view().change_count(), 1);
    assert!(machine.size_bytes() < 1_000, "{}", machine.size_bytes());
}
