//! Evaluates reads within the memory budget, and keeps long scans off the service threads.

use std::sync::Arc;

use quorate_member::replication::WriteEffect;
use quorate_state::{Command, Range, RangeResult, Response, Txn, TxnOp, TxnResult, View};
use tokio::sync::Semaphore;
use tonic::Status;

use super::pages::PageCounts;
use crate::api::Api;
use crate::api::request::status;
use crate::api::response::kv::KvResponder;

/// The maximum number of keys that one transaction may visit. The limit exists because every member applies a write transaction, and
/// later writes wait until it finishes.
const TXN_SCANNED_KEYS_MAX: usize = 1 << 24;
/// The maximum number of compares and operations in a transaction that is evaluated on a service thread.
const BRIEF_OPS_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct Scans {
    threads: Arc<Semaphore>,
    pages: PageCounts,
}

impl Default for Scans {
    /// Allows long scans to use at most half of the cores.
    fn default() -> Scans {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Scans { threads: Arc::new(Semaphore::new((cores / 2).max(1))), pages: PageCounts::default() }
    }
}

impl Api {
    /// Runs `work` on the current thread if `is_brief` is true, and otherwise on a separate thread for long scans.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        is_brief: bool,
        work: impl FnOnce(&Api) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        if is_brief {
            return work(self);
        }
        let (api, permit) = (self.clone(), self.0.scans.threads.clone().acquire_owned().await);
        let scanning = tokio::task::spawn_blocking(move || {
            // Move the permit into the scan, because the scan continues even if the call is cancelled.
            let _permit = permit;
            work(&api)
        });
        scanning.await.map_err(|error| Status::internal(error.to_string()))?
    }

    pub(super) fn read_range(
        &self,
        view: &View,
        range: &Range,
        responder: &KvResponder,
    ) -> Result<RangeResult, Status> {
        if range.range.is_one() {
            return view.range(range).map_err(status::of_state);
        }
        let count = self.0.scans.pages.count(view, &range.range, range.revision).map_err(status::of_state)?;
        let cost = range.cost(count);
        responder.reserve(cost.memory_bytes)?;
        self.note(|record| record.keys_visited += cost.scanned_keys as u64);
        view.range_counted(range, Some(count)).map_err(status::of_state)
    }

    /// Refuses a write transaction whose result would be too large. The check must run before the transaction is proposed, because a
    /// proposed write can no longer be refused.
    pub(super) async fn admit_write(&self, txn: Txn, responder: KvResponder) -> Result<(Txn, KvResponder), Status> {
        if !txn.scans() {
            return Ok((txn, responder));
        }
        txn.validate(self.options().limits).map_err(status::of_state)?;
        let view = self.handle().view();
        // Authorize first, because a size error would reveal information about the keys.
        self.authorize(&view, |rights| rights.txn(&txn)).await?;
        let is_brief = is_brief(&view, &txn);
        let admit = move |api: &Api| {
            reserve_txn(api, &view, &txn, &responder)?;
            if view.txn_range_bytes(&txn) > responder.bytes_max() {
                return Err(responder.too_large());
            }
            Ok((txn, responder))
        };
        self.scan(is_brief, admit).await
    }

    /// Rebuilds the response of a retried `Txn` whose executed branch contains only reads, by repeating those reads at the original
    /// revision. Returns `None` if that revision is compacted.
    ///
    /// This function needs no permission check or memory reservation. The retry was authorized when it was applied, and
    /// [`Api::admit_write`] has reserved the memory.
    pub(crate) async fn read_again(&self, command: &Command, effect: WriteEffect) -> Option<Response> {
        let (reads, revision, succeeded) = (effect.repeatable_reads(command)?, effect.revision, effect.succeeded?);
        let view = self.handle().view();
        let reading = self.scan(is_brief(&view, &reads), move |_| view.txn(&reads).map_err(status::of_state));
        let mut responses = reading.await.ok()?.responses;
        for response in &mut responses {
            if let Response::Range(range) = response {
                range.revision = revision;
            }
        }
        Some(Response::Txn(TxnResult { revision, succeeded, responses }))
    }
}

pub(super) fn is_brief(view: &View, txn: &Txn) -> bool {
    let is_brief = |op: &TxnOp| match op {
        TxnOp::Range(range) => view.is_brief(range),
        TxnOp::Put(_) | TxnOp::DeleteRange(_) => true,
        TxnOp::Txn(_) => false,
    };
    !txn.scans()
        || (txn.compares.len() + txn.success.len() + txn.failure.len() <= BRIEF_OPS_MAX
            && txn
                .compares
                .iter()
                .all(|compare| view.is_brief(&Range { range: compare.range.clone(), ..Range::default() }))
            && txn.success.iter().chain(&txn.failure).all(is_brief))
}

pub(super) fn reserve_txn(api: &Api, view: &View, txn: &Txn, responder: &KvResponder) -> Result<(), Status> {
    let cost = view.txn_cost(txn, TXN_SCANNED_KEYS_MAX);
    if cost.scanned_keys > TXN_SCANNED_KEYS_MAX {
        return Err(Status::resource_exhausted(format!(
            "etcdserver: the transaction would visit more than {TXN_SCANNED_KEYS_MAX} keys: use fewer or narrower ranges"
        )));
    }
    responder.reserve(cost.memory_bytes)?;
    api.note(|record| record.keys_visited += cost.scanned_keys as u64);
    Ok(())
}
