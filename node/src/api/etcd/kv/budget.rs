//! Evaluates ranges and transactions within the memory budget.

use quorate_state::{Range, RangeResult, Txn, View};
use tonic::Status;

use super::KvApi;
use crate::api::request::denial::Permission;
use crate::api::request::{Call, scans, status};
use crate::api::response::kv::KvResponder;

/// The maximum number of keys that one transaction may visit. It bounds the time for which the transaction occupies a
/// thread.
const TXN_SCANNED_KEYS_MAX: usize = 1 << 24;

impl Call<KvApi> {
    pub(super) fn read_range(
        &self,
        view: &View,
        range: &Range,
        responder: &KvResponder,
    ) -> Result<RangeResult, Status> {
        if range.range.is_one() {
            return view.range(range).map_err(status::of_state);
        }
        let count = self.pages.count(view, &range.range, range.revision).map_err(status::of_state)?;
        let cost = range.cost(count);
        responder.reserve(cost.memory_bytes)?;
        self.note(|record| record.keys_visited += cost.scanned_keys as u64);
        view.range_counted(range, Some(count)).map_err(status::of_state)
    }

    pub(super) fn reserve_txn(&self, view: &View, txn: &Txn, responder: &KvResponder) -> Result<(), Status> {
        let cost = view.txn_cost(txn, TXN_SCANNED_KEYS_MAX);
        if cost.scanned_keys > TXN_SCANNED_KEYS_MAX {
            return Err(Status::resource_exhausted(format!(
                "etcdserver: the transaction would visit more than {TXN_SCANNED_KEYS_MAX} keys: use fewer or narrower ranges"
            )));
        }
        responder.reserve(cost.memory_bytes)?;
        self.note(|record| record.keys_visited += cost.scanned_keys as u64);
        Ok(())
    }

    /// Refuses a write transaction whose result would be too large. The check must run before the transaction is
    /// proposed, because a proposed write can no longer be refused.
    pub(super) async fn admit_write(&self, txn: Txn, responder: KvResponder) -> Result<(Txn, KvResponder), Status> {
        if !txn.scans() {
            return Ok((txn, responder));
        }
        txn.validate(self.options().limits).map_err(status::of_state)?;
        let view = self.handle().view();
        // Authorize first, because a size error would reveal information about the keys.
        let checked = self.authorize(&view, |rights| rights.txn(&txn)).await;
        checked.map_err(|denied| self.explain_denial(denied, Permission::for_txn(&txn)))?;
        let is_brief = scans::is_brief(&view, &txn);
        let admit = move |call: &Self| {
            call.reserve_txn(&view, &txn, &responder)?;
            if view.txn_range_bytes(&txn) > responder.bytes_max() {
                return Err(responder.too_large());
            }
            Ok((txn, responder))
        };
        self.scans.run(self.caller(), is_brief, self, admit).await
    }
}
