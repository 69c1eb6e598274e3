//! Strict serializability of puts, deletes, reads and transactions, in near-linear time.
//!
//! Revisions define the order. Each write has its own revision. Every other call is ordered after the write of the
//! revision that it read, and before the next write. The checker replays all recorded changes against the model and
//! verifies that:
//!
//! 1. Each revision belongs to exactly one write, whose changes and response match the model. A write with an unknown
//!    outcome may account for an unclaimed revision; a refused write may not.
//! 2. Each read, and each transaction without changes, returned what the model holds at its revision.
//! 3. The order respects real time: no call precedes one that returned before it was invoked.
//!
//! Serializable reads must satisfy rule 2 above, but are exempt from rule 3. Sources: etcd's robustness tests, for
//! ordering by revision; Herlihy and Wing, "Linearizability", TOPLAS 1990.

use std::collections::BTreeMap;

use crate::history::{Answer, Call, History, KeyChange, Operation, Outcome, as_json, in_range};
use crate::model::{Evaluated, Model};

/// Why a history fails the check. Calls are identified by their IDs.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Violation {
    #[error(
        "the history has no final revision, so calls with unknown outcomes cannot be checked (record a `final` line)"
    )]
    NoFinal,
    #[error("call {id} reads an old revision inside a transaction, which this checker does not support")]
    NotJudgeable { id: u64 },
    #[error("revision {revision} is missing from the full history, or has changes out of order")]
    Gap { revision: i64 },
    #[error("the full history has a change at revision {revision}, above the final revision {final_revision}")]
    BeyondFinal { revision: i64, final_revision: i64 },
    #[error("calls {first} and {second} both got revision {revision} for their write")]
    TwoWriters { revision: i64, first: u64, second: u64 },
    #[error(
        "no call accounts for revision {revision}: {} (a write was applied twice, applied although refused, or \
     never sent)",
        as_json(.changes)
    )]
    NoWriter { revision: i64, changes: Vec<KeyChange> },
    #[error(
        "call {id} was acknowledged at revision {revision}, but the history ends at {final_revision}: a lost write"
    )]
    LostWrite { id: u64, revision: i64, final_revision: i64 },
    #[error("call {id} was acknowledged at revision {revision}, which holds {} instead of {}", as_json(.found), as_json(.wanted))]
    OtherWrite { id: u64, revision: i64, wanted: Vec<KeyChange>, found: Vec<KeyChange> },
    #[error("call {id} returned {}, but the correct result at revision {revision} is {}", as_json(.got), as_json(.wanted))]
    WrongAnswer { id: u64, revision: i64, wanted: Answer, got: Answer },
    #[error("call {id} returned revision {revision}, outside of the history, which covers revisions {first} to {last}")]
    OutsideHistory { id: u64, revision: i64, first: i64, last: i64 },
    #[error(
        "call {later} began after call {earlier} had ended, but comes before it in the order of revisions: stale, or \
         out of real-time order"
    )]
    RealTime { earlier: u64, later: u64 },
}

/// The number of calls of each kind that a successful check covered. If the counts are low, the check proves little.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Covered {
    pub writes: usize,
    pub reads: usize,
    /// The number of writes whose outcome was unknown to the client, but that the history shows were executed.
    pub settled_executed: usize,
    /// The number of calls whose outcome was unknown to the client, and that made no change to the store.
    pub settled_absent: usize,
    pub refused: usize,
}

/// # Errors
/// Returns the first violation found.
pub fn check(history: &History) -> Result<Covered, Violation> {
    let final_revision = history.final_revision.ok_or(Violation::NoFinal)?;
    if let Some(id) = history.operations.iter().find(|o| reads_past_in_txn(&o.call)).map(|o| o.id) {
        return Err(Violation::NotJudgeable { id });
    }
    let mut sorted = Sorted::of(history, final_revision)?;
    let order = replay(history, final_revision, &mut sorted)?;
    check_real_time(&history.operations, &order)?;
    Ok(covered(history, &sorted))
}

/// A position in the serial order: a write at revision r is at 2r, and a read at r is at 2r + 1.
type OrderPosition = i64;

