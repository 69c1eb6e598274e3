//! The invariants that every run checks. A violation message begins with the invariant's ID, which the minimizer compares.
//! The name is for people who read the report.

/// The ID, name and description of each invariant.
pub const PROMISES: [(&str, &str, &str); 19] = [
    (
        "I1",
        "AcknowledgedWritesSurvive",
        "what was acknowledged or promised is on disk and is found again after a crash",
    ),
    ("I2", "OneOrderOfCalls", "all answers agree with one order of the calls, which agrees with real time"),
    ("I3", "EqualStates", "members that have applied the same entries hold the same state"),
    ("I4", "WatchesMissNothing", "a watch gets every change once and in order, and nothing that did not happen"),
    ("I5", "RaftIsSafe", "one leader per term, logs that match, and no committed entry that a later leader lacks"),
    ("I6", "MembershipChangesAreSafe", "one change at a time, overlapping majorities, and no removed id that returns"),
    ("I7", "LeasesExcludeOthers", "while a lease holds, a majority votes for nobody else"),
    (
        "I8",
        "ReadsKeepTheirLevel",
        "a read shows what its client has seen, and what is older than the age that it accepts",
    ),
    ("I9", "LocksHold", "no lease ends early, and nobody writes behind a fence after the next holder of the lock"),
    (
        "I10",
        "AcknowledgementsAreTrue",
        "whoever is said to have acknowledged a write holds it, and nobody is left out unsaid",
    ),
    ("I13", "DamageIsNoticed", "damaged bytes are never taken for sound ones, nor sound ones for damaged"),
    ("I14", "OnlyTheMemberItselfSpeaks", "no old copy, duplicate or emptied disk counts as the member"),
    ("I17", "ResourcesAreBounded", "memory, disk, messages and terms stay within their limits"),
    ("I19", "TransactionsAreWhole", "a transaction is committed in all of its clusters or in none, and ends"),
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
    ("I22", "OnePrimary", "of the clusters that share their data, at most one accepts writes"),
    (
        "I23",
        "ReplicasCopyExactly",
        "a replica has its source's data and events, and a switchover keeps every acknowledged write and lease",
    ),
    ("I18", "HealthyClustersServe", "when nothing is wrong, requests are answered and members catch up"),
];

/// Formats a violation, followed by a line that describes the violated invariant.
pub fn described(violation: &str) -> String {
    let short = violation.split(' ').next();
    match PROMISES.iter().find(|(known, _, _)| Some(*known) == short) {
        Some((_, name, promise)) => format!("{violation}\n  broken promise: {name}: {promise}"),
        None => violation.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_is_printed_with_its_invariant() {
        let text = described("I5 two leaders in term 3: 1 and 2");
        assert!(text.starts_with("I5 two leaders in term 3: 1 and 2\n  broken promise: RaftIsSafe: one leader"));
        assert_eq!(described("panic: no promise"), "panic: no promise");
    }
}
