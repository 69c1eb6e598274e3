//! Compares the state machine with the reference model on random commands, interleaved with snapshots and restores.

use crate::common::commands;
use crate::common::model::Model;
use crate::common::rng::Rng;
use bytes::{Bytes, BytesMut};
use quorate_state::version::VERSION_OVERHEAD_BYTES;
use quorate_state::view::View;
use quorate_state::{
    ClusterVersion, Command, EventKind, KeyRange, LeaseRemainder, LeaseRemainders, Machine, StateError,
};

/// Asserts that every kind of read matches the model.
fn assert_same_reads(rng: &mut Rng, view: &View, model: &Model) {
    assert_eq!(view.revision(), model.revision);
    assert_eq!(view.compact_revision(), model.compact_revision);
    assert_eq!(view.cluster_version(), model.cluster_version);
    assert_eq!(view.alarms().collect::<Vec<_>>(), model.alarms);
    assert_eq!(view.catalog().check_mark(), model.check_mark);
    let settings = model.settings.iter().map(|(name, value)| (&name[..], &value[..]));
    assert!(view.catalog().settings("").map(|(name, value)| (name.as_bytes(), value.as_bytes())).eq(settings));
    let (index, epoch) = &model.register_epoch;
    assert_eq!(view.catalog().register_epoch().unwrap_or_default(), (*index, &epoch[..]));
    assert!(view.catalog().pending_writes(0).eq(model.pending.clone()), "pending writes differ");
    assert!(view.leases().iter().eq(model.leases.iter().map(|(id, lease)| (*id, *lease))));
    for id in 1..=3 {
        assert!(view.leased_keys().of(id).eq(&model.keys_of(id)), "lease {id}");
        assert_eq!(view.catalog().lease_remainder(id), model.remainders.0.get(&id).copied(), "lease {id}");
    }
    for _ in 0..6 {
        let range = commands::range(rng, model.revision);
        assert_eq!(view.range(&range), model.range(&range), "{range:?}");
    }
    for _ in 0..3 {
        let key = commands::key(rng);
        assert_eq!(view.get(&key), model.get_at(&key, i64::MAX));
        let revision = commands::revision(rng, model.revision).max(1);
        let wanted = match revision {
            r if r > model.revision => Err(StateError::FutureRevision),
            r if r < model.compact_revision => Err(StateError::Compacted),
            _ => Ok(model.get_at(&key, revision)),
        };
        assert_eq!(view.get_at(&key, revision), wanted);
    }
    assert_same_history(rng, view, model);
}

fn assert_same_history(rng: &mut Rng, view: &View, model: &Model) {
    let range = commands::key_range(rng);
    let mut from = commands::revision(rng, model.revision);
    if from < model.compact_revision {
        assert_eq!(view.events(&range, from, 0), Err(StateError::Compacted));
        return;
    }
    let wanted: Vec<_> =
        model.versions.iter().filter(|v| v.mod_revision() >= from && range.contains(v.key())).cloned().collect();
    let limit = usize::try_from(rng.below(4)).unwrap();
    let mut got = Vec::new();
    while from <= view.revision() {
        let events = view.events(&range, from, limit).unwrap();
        assert!(events.next_revision > from, "each call makes progress");
        assert!(events.events.iter().all(|e| (from..events.next_revision).contains(&e.revision())));
        from = events.next_revision;
        got.extend(events.events);
    }
    for event in &got {
        let before = event.revision() - 1;
        let prev = if before < model.compact_revision { None } else { model.get_at(event.kv.key(), before) };
        assert_eq!(view.prev_kv(event), prev);
        assert_eq!(event.kind == EventKind::Delete, event.kv.version() == 0);
    }
    assert_eq!(got.into_iter().map(|e| e.kv).collect::<Vec<_>>(), wanted);
}

fn recode(command: &Command) -> Command {
    let mut out = BytesMut::new();
    command.encode(&mut out);
    let decoded = Command::decode(out.freeze()).unwrap();
    assert_eq!(&decoded, command);
    decoded
}

fn assert_same_snapshot(machine: &Machine, index: u64) -> Machine {
    let meta = Bytes::from(format!("meta {index}"));
    let chunks: Vec<_> = machine.view().snapshot_chunks(&meta).collect();
    let restored = Machine::restore(chunks.clone()).unwrap();
    assert_eq!(restored.meta, meta);
    let view = restored.machine.view();
    assert_eq!((view.applied_index(), view.revision()), (index, machine.revision()));
    assert_eq!(view.state_hash(), machine.state_hash());
    assert_eq!(view.size_bytes(), machine.size_bytes());
    assert_eq!(view.snapshot_chunks(&meta).collect::<Vec<_>>(), chunks, "a restored state gives the same bytes");
    restored.machine
}

