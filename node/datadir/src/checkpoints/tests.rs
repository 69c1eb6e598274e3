use std::fs;
use std::path::Path;

use quorate_state::{Command, DeleteRange, KeyRange};

use super::testing::{Member, crash_after, fail_reads, open, small_member};
use super::*;

fn run_kinds(member: &Member) -> Vec<RunKind> {
    member.snapshots.newest().expect("a checkpoint").runs.iter().map(|run| run.kind).collect()
}

fn receive(to: &Member, from: &Member) -> Result<Staged> {
    let chain = from.snapshots.newest().expect("a checkpoint");
    let mut incoming = IncomingSnapshot::begin(&to.snapshots, chain.meta, chain.runs)?;
    for chunk in from.chunks().iter().skip(usize::try_from(incoming.have())?) {
        incoming.push(chunk)?;
    }
    incoming.finish()
}

fn entries(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("an entry").file_name());
    let mut names: Vec<String> = names.map(|name| name.to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// Removing goes on beside everything else.
fn eventually(is_so: impl Fn() -> bool) {
    while !is_so() {
        std::thread::sleep(std::time::Duration::from_millis(2));
    }
}

#[test]
fn a_restart_finds_the_last_checkpoint_and_goes_on_from_it() {
    let mut member = small_member(20);
    assert_eq!(run_kinds(&member), [RunKind::Whole, RunKind::Changes, RunKind::Changes]);
    let hash = member.machine.state_hash();
    member.put("late", "not in a checkpoint");
    member.restart();
    assert_eq!(member.machine.state_hash(), hash);

    let range = KeyRange::prefix("key/00");
    member.apply(&Command::DeleteRange(DeleteRange { range, prev_kv: false }));
    member.apply(&Command::Compact { revision: member.machine.revision() });
    assert!(member.checkpoint().expect("writes"));
    assert_eq!(run_kinds(&member).len(), 4);
    let hash = member.machine.state_hash();
    member.restart();
    assert_eq!((member.machine.state_hash(), run_kinds(&member).len()), (hash, 4));
}

#[test]
fn a_chain_that_is_long_enough_is_followed_by_a_new_one_and_removed() {
    let mut member = small_member(1);
    let first = member.snapshots.newest().expect("a checkpoint").dir;
    for n in 0..RUNS_MAX - 3 {
        member.put("k", &n.to_string());
        assert!(member.checkpoint().expect("writes"));
    }
    let chain = member.snapshots.newest().expect("a checkpoint");
    assert_eq!((chain.runs.len(), &chain.dir), (RUNS_MAX, &first));
    member.put("k", "the last");
    assert!(member.checkpoint().expect("writes"));
    assert_eq!(run_kinds(&member), [RunKind::Whole]);
    eventually(|| !first.exists());
    let hash = member.machine.state_hash();
    member.restart();
    assert_eq!(member.machine.state_hash(), hash);
}

#[test]
fn changes_since_another_checkpoint_are_not_appended() {
    let mut member = small_member(3);
    let meta = SnapshotMeta { index: member.machine.applied_index() + 1, ..member.meta() };
    member.put("k", "v");
    let checkpoint = Checkpoint {
        meta,
        view: member.machine.view(),
        since: Some(1),
        changes: Vec::new(),
        pace: CheckpointPace::default(),
    };
    assert!(member.snapshots.write(checkpoint).expect("writes"));
    assert_eq!(run_kinds(&member), [RunKind::Whole]);
}

/// What becomes of one run on disk.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Trouble {
    Rot,
    /// Reads fail so often with this error of the operating system.
    Refused(u32, i32),
}

const EIO: i32 = 5;
const EACCES: i32 = 13;
const EMFILE: i32 = 24;

#[test]
fn a_run_that_cannot_be_read_costs_nothing_but_what_follows_it_and_that_only_until_it_can() {
    let for_ever = u32::MAX;
    let troubles = [EIO, EACCES, EMFILE].map(|error| [Trouble::Refused(1, error), Trouble::Refused(for_ever, error)]);
    for trouble in troubles.into_iter().flatten().chain([Trouble::Rot]) {
        for bad in 0..3 {
            let mut member = small_member(20);
            let (chain, hash) = (member.snapshots.newest().expect("a checkpoint"), member.machine.state_hash());
            let path = chain.dir.join(chain.runs[bad].name());
            let sound = fs::read(&path).expect("reads");
            match trouble {
                Trouble::Refused(times, error) => fail_reads(&path, times, error),
                Trouble::Rot => {
                    let mut rotten = sound.clone();
                    rotten[sound.len() / 2] ^= 1;
                    fs::write(&path, rotten).expect("writes");
                }
            }
            let passes = matches!(trouble, Trouble::Refused(1, _));
            let before = entries(&chain.dir);
            let found = open(member.dir.path());
            found.snapshots.tidy();
            assert_eq!(entries(&chain.dir), before, "{trouble:?} of run {bad}: a start removes nothing of it");
            let reached = if passes { Some(2) } else { bad.checked_sub(1) };
            let index = found.loaded.as_ref().map(|(meta, _)| meta.index);
            assert_eq!(index, reached.map(|run| chain.runs[run].end.index), "{trouble:?} of run {bad}");
            let told: Vec<bool> = found.unreadable.iter().map(|run| run.may_pass).collect();
            assert_eq!(told, if passes { vec![] } else { vec![trouble != Trouble::Rot] }, "{trouble:?} of run {bad}");

            // As if nothing had been, once it can be read.
            fail_reads(&path, 0, 0);
            fs::write(&path, &sound).expect("writes");
            member.restart();
            assert_eq!(member.machine.state_hash(), hash, "{trouble:?} of run {bad}");
        }
    }
}