/// The calls grouped by revision, as indexes into `History::operations`.
struct Sorted {
    writer_of: BTreeMap<i64, usize>,
    /// Read-only calls, by the revision that they read.
    readers_of: BTreeMap<i64, Vec<usize>>,
    /// Calls with an unknown outcome that are not yet matched to a revision, in invocation order.
    unsettled: Vec<usize>,
    settled_executed: usize,
}

impl Sorted {
    fn of(history: &History, final_revision: i64) -> Result<Sorted, Violation> {
        let mut sorted = Sorted {
            writer_of: BTreeMap::new(),
            readers_of: BTreeMap::new(),
            unsettled: Vec::new(),
            settled_executed: 0,
        };
        for (at, operation) in history.operations.iter().enumerate() {
            let answer = match &operation.outcome {
                Outcome::Returned { answer, .. } => answer,
                Outcome::Refused => continue,
                Outcome::Unknown => {
                    sorted.unsettled.push(at);
                    continue;
                }
            };
            let (id, revision) = (operation.id, answer.revision());
            let (first, last) = (history.start.revision, final_revision);
            if answer.wrote() {
                if revision > last {
                    return Err(Violation::LostWrite { id, revision, final_revision });
                }
                if let Some(other) = sorted.writer_of.insert(revision, at) {
                    let first = history.operations[other].id;
                    return Err(Violation::TwoWriters { revision, first, second: id });
                }
            }
            let shown = shown_revision(&operation.call, answer);
            for revision in [revision, shown] {
                let lowest = if answer.wrote() { first + 1 } else { first };
                if !(lowest..=last).contains(&revision) {
                    return Err(Violation::OutsideHistory { id, revision, first, last });
                }
            }
            if !answer.wrote() {
                sorted.readers_of.entry(shown).or_default().push(at);
            }
        }
        Ok(sorted)
    }
}

/// Returns the revision at which a call read the store.
fn shown_revision(call: &Call, answer: &Answer) -> i64 {
    match call {
        Call::Range { revision, .. } if *revision > 0 => *revision,
        Call::Range { .. } | Call::Put { .. } | Call::DeleteRange { .. } | Call::Txn { .. } => answer.revision(),
    }
}

/// Replays every revision, and returns the position of each call in the serial order.
fn replay(
    history: &History,
    final_revision: i64,
    sorted: &mut Sorted,
) -> Result<Vec<(OrderPosition, usize)>, Violation> {
    let mut order = Vec::new();
    let mut model = Model::new(&history.start);
    let mut changes = &history.changes[..];
    check_readers(history, sorted, &model, &mut order)?;
    for revision in history.start.revision + 1..=final_revision {
        let end = changes.iter().take_while(|change| change.revision == revision).count();
        let (found, rest) = changes.split_at(end);
        changes = rest;
        if found.is_empty() {
            return Err(Violation::Gap { revision });
        }
        let at = match sorted.writer_of.get(&revision) {
            Some(at) => *at,
            None => settle(history, sorted, &model, revision, found)?,
        };
        check_write(&history.operations[at], &model, revision, found)?;
        order.push((revision * 2, at));
        model.commit(found);
        check_readers(history, sorted, &model, &mut order)?;
    }
    match changes.first() {
        Some(change) if change.revision > final_revision => {
            Err(Violation::BeyondFinal { revision: change.revision, final_revision })
        }
        Some(change) => Err(Violation::Gap { revision: change.revision }),
        None => Ok(order),
    }
}

/// Handles a revision that no acknowledged write produced, by finding a write with an unknown outcome that would make
/// the same changes. If several writes match, the earliest is chosen, because it constrains the real-time order least.
fn settle(
    history: &History,
    sorted: &mut Sorted,
    model: &Model,
    revision: i64,
    found: &[KeyChange],
) -> Result<usize, Violation> {
    let fits = |at: &usize| {
        let call = &history.operations[*at].call;
        found.iter().all(|change| might_make(call, change)) && model.evaluate(call).changes == found
    };
    let place = sorted.unsettled.iter().position(fits);
    let place = place.ok_or_else(|| Violation::NoWriter { revision, changes: found.to_vec() })?;
    sorted.settled_executed += 1;
    Ok(sorted.unsettled.remove(place))
}

