//! Randomly combines cross-cluster transactions with fencing tokens, and with ordinary writes to the same keys.

use std::collections::BTreeSet;

use quorate_commit::TransactionId;
use quorate_state::{
    BeginTransaction, Command, Compare, CompareResult, CompareTarget, Fence, Guard, KeyRange, Put, Range,
    TransactionCommand, Txn, TxnOp, View,
};

use super::history::HistoryCall;
use super::{ACCOUNTS, Federation, account, balance, history};
use crate::locks::LINE;
use crate::machine::guarded;
use crate::oracle::{SimViolation, hold};

#[derive(Debug, Default)]
pub(super) struct FencedTransfers {
    /// The fencing tokens of all fenced transfers. A fenced transfer stores the 1-based index of its token in this list
    /// as its request hash.
    fences: Vec<Fence>,
    /// Transfers whose lock was lost before their votes were counted.
    lost_lock: BTreeSet<TransactionId>,
}

impl FencedTransfers {
    /// Checks invariant I9: a transaction must not commit after its client has lost the lock.
    pub(super) fn check_commit(&self, id: TransactionId) -> Result<(), SimViolation> {
        hold!(!self.lost_lock.contains(&id), "I9 transaction {id} commits after its lock was lost");
        Ok(())
    }

    fn of(&self, request_hash: u64) -> Option<&Fence> {
        self.fences.get(usize::try_from(request_hash).ok()?.checked_sub(1)?)
    }
}

/// Returns the fencing token of the client that holds the lock in this view.
fn holder(view: &View) -> Option<Fence> {
    let queue = view.range(&Range { range: KeyRange::prefix(LINE), ..Range::default() }).ok()?.kvs;
    let first = queue.iter().min_by_key(|kv| kv.create_revision())?;
    Some(Fence { lock_key: first.copy_key(), token: first.create_revision() })
}

impl Federation {
    pub(super) fn maybe_fenced(&mut self, begin: BeginTransaction, view: &View) -> TransactionCommand {
        let is_fenced = self.rng.chance(400);
        let Some(fence) = holder(view).filter(|_| is_fenced) else { return TransactionCommand::Begin(begin) };
        self.count("fenced transactions");
        self.fenced.fences.push(fence.clone());
        let begin = BeginTransaction { request_hash: self.fenced.fences.len() as u64, ..begin };
        TransactionCommand::BeginFenced { begin, fences: vec![fence], incarnation: view.catalog().incarnation() }
    }

    /// May return an ordinary `Txn` that moves money between two accounts of one cluster.
    pub(super) fn maybe_local_transfer(&mut self, view: &View) -> Option<Command> {
        if !self.rng.chance(300) {
            return None;
        }
        let from = self.rng.below(ACCOUNTS);
        let mut txn = Txn::default();
        for (number, amount) in [(from, -1), ((from + 1) % ACCOUNTS, 1)] {
            let (key, before) = (account(number), balance(view, number)?);
            let target = CompareTarget::Value(before.to_string().into());
            txn.compares.push(Compare { range: KeyRange::one(key.clone()), result: CompareResult::Equal, target });
            txn.success.push(TxnOp::Put(Put { key, value: (before + amount).to_string().into(), ..Put::default() }));
        }
        let fences = Vec::from_iter(holder(view).filter(|_| self.rng.chance(500)));
        Some(guarded(txn.into(), Guard { fences, request: None }))
    }

    pub(super) fn note_lost_fences(&mut self) {
        for (at, view) in self.views().iter().enumerate().filter_map(|(at, view)| Some((at, view.as_ref()?))) {
            for number in view.catalog().open_transactions(0) {
                let Some((record, request_hash)) = view.catalog().transaction(number) else { continue };
                if self.fenced.of(request_hash).is_none_or(|fence| holder(view).as_ref() == Some(fence)) {
                    continue;
                }
                let id = TransactionId { coordinator: history(at), number };
                // The transaction's client has lost the lock, so record the transaction as complete now. If it commits,
                // it must be ordered before every call of the next lock holder.
                self.history.complete(HistoryCall::Transaction(id));
                if record.is_voting() && self.fenced.lost_lock.insert(id) {
                    self.count("transactions that lost their lock");
                }
            }
        }
    }
}