#[test]
fn what_could_not_be_read_goes_when_another_state_is_durable_in_its_place() {
    for bad in 0..3 {
        let mut member = small_member(20);
        let chain = member.snapshots.newest().expect("a checkpoint");
        let path = chain.dir.join(chain.runs[bad].name());
        fail_reads(&path, u32::MAX, EIO);
        member.restart();
        member.put("k", "v");
        assert!(member.checkpoint().expect("writes"));
        assert_eq!(run_kinds(&member), [RunKind::Whole], "nothing builds on what could not be read");
        eventually(|| !path.exists());
        // Nor does it come back, whatever it is.
        fail_reads(&path, 0, 0);
        let hash = member.machine.state_hash();
        member.put("k", "w");
        assert!(member.checkpoint().expect("writes"));
        assert_eq!(run_kinds(&member), [RunKind::Whole, RunKind::Changes]);
        member.restart();
        assert_ne!(member.machine.state_hash(), hash);
        assert_eq!(run_kinds(&member).len(), 2);
    }
}

#[test]
fn a_chain_that_cannot_be_read_is_in_nobodys_way() {
    let mut member = small_member(3);
    let chain = member.snapshots.newest().expect("a checkpoint");
    let whole = chain.dir.join(chain.runs[0].name());
    fs::write(&whole, b"not a run").expect("writes");
    member.restart();
    assert_eq!(member.machine.applied_index(), 0);
    while member.machine.applied_index() < 3 {
        member.put("k", "v");
    }
    member.forget_changes();
    assert!(member.checkpoint().expect("writes where the other one was"));
    assert_eq!(member.snapshots.newest().expect("a checkpoint").dir, chain.dir);
    let hash = member.machine.state_hash();
    member.restart();
    assert_eq!(member.machine.state_hash(), hash);
}

#[test]
fn a_stream_goes_on_where_it_was_after_every_chunk_and_after_a_restart() {
    let from = small_member(30);
    let chain = from.snapshots.newest().expect("a checkpoint");
    let chunks = from.chunks();
    assert!(chunks.len() > 15, "{} chunks", chunks.len());
    for restart in [false, true] {
        // With a restart, which costs more, at fewer places: all around the ends of runs.
        let ends = [chain.runs[0].chunks, chain.runs[0].chunks + chain.runs[1].chunks, chunks.len() as u32];
        let near_an_end = |cut: &usize| ends.iter().any(|end| (*end as usize).abs_diff(*cut) <= 1);
        for cut in (0..=chunks.len()).filter(|cut| !restart || *cut == 0 || near_an_end(cut)) {
            let mut to = small_member(1);
            let old = to.machine.state_hash();
            let mut incoming =
                IncomingSnapshot::begin(&to.snapshots, chain.meta.clone(), chain.runs.clone()).expect("begins");
            chunks[..cut].iter().for_each(|chunk| incoming.push(chunk).expect("right"));
            if restart {
                std::mem::forget(incoming);
                to.restart();
                assert_eq!(to.machine.state_hash(), old, "the old state is what is there");
            } else {
                drop(incoming);
            }
            let incoming =
                IncomingSnapshot::begin(&to.snapshots, chain.meta.clone(), chain.runs.clone()).expect("begins");
            assert_eq!(incoming.have(), cut as u64);
            drop(incoming);
            let staged = receive(&to, &from).expect("the rest comes");
            to.machine = staged.adopt().expect("swaps");
            assert_eq!(to.machine.state_hash(), from.machine.state_hash());
            to.restart();
            assert_eq!(to.machine.state_hash(), from.machine.state_hash());
        }
    }
}

