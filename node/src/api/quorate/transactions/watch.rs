//! `quorate.v1.Transactions.Watch`: streams the current transactions and then their state changes.
//!
//! All watchers share one buffer. A watcher that falls behind gets an error and must start a new watch.

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use quorate_commit::{TransactionId, TransactionRecord, TransactionState};
use quorate_proto::quorate::v1 as pb;
use quorate_state::{Catalog, Overview};
use tokio::sync::broadcast::{self, error::RecvError};
use tonic::Status;

use super::TransactionsApi;
use super::messages::summary;
use crate::api::request::details::ErrorDetails;
use crate::api::request::{Call, status};
use crate::engine::handle::TransactionNotice;

pub(crate) type TransactionStates = Pin<Box<dyn Stream<Item = Result<pb::Transaction, Status>> + Send>>;

pub(crate) struct TransactionWatch {
    api: Call<TransactionsApi>,
    /// The number of the watched transaction, or `None` for all.
    wanted: Option<u64>,
    notices: broadcast::Receiver<TransactionNotice>,
    /// The applied index and the incarnation of the state that the watch began with.
    began_at: u64,
    incarnation: u64,
    /// That state, and the transaction number at which its listing continues. The state is released after the listing,
    /// because it can hold a whole uploaded backup.
    listing: Option<(Arc<Overview>, u64)>,
    is_over: bool,
}

impl TransactionWatch {
    /// # Errors
    /// Starts a watch on one transaction or on all transactions. Fails if the requested transaction is unknown.
    pub(crate) async fn begin(
        api: &Call<TransactionsApi>,
        wanted: Option<TransactionId>,
    ) -> Result<TransactionStates, Status> {
        // Subscribe before reading the state, so that no change in between is missed.
        let notices = api.handle().transaction_notices();
        let overview = api.handle().linearizable_overview().await.map_err(status::of_call)?;
        if wanted.is_none() {
            api.authorize_root(&overview).await?;
        }
        let wanted = wanted.map(|id| api.record(&overview, id).map(|_| id.number)).transpose()?;
        let watch = TransactionWatch {
            api: api.clone(),
            wanted,
            notices,
            began_at: overview.applied_index(),
            incarnation: overview.catalog().incarnation(),
            listing: Some((overview, 0)),
            is_over: false,
        };
        Ok(Box::pin(futures::stream::unfold(watch, |mut watch| async move {
            let next = watch.next().await?;
            Some((next, watch))
        })))
    }

    async fn next(&mut self) -> Option<Result<pb::Transaction, Status>> {
        if self.is_over {
            return None;
        }
        if let Some(state) = self.next_initial() {
            return Some(state);
        }
        loop {
            let notices = self.notices.recv().await;
            let latest = self.api.handle().overview();
            let (reason, why) = match notices {
                _ if latest.catalog().incarnation() != self.incarnation => {
                    ("RESTORED", "the cluster was restored".to_owned())
                }
                Ok(TransactionNotice::Changed { at, .. }) if at <= self.began_at => continue,
                Ok(TransactionNotice::Changed { number, .. }) if self.wanted.is_some_and(|wanted| wanted != number) => {
                    continue;
                }
                Ok(TransactionNotice::Changed { number, state, .. }) => {
                    let record = latest.catalog().transaction(number).map(|(record, _)| record);
                    // Skip a transaction whose record was evicted. A watcher that keeps up has already seen the
                    // transaction's final state.
                    let Some(record) = record else { continue };
                    return Some(self.report_state(latest.catalog(), number, &as_of(record, state)));
                }
                Ok(TransactionNotice::Jumped) => (
                    "UNAVAILABLE",
                    "this member caught up from a snapshot, so changes are missing from this watch".to_owned(),
                ),
                Err(RecvError::Lagged(count)) => {
                    ("UNAVAILABLE", format!("{count} changes are missing because the client did not read them in time"))
                }
                Err(RecvError::Closed) => return None,
            };
            self.is_over = true;
            let status =
                Status::aborted(format!("{why}: watch again; a new watch begins with the current transaction states"));
            return Some(Err(status.not_applied(reason)));
        }
    }

    /// Returns the next record of the initial listing: the requested transaction, or the next open transaction.
    fn next_initial(&mut self) -> Option<Result<pb::Transaction, Status>> {
        let (overview, from) = self.listing.take()?;
        let catalog = overview.catalog();
        if let Some(number) = self.wanted {
            return Some(self.report_state(catalog, number, &catalog.transaction(number)?.0));
        }
        let (number, record) = catalog.transactions(false, from).next()?;
        self.listing = Some((Arc::clone(&overview), number + 1));
        Some(self.report_state(catalog, number, &record))
    }

    fn report_state(
        &mut self,
        catalog: &Catalog,
        number: u64,
        record: &TransactionRecord,
    ) -> Result<pb::Transaction, Status> {
        self.is_over = self.wanted.is_some() && record.state.is_over();
        let transaction = summary(catalog, catalog.transaction_id(self.api.transactions.cluster(), number), record);
        if self.wanted.is_none() {
            self.api
                .handle()
                .overview()
                .rights(self.api.caller())
                .and_then(|rights| rights.root())
                .map_err(status::of_auth)?;
        }
        self.api.redact(transaction).map_err(status::of_auth)
    }
}

/// Returns the record with the state that the transaction had at the time of the event. The record's other fields may
/// be more recent.
fn as_of(record: TransactionRecord, state: TransactionState) -> TransactionRecord {
    TransactionRecord { state, ..record }
}