/// Generates a lease expiry. It is usually valid, but sometimes refers to an earlier grant or comes from an earlier
/// term.
fn expiry(rng: &mut Rng, machine: &Machine) -> Command {
    let (id, granted_at) = machine.view().leases().iter().next().map_or((1, 1), |(id, lease)| (id, lease.granted_at));
    Command::LeaseExpire { id, granted_at: granted_at - u64::from(rng.one_in(4)), term: 1 - u64::from(rng.one_in(4)) }
}

/// Generates a command that sets random remaining TTLs, possibly for leases that do not exist. The sequence numbers of
/// these commands usually increase, but some are lower, to simulate commands that arrive late.
fn remainders(rng: &mut Rng, machine: &Machine, index: u64) -> Command {
    let view = machine.view();
    let one = |rng: &mut Rng| {
        let id = rng.below(4).cast_signed();
        let granted_at = view.leases().get(id).map_or(1, |lease| lease.granted_at) + u64::from(rng.one_in(5));
        LeaseRemainder { id, granted_at, seconds: rng.below(3) }
    };
    let remainders = (0..rng.below(4)).map(|_| one(rng)).collect();
    let number = index - if rng.one_in(3) { rng.below(40).min(index) } else { 0 };
    Command::LeaseRemainders(LeaseRemainders { term: 1 - u64::from(rng.one_in(6)), number, remainders })
}

/// Generates a command that executes or drops the first pending write, if there is one.
fn decision(rng: &mut Rng, machine: &Machine) -> Command {
    let pending = machine.view().catalog().pending_writes(0).next();
    Command::DecideWrite(commands::decision(rng, pending.map_or(3, |(index, _)| index)))
}

/// Returns an upper bound on the growth of the store if `command` executes a pending write.
fn pending_growth(command: &Command, view: &View) -> u64 {
    let Command::DecideWrite(decision) = command else { return 0 };
    let pending = view.catalog().pending_writes(decision.index).next().filter(|(index, _)| *index == decision.index);
    pending.map_or(0, |(_, pending)| pending.write.growth(&|key| view.get(key).map_or(0, |kv| kv.value().len() as u64)))
}

#[allow(clippy::too_many_lines, reason = "one run from its start to its end")]
fn run(seed: u64) {
    let mut rng = Rng::new(seed);
    let (mut machine, mut model) = (Machine::new(), Model::new());
    let mut twin = Machine::new();
    let mut pictures = Vec::new();
    let mut sent = vec![Command::Compact { revision: 0 }];
    for index in 1..=250 {
        let mut command = match rng.below(20) {
            // A revision bump succeeds only before the first write, so some seeds start with a bump.
            _ if index == 1 && seed.is_multiple_of(4) => Command::ClusterVersion(ClusterVersion::new(0, 1)),
            _ if index == 2 && seed.is_multiple_of(4) => Command::BumpRevision { revision: 30 },
            0 => expiry(&mut rng, &machine),
            1 => decision(&mut rng, &machine),
            2 => remainders(&mut rng, &machine, index),
            _ => commands::command(&mut rng, model.revision),
        };
        if let Command::Guarded { guard, .. } = &mut command {
            for fence in &mut guard.fences {
                if let Some(kv) = machine.view().get(&fence.lock_key)
                    && !rng.one_in(4)
                {
                    fence.token = kv.create_revision();
                }
            }
            sent.push(command.clone());
        } else if rng.one_in(12) {
            command = rng.pick(&sent).clone();
        }
        let hash = machine.state_hash();
        let settled = !machine.view().compaction_pending();
        let before = machine.view();
        let growth = command.growth(&|key| before.get(key).map_or(0, |kv| kv.value().len() as u64));
        let applied = machine.apply(index, 1, Some(&command));
        let twin_applied = twin.apply(index, 1, Some(&recode(&command)));
        assert_eq!(applied, twin_applied, "a restored twin answers the same");
        let (mut outcome, made) = model.apply(&command);
        let has_id = matches!(&command, Command::Guarded { guard, .. } if guard.request.is_some());
        if let Ok(quorate_state::Response::NotKept { revision, .. }) = &applied.outcome {
            let first = outcome.as_ref().expect("a request that was executed");
            assert!(has_id && first.revision() == *revision && format!("{first:?}").len() > 256, "{first:?}");
            outcome = applied.outcome.clone();
        }
        assert_eq!(applied.outcome, outcome, "seed {seed} index {index} {command:?}");
        assert_eq!(applied.events.iter().map(|e| e.kv.clone()).collect::<Vec<_>>(), made);
        assert_eq!(applied.revision, model.revision);
        let mut touched = std::collections::BTreeSet::new();
        for event in applied.events.iter().filter(|event| touched.insert(event.kv.copy_key())) {
            assert_eq!(event.replaced, before.get(event.kv.key()), "an event carries the key's previous version");
        }
        let tombstones =
            made.iter().filter(|v| v.is_tombstone()).map(|v| v.key().len() as u64 + VERSION_OVERHEAD_BYTES);
        let growth = growth + pending_growth(&command, &before);
        let bound = before.size_bytes() + growth + tombstones.sum::<u64>();
        // These commands report a growth of zero, so that a full store still accepts them. Add an allowance for the
        // space that they use.
        let bound = bound
            + match &command {
                Command::Configure(changes) => 256 * changes.len() as u64,
                Command::ConsistencyCheck { .. } | Command::RegisterEpoch { .. } => 256,
                Command::LeaseRemainders(noted) => 256 * (1 + noted.remainders.len() as u64),
                _ => 0,
            };
        let bound = bound + if has_id { 768 } else { 0 };
        assert!(machine.size_bytes() <= bound, "the state grew by more than the command's estimate: {command:?}");
        if outcome.is_err() && settled && !has_id {
            assert_eq!(machine.state_hash(), hash, "a refused command changes nothing");
        }
        if let Command::Txn(txn) = &command
            && txn.is_read_only()
            && txn.validate(quorate_state::Limits::default()).is_ok()
        {
            let wanted = applied.outcome.map(|r| match r {
                quorate_state::Response::Txn(txn) => txn,
                other => panic!("expected a txn response, got {other:?}"),
            });
            assert_eq!(machine.view().txn(txn), wanted);
        }
        assert_same_reads(&mut rng, &machine.view(), &model);
        assert_eq!(machine.state_hash(), twin.state_hash());
        assert_eq!(machine.view().hash_kv(0), twin.view().hash_kv(0));
        if rng.one_in(40) {
            twin = assert_same_snapshot(&machine, index);
        }
        if rng.one_in(40) {
            pictures.push((machine.view(), model.clone()));
        }
    }
    for (view, model) in pictures {
        assert_same_reads(&mut rng, &view, &model);
    }
    assert_same_reads(&mut rng, &machine.view(), &model);
}