#[test]
fn what_is_not_right_on_disk_is_not_counted_after_a_restart() {
    let from = small_member(30);
    let chain = from.snapshots.newest().expect("a checkpoint");
    let chunks = from.chunks();
    for damage in 0..3 {
        let mut to = small_member(0);
        let mut incoming =
            IncomingSnapshot::begin(&to.snapshots, chain.meta.clone(), chain.runs.clone()).expect("begins");
        chunks[..5].iter().for_each(|chunk| incoming.push(chunk).expect("right"));
        std::mem::forget(incoming);
        let path = to.snapshots.incoming_dir().join(chain.runs[0].name());
        let mut bytes = fs::read(&path).expect("reads");
        let third: usize = chunks[..3].iter().map(Vec::len).sum();
        match damage {
            0 => bytes.truncate(third + 10),
            1 => bytes[third + 30] ^= 1,
            _ => bytes[third..].fill(0),
        }
        fs::write(&path, bytes).expect("writes");
        to.restart();
        let incoming = IncomingSnapshot::begin(&to.snapshots, chain.meta.clone(), chain.runs.clone()).expect("begins");
        assert_eq!(incoming.have(), 3);
        drop(incoming);
        assert_eq!(receive(&to, &from).expect("the rest comes").hash(), from.machine.state_hash());
    }
}

#[test]
fn a_flipped_bit_in_any_chunk_is_refused_and_the_right_one_taken() {
    let from = small_member(30);
    let chain = from.snapshots.newest().expect("a checkpoint");
    let to = small_member(0);
    let mut incoming = IncomingSnapshot::begin(&to.snapshots, chain.meta, chain.runs).expect("begins");
    for chunk in from.chunks() {
        for at in 0..chunk.len() {
            let mut bad = chunk.clone();
            bad[at] ^= 1 << (at % 8);
            assert!(matches!(incoming.push(&bad), Err(PushError::Damaged(_))), "byte {at}");
        }
        incoming.push(&chunk).expect("right");
    }
    assert_eq!(incoming.finish().expect("whole").hash(), from.machine.state_hash());
}

#[test]
fn another_snapshot_keeps_what_it_shares_and_removes_the_rest() {
    let mut from = small_member(30);
    let to = small_member(0);
    let before = from.snapshots.newest().expect("a checkpoint");
    let chunks = from.chunks();
    let mut incoming =
        IncomingSnapshot::begin(&to.snapshots, before.meta.clone(), before.runs.clone()).expect("begins");
    chunks[..chunks.len() - 1].iter().for_each(|chunk| incoming.push(chunk).expect("right"));
    drop(incoming);

    // Another run of changes: all that came is of use.
    from.put("k", "v");
    assert!(from.checkpoint().expect("writes"));
    let longer = from.snapshots.newest().expect("a checkpoint");
    let incoming = IncomingSnapshot::begin(&to.snapshots, longer.meta.clone(), longer.runs.clone()).expect("begins");
    assert_eq!(incoming.have(), chunks.len() as u64 - 1);
    drop(incoming);

    // Another whole: nothing is.
    let other = small_member(13);
    let chain = other.snapshots.newest().expect("a checkpoint");
    let incoming = IncomingSnapshot::begin(&to.snapshots, chain.meta.clone(), chain.runs.clone()).expect("begins");
    assert_eq!(incoming.have(), 0);
    assert_eq!(entries(&to.snapshots.incoming_dir()), [chain.runs[0].name()]);
    drop(incoming);
    assert_eq!(receive(&to, &other).expect("comes").hash(), other.machine.state_hash());
}

#[test]
fn the_newer_of_two_streams_writes() {
    let from = small_member(30);
    let to = small_member(0);
    let chain = from.snapshots.newest().expect("a checkpoint");
    let mut stale = IncomingSnapshot::begin(&to.snapshots, chain.meta.clone(), chain.runs.clone()).expect("begins");
    let chunks = from.chunks();
    stale.push(&chunks[0]).expect("right");
    let staged = receive(&to, &from).expect("comes");
    assert!(matches!(stale.push(&chunks[1]), Err(PushError::Failed(_))));
    assert!(IncomingSnapshot::begin(&to.snapshots, chain.meta, chain.runs).is_err(), "one is staged");
    assert_eq!(staged.hash(), from.machine.state_hash());
}

#[test]
fn a_staged_snapshot_that_nobody_wants_is_removed() {
    let from = small_member(30);
    let mut to = small_member(1);
    let old = to.machine.state_hash();
    drop(receive(&to, &from).expect("comes"));
    eventually(|| !to.snapshots.incoming_dir().exists());
    to.restart();
    assert_eq!(to.machine.state_hash(), old);
    let staged = receive(&to, &from).expect("another one may come");
    to.machine = staged.adopt().expect("swaps");
}