/// Whether there is any state in which `call` could produce `change`. This is a cheap filter that runs before the full
/// evaluation.
fn might_make(call: &Call, change: &KeyChange) -> bool {
    match (call, &change.kv) {
        (Call::Put { key, value }, Some(kv)) => *key == kv.key && *value == kv.value,
        (Call::DeleteRange { key, range_end }, None) => in_range(key, range_end, &change.key),
        (Call::Txn { success, failure, .. }, _) => success.iter().chain(failure).any(|op| might_make(op, change)),
        (Call::Put { .. } | Call::DeleteRange { .. } | Call::Range { .. }, _) => false,
    }
}

fn check_write(operation: &Operation, model: &Model, revision: i64, found: &[KeyChange]) -> Result<(), Violation> {
    let Evaluated { answer: wanted, changes } = model.evaluate(&operation.call);
    let id = operation.id;
    if changes != found {
        return Err(Violation::OtherWrite { id, revision, wanted: changes, found: found.to_vec() });
    }
    match &operation.outcome {
        Outcome::Returned { answer: got, .. } if *got != wanted => {
            Err(Violation::WrongAnswer { id, revision, wanted, got: got.clone() })
        }
        Outcome::Returned { .. } | Outcome::Refused | Outcome::Unknown => Ok(()),
    }
}

/// Checks every read at the model's current revision.
fn check_readers(
    history: &History,
    sorted: &Sorted,
    model: &Model,
    order: &mut Vec<(OrderPosition, usize)>,
) -> Result<(), Violation> {
    let revision = model.revision();
    for at in sorted.readers_of.get(&revision).into_iter().flatten() {
        let operation = &history.operations[*at];
        let Outcome::Returned { answer: got, .. } = &operation.outcome else {
            unreachable!("only calls that returned are sorted by revision");
        };
        let Evaluated { answer, changes } = model.evaluate(&operation.call);
        let wanted = with_header(answer, got.revision());
        if wanted != *got || !changes.is_empty() {
            return Err(Violation::WrongAnswer { id: operation.id, revision, wanted, got: got.clone() });
        }
        if !is_serializable(&operation.call) {
            order.push((got.revision() * 2 + 1, *at));
        }
    }
    Ok(())
}

/// Sets a range response's header revision. A historical read reports the current revision in its header.
fn with_header(answer: Answer, header: i64) -> Answer {
    match answer {
        Answer::Range { kvs, count, .. } => Answer::Range { revision: header, kvs, count },
        other @ (Answer::Put { .. } | Answer::DeleteRange { .. } | Answer::Txn { .. }) => other,
    }
}

/// Checks that the serial order respects real time. It walks the order backward and tracks the earliest return time
/// seen so far. A call that was invoked after that time is a violation.
fn check_real_time(operations: &[Operation], order: &[(OrderPosition, usize)]) -> Result<(), Violation> {
    let mut order = order.to_vec();
    order.sort_unstable();
    let mut earliest_end: Option<(u64, u64)> = None;
    for same_place in order.chunk_by(|a, b| a.0 == b.0).rev() {
        for (_, at) in same_place {
            let operation = &operations[*at];
            if let Some((end, earlier)) = earliest_end
                && end < operation.invoked
            {
                return Err(Violation::RealTime { earlier, later: operation.id });
            }
        }
        let ends = same_place.iter().filter_map(|(_, at)| Some((operations[*at].returned()?, operations[*at].id)));
        earliest_end = ends.chain(earliest_end).min();
    }
    Ok(())
}

fn is_serializable(call: &Call) -> bool {
    matches!(call, Call::Range { serializable: true, .. })
}

fn reads_past_in_txn(call: &Call) -> bool {
    let Call::Txn { success, failure, .. } = call else { return false };
    success.iter().chain(failure).any(|op| match op {
        Call::Range { revision, .. } => *revision > 0,
        Call::Txn { .. } => reads_past_in_txn(op),
        Call::Put { .. } | Call::DeleteRange { .. } => false,
    })
}

fn covered(history: &History, sorted: &Sorted) -> Covered {
    Covered {
        writes: sorted.writer_of.len(),
        reads: sorted.readers_of.values().map(Vec::len).sum(),
        settled_executed: sorted.settled_executed,
        settled_absent: sorted.unsettled.len(),
        refused: history.operations.iter().filter(|o| o.outcome == Outcome::Refused).count(),
    }
}
