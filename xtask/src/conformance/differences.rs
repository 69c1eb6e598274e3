//! The conformance test cases that pass on etcd and are expected to fail on Quorate.
//! `docs/reference/etcd-compatibility.md` describes these differences.

use super::ConformanceSuite;

#[derive(Debug)]
pub(super) struct KnownDifference {
    /// Case names, which may end in `*`. Every matching case must have different outcomes on etcd and Quorate.
    pub cases: &'static [&'static str],
    /// Text that the failure's output must contain, so that a failure with another cause is still reported.
    pub symptom: &'static str,
    pub reason: &'static str,
}

impl KnownDifference {
    pub fn covers(&self, case: &str) -> bool {
        self.cases.iter().any(|pattern| matches(pattern, case))
    }
}

pub(super) fn matches(pattern: &str, case: &str) -> bool {
    pattern.strip_suffix('*').map_or(case == pattern, |prefix| case.starts_with(prefix))
}

const COMMON: &[KnownDifference] = &[
    KnownDifference {
        cases: &[
            "TestMemberAdd/Learner/StrictReconfigCheck/NoWaitForQuorum/Peer*",
            "TestMemberAdd/NotLearner/StrictReconfigCheck/NoWaitForQuorum/Peer*",
            "TestMemberRemove/StrictReconfigCheck/NoWaitForQuorum/Peer*",
        ],
        symptom: "An error is expected but got nil",
        reason: "etcd refuses membership changes until its peers have been connected for 5 s. Quorate accepts a safe change at once",
    },
    KnownDifference {
        cases: &["TestAlarm"],
        // The line of etcd's test that disarms the alarm.
        symptom: "alarm_test.go:90",
        reason: "the NOSPACE alarm clears automatically after the compaction, so `alarm disarm` has nothing to print",
    },
    KnownDifference {
        cases: &["TestAuthAlarm"],
        symptom: "expect no alarm after disarm",
        reason: "Quorate lists the NOSPACE alarm while the store is full. etcd hides the alarm after a disarm, until the next write fails",
    },
    KnownDifference {
        cases: &["TestAuthLeaseLeases"],
        // The line of etcd's test that expects the refusal.
        symptom: "auth_test.go:688",
        reason: "etcd refuses to list any lease if the user may not read the keys of one. Quorate omits that lease from the list",
    },
    KnownDifference {
        cases: &["TestVerifyHashKVAfterCompactAndDefrag/*"],
        symptom: "Not equal",
        reason: "At the compaction revision, etcd returns a hash that it cached before compacting. Quorate hashes the data that remains after compacting",
    },
];

pub(super) fn of(suite: ConformanceSuite) -> &'static [KnownDifference] {
    if suite == ConformanceSuite::Common { COMMON } else { &[] }
}

/// The top-level tests that are skipped on both servers, each with the reason.
pub(super) fn excluded(suite: ConformanceSuite) -> &'static [(&'static str, &'static str)] {
    match suite {
        ConformanceSuite::Common => {
            &[("TestAuthority", "it waits for debug output of Go's HTTP/2 server, and needs Unix sockets")]
        }
        _ => &[],
    }
}