#[test]
fn announcements_that_make_no_snapshot_are_refused() {
    let from = small_member(2);
    let to = small_member(0);
    let chain = from.snapshots.newest().expect("a checkpoint");
    let (meta, runs) = (chain.meta, chain.runs);
    let refused = |meta: &SnapshotMeta, runs: &[RunFile]| {
        IncomingSnapshot::begin(&to.snapshots, meta.clone(), runs.to_vec()).is_err()
    };
    assert!(refused(&meta, &[]));
    assert!(refused(&meta, &runs[1..]));
    assert!(refused(&meta, &runs[..2]));
    assert!(refused(&meta, &[&runs[..], &runs[2..]].concat()));
    assert!(refused(&SnapshotMeta { index: meta.index + 1, ..meta.clone() }, &runs));
    let many = vec![runs[0].clone(); RUNS_MAX + 1];
    assert!(refused(&meta, &many));
    // Right in form, but not what the chunks are.
    let mut lying = runs.clone();
    lying[0].chunks += 1;
    let mut incoming = IncomingSnapshot::begin(&to.snapshots, meta, lying).expect("right in form");
    let pushed: Vec<_> = from.chunks().iter().map(|chunk| incoming.push(chunk)).collect();
    assert!(pushed.iter().any(|result| matches!(result, Err(PushError::Failed(_)))));
}

#[test]
fn a_process_that_dies_anywhere_while_it_receives_has_the_old_state_or_the_new() {
    let from = small_member(6);
    let new = from.machine.state_hash();
    let mut seen = [false, false];
    for points in 0.. {
        let mut to = small_member(1);
        let old = to.machine.state_hash();
        crash_after(Some(points));
        let result = receive(&to, &from).and_then(Staged::adopt);
        crash_after(None);
        to.restart();
        let now = to.machine.state_hash();
        assert!(now == old || now == new, "after {points} points");
        seen[usize::from(now == new)] = true;
        if result.is_ok() {
            assert_eq!(now, new);
            break;
        }
        // Whatever is left of it, the next attempt gets there.
        if now == old {
            to.machine = receive(&to, &from).expect("comes").adopt().expect("swaps");
            to.restart();
            assert_eq!(to.machine.state_hash(), new);
        }
        assert!(points < 500);
    }
    assert_eq!(seen, [true, true]);
}

#[test]
fn a_process_that_dies_anywhere_while_it_writes_a_checkpoint_has_the_one_before_or_this() {
    for whole in [false, true] {
        for points in 0.. {
            let mut member = small_member(6);
            if whole {
                member.forget_changes();
            }
            let old = member.machine.state_hash();
            member.put("key/003", "new");
            let new = member.machine.state_hash();
            crash_after(Some(points));
            let result = member.checkpoint();
            crash_after(None);
            if let Ok(written) = result {
                assert!(written);
                assert_eq!(run_kinds(&member).len() == 1, whole);
            }
            member.restart();
            let now = member.machine.state_hash();
            assert!(now == old || now == new, "after {points} points");
            if result.is_ok() {
                assert_eq!(now, new);
                break;
            }
            member.put("key/004", "after the crash");
            let hash = member.machine.state_hash();
            assert!(member.checkpoint().expect("writes"));
            member.restart();
            assert_eq!(member.machine.state_hash(), hash);
        }
    }
}

/// The first chunk of a run as a release with another format would have sealed it.
fn as_of_other_format(run: &mut [u8]) {
    let head = quorate_state::snapshot::CHUNK_HEADER_BYTES;
    let body = u32::from_le_bytes(run[10..14].try_into().expect("four bytes"));
    let end = head + usize::try_from(body).expect("it fits");
    run[4] = quorate_state::snapshot::FORMAT_VERSION + 1;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&run[..head - 4]), &run[head..end]);
    run[head - 4..head].copy_from_slice(&crc.to_le_bytes());
}

#[test]
fn runs_of_another_format_are_left_as_they_are_and_rotten_ones_are_not() {
    for other in 0..3 {
        let member = small_member(20);
        let chain = member.snapshots.newest().expect("a checkpoint");
        let path = chain.dir.join(chain.runs[other].name());
        let sound = fs::read(&path).expect("readable");
        let mut bytes = sound.clone();
        as_of_other_format(&mut bytes);
        fs::write(&path, &bytes).expect("writable");
        let before = entries(&chain.dir);
        let root = member.dir.path().join("snap");
        let error = Snapshots::open(root.clone()).map(drop).expect_err("it is not this program's to read");
        assert!(error.is::<load::OtherFormat>() && error.to_string().contains("run the release"), "{error:#}");
        assert_eq!(entries(&chain.dir), before);
        // With the same byte changed by rot its checksum says so.
        let mut rotten = sound;
        rotten[4] += 1;
        fs::write(&path, &rotten).expect("writable");
        let found = Snapshots::open(root).expect("rot is no reason to stop here");
        assert_eq!(found.loaded.is_some(), other > 0, "what comes before the rot is still good");
    }
}
