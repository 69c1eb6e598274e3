//! Checks that transactions, ordinary writes and reads in all clusters are strictly serializable.
//!
//! The check builds a precedence graph of the calls. The committed logs give the order of each key's versions. A read
//! follows the write whose version it saw, and precedes the next write of that key. Every call also follows all calls
//! that returned before it began. The history is strictly serializable if the graph has no cycle.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_commit::TransactionId;
use quorate_member::{Proposal, decode_proposal};
use quorate_raft::types::{Entry, Index, MemberId, Payload, Token};
use quorate_state::{Applied, Command, KeyRange, Machine, Response, TransactionCommand, Txn, TxnOp};

use super::ACCOUNT_PREFIX;
use crate::oracle::SimViolation;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum HistoryCall {
    Transaction(TransactionId),
    /// A client call, identified by its number.
    Client(u64),
    /// A write that belongs to no recorded call, identified by cluster and log index.
    Entry(usize, Index),
    /// A point in real time.
    Instant(u64),
}

/// The keys that a call read, and the log index of the state from which it read them.
#[derive(Debug)]
struct ObservedKeys {
    call: HistoryCall,
    cluster: usize,
    index: Index,
    ranges: Vec<KeyRange>,
}

#[derive(Debug, Default)]
pub(super) struct FederationHistory {
    clock: u64,
    invoked: BTreeMap<HistoryCall, u64>,
    returned: BTreeMap<HistoryCall, u64>,
    proposals: BTreeMap<(usize, MemberId, Token), u64>,
    reads: Vec<ObservedKeys>,
    /// The writers of each key, in log order.
    versions: BTreeMap<(usize, Bytes), Vec<(Index, HistoryCall)>>,
}

/// Applies a committed log to a new state machine, and calls `visit` with each command and its result.
pub(super) fn replay(
    log: &[Entry],
    mut visit: impl FnMut(&Proposal, &Applied) -> Result<(), SimViolation>,
) -> Result<(), SimViolation> {
    let mut machine = Machine::new();
    for entry in log {
        let proposal = if let Payload::Data(data) = &entry.payload { decode_proposal(data.clone()) } else { None };
        let applied = machine.apply(entry.index, entry.term, proposal.as_ref().map(|proposal| &proposal.command));
        proposal.map_or(Ok(()), |proposal| visit(&proposal, &applied))?;
    }
    Ok(())
}

/// Returns the key ranges that a transaction reads in its compares and in the executed branch. Nested transactions are
/// ignored, because the simulated clients do not use them.
pub(super) fn ranges_read(txn: &Txn, succeeded: bool) -> Vec<KeyRange> {
    let branch = if succeeded { &txn.success } else { &txn.failure };
    let ranges = branch.iter().filter_map(|op| if let TxnOp::Range(range) = op { Some(&range.range) } else { None });
    txn.compares.iter().map(|compare| &compare.range).chain(ranges).cloned().collect()
}

