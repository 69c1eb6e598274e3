//! Checks linearizability of registers. Tags define the order of writes, which must agree with real time.
//!
//! Each register is checked separately with [`crate::strict`], as if it were a store with one key. The register's tags
//! are sorted, and the position of a tag in that order serves as its revision. Every write must have a unique value.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Answer, Call, History, KeyChange, Kv, Operation, Outcome, Start};
use crate::strict::{self, Covered, Violation};

/// The (counter, nonce) pair that orders the writes of one register.
pub type RegisterTag = (u64, u64);

/// One read or write of a register. `invoked` and `returned` are values of a counter that all clients share.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegisterCall {
    pub id: u64,
    pub key: String,
    /// The value to write, or `None` for a read.
    pub value: Option<String>,
    pub invoked: u64,
    pub returned: u64,
    pub end: RegisterEnd,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RegisterEnd {
    Wrote(RegisterTag),
    /// The tag and value read, or `None` if the register had never been written.
    Read(Option<(RegisterTag, String)>),
    /// The write was refused, and definitely had no effect.
    Refused,
    Unknown,
}

/// A register whose history is not linearizable.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("register {key}: {violation}")]
pub struct Misordered {
    pub key: String,
    pub violation: Box<Violation>,
}

/// # Errors
/// Returns the first register whose history is not linearizable.
pub fn check(calls: &[RegisterCall]) -> Result<Covered, Misordered> {
    let keys: BTreeSet<&String> = calls.iter().map(|call| &call.key).collect();
    let mut all = Covered::default();
    for key in keys {
        let of_key: Vec<&RegisterCall> = calls.iter().filter(|call| call.key == *key).collect();
        let misordered = |violation| Misordered { key: key.clone(), violation: Box::new(violation) };
        let covered = strict::check(&history(key, &of_key)).map_err(misordered)?;
        all.writes += covered.writes;
        all.reads += covered.reads;
        all.settled_executed += covered.settled_executed;
        all.settled_absent += covered.settled_absent;
        all.refused += covered.refused;
    }
    Ok(all)
}

/// Maps each tag that a call observed to the key-value pair that represents it in the equivalent one-key store.
fn versions(key: &str, calls: &[&RegisterCall]) -> BTreeMap<RegisterTag, Kv> {
    let mut values = BTreeMap::<RegisterTag, String>::new();
    for call in calls {
        match &call.end {
            RegisterEnd::Wrote(tag) => drop(values.insert(*tag, call.value.clone().unwrap_or_default())),
            RegisterEnd::Read(Some((tag, value))) => drop(values.insert(*tag, value.clone())),
            RegisterEnd::Read(None) | RegisterEnd::Refused | RegisterEnd::Unknown => {}
        }
    }
    let version = |((tag, value), version): ((RegisterTag, String), i64)| {
        let mod_revision = Start::default().revision + version;
        let create_revision = Start::default().revision + 1;
        (tag, Kv { key: key.to_owned(), value, create_revision, mod_revision, version })
    };
    values.into_iter().zip(1..).map(version).collect()
}

fn history(key: &str, calls: &[&RegisterCall]) -> History {
    let versions = versions(key, calls);
    let start = Start::default();
    let revision = |tag: &RegisterTag| versions.get(tag).map_or(start.revision, |kv| kv.mod_revision);
    let outcome = |call: &RegisterCall| {
        let answer = match &call.end {
            RegisterEnd::Wrote(tag) => Answer::Put { revision: revision(tag) },
            RegisterEnd::Read(None) => Answer::Range { revision: start.revision, kvs: Vec::new(), count: 0 },
            RegisterEnd::Read(Some((tag, value))) => {
                let kv = versions.get(tag).map(|kv| Kv { value: value.clone(), ..kv.clone() });
                Answer::Range { revision: revision(tag), kvs: kv.into_iter().collect(), count: 1 }
            }
            RegisterEnd::Refused => return Outcome::Refused,
            RegisterEnd::Unknown => return Outcome::Unknown,
        };
        Outcome::Returned { returned: call.returned, answer }
    };
    let operation = |call: &&RegisterCall| Operation {
        id: call.id,
        client: call.id,
        call: match &call.value {
            Some(value) => Call::Put { key: key.to_owned(), value: value.clone() },
            None => Call::Range {
                key: key.to_owned(),
                range_end: String::new(),
                revision: 0,
                limit: 0,
                serializable: false,
            },
        },
        invoked: call.invoked,
        outcome: outcome(call),
    };
    let mut operations: Vec<Operation> = calls.iter().map(operation).collect();
    operations.sort_by_key(|operation| operation.invoked);
    let change = |kv: &Kv| KeyChange { revision: kv.mod_revision, key: key.to_owned(), kv: Some(kv.clone()) };
    History {
        operations,
        changes: versions.values().map(change).collect(),
        final_revision: Some(start.revision + versions.len() as i64),
        watches: Vec::new(),
        start,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(id: u64, value: Option<&str>, (invoked, returned): (u64, u64), end: RegisterEnd) -> RegisterCall {
        RegisterCall { id, key: "k".to_owned(), value: value.map(str::to_owned), invoked, returned, end }
    }

    fn read(tag: RegisterTag, value: &str) -> RegisterEnd {
        RegisterEnd::Read(Some((tag, value.to_owned())))
    }

    #[test]
    fn a_write_with_an_unknown_outcome_may_take_effect_but_reads_must_be_monotonic() {
        let (first, second) = ((1, 7), (2, 3));
        let mut calls = vec![
            call(1, Some("a"), (1, 2), RegisterEnd::Wrote(first)),
            call(2, Some("b"), (3, 0), RegisterEnd::Unknown),
            call(3, None, (4, 5), read(second, "b")),
            call(4, None, (6, 7), read(second, "b")),
        ];
        let covered = check(&calls).expect("b took effect");
        assert_eq!((covered.writes, covered.reads, covered.settled_executed), (1, 2, 1));
        calls[3].end = read(first, "a");
        let misordered = check(&calls).expect_err("b was read before");
        assert_eq!(*misordered.violation, Violation::RealTime { earlier: 3, later: 4 });
        calls[3].end = RegisterEnd::Read(None);
        assert!(check(&calls).is_err(), "an empty read must be rejected after the register has been written");
        calls[3].end = read(second, "c");
        assert!(check(&calls).is_err(), "c was never written");
        calls[3].end = read(second, "b");
        calls[1].end = RegisterEnd::Refused;
        assert!(check(&calls).is_err(), "a read of b must be rejected if the write of b was reported as refused");
    }
}
