//! `quorate.v1.Transactions.Watch`: states of transactions as they change, from what is there on.
//!
//! Nothing is buffered for a watcher but what all of them share. Who reads too slowly is told so, and has to begin anew.

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use quorate_patterns::{TransactionId, TransactionRecord, TransactionState};
use quorate_proto::quorate::v1 as pb;
use quorate_state::Overview;
use tokio::sync::broadcast::{self, error::RecvError};
use tonic::Status;

use super::messages::summary;
use crate::api::Api;
use crate::api::request::status;
use crate::replica::handle::TransactionNews;

pub(crate) type TransactionStates = Pin<Box<dyn Stream<Item = Result<pb::Transaction, Status>> + Send>>;

pub(crate) struct TransactionWatch {
    api: Api,
    /// None: all of them.
    wanted: Option<u64>,
    news: broadcast::Receiver<TransactionNews>,
    /// The state that the watch began with.
    overview: Arc<Overview>,
    /// Records of that state are told from this number on; none is left at the end.
    next: Option<u64>,
    is_over: bool,
}

impl TransactionWatch {
    /// # Errors
    /// The transaction wanted is not known.
    pub(crate) async fn begin(api: &Api, wanted: Option<TransactionId>) -> Result<TransactionStates, Status> {
        // First: what changes while the view is awaited must not be missed.
        let news = api.handle().transaction_news();
        let overview = api.handle().linearizable_overview().await.map_err(status::of_call)?;
        if wanted.is_none() {
            api.authorize(&overview, |rights| rights.root()).await?;
        }
        let wanted = wanted.map(|id| api.record(&overview, id).map(|_| id.number)).transpose()?;
        let watch = TransactionWatch { api: api.clone(), wanted, news, overview, next: Some(0), is_over: false };
        Ok(Box::pin(futures::stream::unfold(watch, |mut watch| async move {
            let next = watch.next().await?;
            Some((next, watch))
        })))
    }

    async fn next(&mut self) -> Option<Result<pb::Transaction, Status>> {
        if self.is_over {
            return None;
        }
        if let Some((number, record)) = self.next_there() {
            return Some(self.tell(number, record));
        }
        loop {
            let news = self.news.recv().await;
            let latest = self.api.handle().overview();
            let why = match news {
                _ if latest.catalog().incarnation() != self.overview.catalog().incarnation() => {
                    "the cluster was restored".to_owned()
                }
                Ok(TransactionNews::Changed { at, .. }) if at <= self.overview.applied_index() => continue,
                Ok(TransactionNews::Changed { number, .. }) if self.wanted.is_some_and(|wanted| wanted != number) => {
                    continue;
                }
                Ok(TransactionNews::Changed { number, state, .. }) => {
                    let record = latest.catalog().transaction(number).map(|(record, _)| record);
                    // Forgotten already: its end was told long ago to whoever reads in time.
                    let Some(record) = record else { continue };
                    return Some(self.tell(number, as_of(record, state)));
                }
                Ok(TransactionNews::Jumped) => {
                    "this member has caught up by a snapshot, and changes are missing".to_owned()
                }
                Err(RecvError::Lagged(count)) => format!("{count} changes were not read in time and are missing"),
                Err(RecvError::Closed) => return None,
            };
            self.is_over = true;
            return Some(Err(Status::aborted(format!("{why}: watch again, it begins with what is there"))));
        }
    }

    /// What was there when the watch began: the one wanted, or all that are not over.
    fn next_there(&mut self) -> Option<(u64, TransactionRecord)> {
        let from = self.next.take()?;
        if let Some(number) = self.wanted {
            return Some((number, self.overview.catalog().transaction(number)?.0));
        }
        let found = self.overview.catalog().transactions(false, from).next();
        self.next = found.as_ref().map(|(number, _)| number + 1);
        found
    }

    fn tell(&mut self, number: u64, record: TransactionRecord) -> Result<pb::Transaction, Status> {
        self.is_over = self.wanted.is_some() && record.state.is_over();
        let catalog = self.overview.catalog();
        let transaction = summary(catalog, catalog.transaction_id(self.api.transactions().cluster(), number), &record);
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

/// The record may be further by now. What it has learned since stays, and its state is told in turn.
fn as_of(record: TransactionRecord, state: TransactionState) -> TransactionRecord {
    TransactionRecord { state, ..record }
}
