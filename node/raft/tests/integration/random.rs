//! Checks safety and liveness under random schedules. `RAFT_SEED=n` replays the schedule with seed n, and
//! `RAFT_SEEDS=n` runs n schedules.

use std::collections::BTreeMap;

use quorate_raft::io::{Effect, RaftEvent, RequestOutcome};
use quorate_raft::types::MemberId;

fn seeds(default: u64) -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().and_then(|text: String| text.parse::<u64>().ok());
    match number("RAFT_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("RAFT_SEEDS").unwrap_or(default),
    }
}

/// Effects that at least one schedule must produce. If an effect never occurs, the schedules have too little coverage.
const MUST_HAPPEN: &[&str] = &[
    "Write TruncateTo",
    "Write SnapshotMark",
    "Install",
    "SendSnapshot",
    "ReadAt",
    "Resolve Committed",
    "Resolve Transferred",
    "Resolve TransferAborted",
    "Resolve Unknown",
    "Refused ChangeInFlight",
    "Refused ConfigMismatch",
    "Refused LearnerBehind",
    "Refused QuorumAtRisk",
    "Refused Overloaded",
    "Event Removed",
    "SteppedDown QuorumLost",
    "SteppedDown HigherTerm",
    "joint ConfigActive",
    "joint ConfigCommitted",
];

fn kind(_: MemberId, effect: &Effect) -> String {
    let first =
        |value: &dyn std::fmt::Debug| format!("{value:?}").split(['(', '{', ' ']).next().unwrap_or_default().to_owned();
    match effect {
        Effect::Write { record, .. } => format!("Write {}", first(record)),
        Effect::Send { msg, .. } => format!("Send {}", first(msg)),
        Effect::Resolve { outcome: RequestOutcome::Refused(refusal), .. } => format!("Refused {}", first(refusal)),
        Effect::Resolve { outcome, .. } => format!("Resolve {}", first(outcome)),
        Effect::Event(RaftEvent::SteppedDown { why, .. }) => format!("SteppedDown {why:?}"),
        Effect::Event(event @ (RaftEvent::ConfigActive { config, .. } | RaftEvent::ConfigCommitted { config, .. }))
            if config.is_joint() =>
        {
            format!("joint {}", first(event))
        }
        Effect::Event(event) => format!("Event {}", first(event)),
        other => first(other),
    }
}

#[test]
fn random_schedules_preserve_safety_and_recover_after_faults_end() {
    let (mut committed, mut reads, mut seen) = (0, 0, BTreeMap::new());
    for seed in seeds(150) {
        let result = std::panic::catch_unwind(|| {
            let chaos = crate::chaos::run_schedule(seed);
            let mut seen = BTreeMap::new();
            for (id, effect) in &chaos.net.trace {
                *seen.entry(kind(*id, effect)).or_insert(0_u64) += 1;
            }
            (chaos.net.truth.committed.len(), chaos.net.truth.reads_done, seen)
        });
        let Ok((entries, answered, kinds)) = result else { panic!("RAFT_SEED={seed} fails") };
        committed += entries;
        reads += answered;
        for (kind, count) in kinds {
            *seen.entry(kind).or_insert(0_u64) += count;
        }
    }
    println!("{committed} entries committed, {reads} reads answered");
    for (kind, count) in &seen {
        println!("{count:8} {kind}");
    }
    for rare in MUST_HAPPEN {
        assert!(seen.contains_key(*rare), "no schedule produced {rare:?}");
    }
}

#[test]
fn lease_reads_are_never_stale_under_random_schedules() {
    let mut reads = 0;
    for seed in seeds(150) {
        let Ok(net) = std::panic::catch_unwind(|| crate::chaos::run_lease_schedule(seed)) else {
            panic!("RAFT_SEED={seed} fails")
        };
        reads += net.truth.reads_done;
    }
    println!("{reads} reads answered under leases");
    assert!(reads > 0, "no read was served");
}

#[test]
fn equal_seeds_give_equal_runs() {
    let one = crate::chaos::run_schedule(3);
    let other = crate::chaos::run_schedule(3);
    assert_eq!(one.net.summary(), other.net.summary());
    assert_eq!(one.net.truth.committed, other.net.truth.committed);
}
