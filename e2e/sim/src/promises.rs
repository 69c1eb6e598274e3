//! The invariants that every run checks. A violation message begins with the invariant's ID. When the minimizer reduces
//! a failing run, it uses that ID to recognize the same failure. The invariant's name appears only in reports.

/// The ID, name and description of each invariant.
pub const INVARIANTS: [(&str, &str, &str); 21] = [
    ("I1", "AcknowledgedWritesSurvive", "acknowledged writes and votes are durable and survive a crash"),
    ("I2", "OneOrderOfCalls", "responses are linearizable: they match one order of calls that respects real time"),
    ("I3", "EqualStates", "members that have applied the same entries hold the same state"),
    ("I4", "WatchesMissNothing", "a watch receives every change exactly once, in order, and receives no other events"),
    ("I5", "RaftIsSafe", "each term has one leader, logs match, and later leaders have every committed entry"),
    (
        "I6",
        "MembershipChangesAreSafe",
        "membership changes happen one at a time, majorities overlap, and removed IDs are not reused",
    ),
    ("I7", "LeasesExcludeOthers", "while a leader lease is valid, a majority votes for no other member"),
    (
        "I8",
        "ReadsKeepTheirLevel",
        "a read reflects every write that its client has seen or its member has applied, and every write older than its staleness limit",
    ),
    ("I9", "LocksHold", "no lease expires early, and a former lock holder cannot write after the next holder"),
    (
        "I10",
        "AcknowledgementsAreTrue",
        "a replication report lists only replicas that have the write, and names any required replicas that lack it",
    ),
    ("I13", "DamageIsNoticed", "corrupt data is never accepted, and valid data is never reported as corrupt"),
    (
        "I14",
        "OnlyTheMemberItselfSpeaks",
        "no stale copy of a volume, duplicate member or empty disk is accepted as the original member",
    ),
    ("I17", "ResourcesAreBounded", "memory, disk, messages and terms stay within their limits"),
    ("I19", "TransactionsAreWhole", "every transaction finishes, and commits in all of its clusters or in none"),
    (
        "I20",
        "StrictSerializability",
        "transactions, writes and reads in all clusters have one order that respects real time",
    ),
    (
        "I21",
        "PermissionsHold",
        "a call is permitted or denied according to the permissions at some instant during the call",
    ),
    ("I22", "OnePrimary", "among a primary and its replica clusters, at most one cluster accepts writes"),
    (
        "I23",
        "ReplicasCopyExactly",
        "a replica has its source's data and events, and a switchover keeps every acknowledged write and lease",
    ),
    (
        "I24",
        "SlowClustersServe",
        "slow members do not stop writes, and leadership moves only away from a single slow member",
    ),
    ("I25", "StepsFollowTheSpecification", "every step of the Raft core is one that the specification allows"),
    ("I18", "HealthyClustersServe", "while no fault is active, requests are answered and members catch up"),
];

/// Formats a violation, followed by a line that describes the violated invariant.
pub fn described(violation: &str) -> String {
    let short = violation.split(' ').next();
    match INVARIANTS.iter().find(|(known, _, _)| Some(*known) == short) {
        Some((_, name, promise)) => format!("{violation}\n  violated invariant: {name}: {promise}"),
        None => violation.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_is_printed_with_its_invariant() {
        let text = described("I5 two leaders in term 3: 1 and 2");
        assert!(text.starts_with("I5 two leaders in term 3: 1 and 2\n  violated invariant: RaftIsSafe: each term"));
        assert_eq!(described("panic: no promise"), "panic: no promise");
    }
}