impl FederationHistory {
    pub(super) fn now(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    pub(super) fn invoke(&mut self, call: HistoryCall, at: u64) {
        self.invoked.entry(call).or_insert(at);
    }

    pub(super) fn complete(&mut self, call: HistoryCall) {
        let now = self.now();
        self.returned.entry(call).or_insert(now);
    }

    pub(super) fn propose(&mut self, call: u64, cluster: usize, member: MemberId, token: Token) {
        self.proposals.insert((cluster, member, token), call);
    }

    /// The client call that proposed an entry.
    pub(super) fn proposer(&self, cluster: usize, proposal: &Proposal) -> Option<u64> {
        self.proposals.get(&(cluster, proposal.origin, proposal.token)).copied()
    }

    pub(super) fn read(&mut self, call: HistoryCall, cluster: usize, index: Index, ranges: Vec<KeyRange>) {
        self.reads.push(ObservedKeys { call, cluster, index, ranges });
    }

    /// Records the keys that an applied command accessed. Call this for each cluster's commands in log order.
    pub(super) fn record_entry(&mut self, cluster: usize, proposal: &Proposal, applied: &Applied) {
        let command = match proposal.command.without_caller() {
            Command::Guarded { write, .. } => &**write,
            command => command,
        };
        let call = match (command, self.proposer(cluster, proposal)) {
            (Command::Transaction(TransactionCommand::Commit(message)), _) => HistoryCall::Transaction(message.id),
            (_, Some(call)) => HistoryCall::Client(call),
            (_, None) => HistoryCall::Entry(cluster, applied.index),
        };
        if let (HistoryCall::Client(_), Command::Txn(txn), Ok(Response::Txn(result))) =
            (call, command, &applied.outcome)
        {
            self.read(call, cluster, applied.index - 1, ranges_read(txn, result.succeeded));
        }
        for event in applied.events.iter().filter(|event| event.kv.key().starts_with(ACCOUNT_PREFIX.as_bytes())) {
            self.versions.entry((cluster, event.kv.copy_key())).or_default().push((applied.index, call));
        }
    }

    pub(super) fn check(&self) -> Result<(), SimViolation> {
        let mut graph = PrecedenceGraph::default();
        for pair in self.versions.values().flat_map(|writers| writers.windows(2)) {
            graph.add(pair[0].1, pair[1].1);
        }
        for read in &self.reads {
            for ((cluster, key), writers) in &self.versions {
                if *cluster != read.cluster || !read.ranges.iter().any(|range| range.contains(key)) {
                    continue;
                }
                let (seen, unseen) = writers.split_at(writers.partition_point(|(index, _)| *index <= read.index));
                seen.last().into_iter().for_each(|(_, writer)| graph.add(*writer, read.call));
                unseen.first().into_iter().for_each(|(_, writer)| graph.add(read.call, *writer));
            }
        }
        self.add_real_time(&mut graph);
        let Some(mut cycle) = graph.find_cycle() else { return Ok(()) };
        cycle.retain(|call| !matches!(call, HistoryCall::Instant(_)));
        Err(SimViolation(format!("I20 the history is not strictly serializable; these calls form a cycle: {cycle:?}")))
    }

    /// Adds the edges that order calls in real time. The edges pass through a chain of timestamp nodes, which keeps
    /// their number linear in the number of calls.
    fn add_real_time(&self, graph: &mut PrecedenceGraph) {
        let mut instants: Vec<u64> = self.returned.values().copied().collect();
        instants.sort_unstable();
        for pair in instants.windows(2) {
            graph.add(HistoryCall::Instant(pair[0]), HistoryCall::Instant(pair[1]));
        }
        for (call, at) in &self.returned {
            graph.add(*call, HistoryCall::Instant(*at));
        }
        for (call, at) in &self.invoked {
            if let Some(before) = instants[..instants.partition_point(|instant| instant < at)].last() {
                graph.add(HistoryCall::Instant(*before), *call);
            }
        }
    }
}

#[derive(Default)]
struct PrecedenceGraph {
    successors: BTreeMap<HistoryCall, Vec<HistoryCall>>,
}

impl PrecedenceGraph {
    fn add(&mut self, earlier: HistoryCall, later: HistoryCall) {
        if earlier != later {
            self.successors.entry(earlier).or_default().push(later);
        }
    }

    /// Searches the graph depth-first for a cycle. Edges are removed as they are visited.
    fn find_cycle(mut self) -> Option<Vec<HistoryCall>> {
        let mut depths = BTreeMap::new();
        while let Some(root) = self.successors.keys().next().copied() {
            let mut path = vec![root];
            while let Some(call) = path.last().copied() {
                depths.insert(call, path.len() - 1);
                match self.successors.get_mut(&call).and_then(Vec::pop) {
                    Some(next) if depths.contains_key(&next) => return Some(path.split_off(depths[&next])),
                    Some(next) => path.push(next),
                    None => {
                        self.successors.remove(&call);
                        depths.remove(&call);
                        path.pop();
                    }
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds and checks a history with two writes and one read. First, a transaction is reported as committed,
    /// although its write of `a` is applied only at index 3. Then a put of `c` begins and is applied at index 2. A
    /// concurrent client reads all keys at `index`.
    fn read_at(index: Index) -> Result<(), SimViolation> {
        let (transaction, put, read) =
            (HistoryCall::Transaction(TransactionId::default()), HistoryCall::Client(1), HistoryCall::Client(2));
        let mut history = FederationHistory::default();
        history.invoke(read, 0);
        history.complete(transaction);
        let now = history.now();
        history.invoke(put, now);
        history.versions.insert((0, "a".into()), vec![(3, transaction)]);
        history.versions.insert((0, "c".into()), vec![(2, put)]);
        history.read(read, 0, index, vec![KeyRange::all()]);
        history.check()
    }

    #[test]
    fn read_that_sees_only_the_later_of_two_writes_forms_a_cycle() {
        assert_eq!([1, 2, 3].map(|index| read_at(index).is_ok()), [true, false, true]);
    }
}