#[test]
fn the_state_machine_matches_the_reference_model() {
    for seed in 0..150 {
        run(seed);
    }
}

#[test]
fn hash_kv_is_independent_of_compaction_progress() {
    let put = |n: i64| {
        Command::Put(quorate_state::Put {
            key: Bytes::from(format!("k{}", n % 700)),
            value: Bytes::from(format!("{n}")),
            ..Default::default()
        })
    };
    let mut machine = Machine::new();
    let mut index = 0;
    let mut apply = |machine: &mut Machine, command: Option<&Command>| {
        index += 1;
        machine.apply(index, 1, command).outcome.unwrap();
    };
    for n in 0..3_000 {
        apply(&mut machine, Some(&put(n)));
    }
    let all = KeyRange::all();
    apply(&mut machine, Some(&Command::DeleteRange(quorate_state::DeleteRange { range: all, prev_kv: false })));
    apply(&mut machine, Some(&put(1)));
    let before = machine.size_bytes();
    let compact = Command::Compact { revision: machine.revision() };
    apply(&mut machine, Some(&compact));
    assert!(machine.view().compaction_pending());
    let hash = machine.view().hash_kv(0).unwrap();
    while machine.view().compaction_pending() {
        assert_eq!(machine.view().hash_kv(0).unwrap(), hash);
        apply(&mut machine, None);
    }
    assert_eq!(machine.view().hash_kv(0).unwrap(), hash);
    assert_eq!(machine.view().change_count(), 1, "the change at the compact revision stays");
    assert!(machine.size_bytes() < 300 && before > 3_000 * 256);
}

#[test]
fn small_writes_do_little_compaction_work_from_version_0_3() {
    for (minor, forgotten_by_put) in [(2, 256), (3, 8)] {
        let mut machine = Machine::new();
        let mut apply = |command: Command| {
            let before = machine.view().change_count();
            let applied = machine.apply(machine.applied_index() + 1, 1, Some(&command));
            before + applied.events.len() - machine.view().change_count()
        };
        let put = || Command::Put(quorate_state::Put { key: "a".into(), ..Default::default() });
        apply(Command::ClusterVersion(quorate_state::ClusterVersion::new(0, minor)));
        for _ in 0..1_000 {
            apply(put());
        }
        assert_eq!(apply(Command::Compact { revision: 1_000 }), 256);
        assert_eq!(apply(put()), forgotten_by_put, "version 0.{minor}");
        assert_eq!(
            apply(Command::Compact { revision: 1_000 }),
            256,
            "a repeated compaction is refused, but makes progress"
        );
    }
}

#[test]
fn views_and_snapshots_are_send_and_sync() {
    fn may_go<T: Send + Sync + 'static>(_: &T) {}
    let machine = Machine::new();
    may_go(&machine.view());
    may_go(&machine.view().snapshot_chunks(b""));
    may_go(&machine);
}
