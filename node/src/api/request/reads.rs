//! From which state a read is answered: by its headers, its `serializable` flag and the cluster's settings.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::try_join_all;
use quorate_member::{Consistency, ReadDefaults, ReadLevel, ReadWish, SessionToken};
use quorate_patterns::TransactionId;
use quorate_raft::types::Index;
use quorate_state::auth::Rights;
use quorate_state::{AuthError, Catalog, KeyAccess, Range, StateError, Txn, View};
use tokio::time::timeout;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::api::request::headers::{self, CONSISTENCY, SESSION};
use crate::api::request::status;
use crate::api::{Api, ForLearner};
use crate::config::consistency;

fn level_of(metadata: &MetadataMap) -> Result<Option<Consistency>, Status> {
    let level = headers::text(metadata, CONSISTENCY)?.map(consistency::parse).transpose();
    level.map_err(|why| Status::invalid_argument(format!("{CONSISTENCY}: {why}")))
}

impl Api {
    /// A view for a caller that reads all of it.
    pub(crate) async fn view_for(&self, metadata: &MetadataMap, is_serializable: bool) -> Result<Arc<View>, Status> {
        self.settled_view(metadata, is_serializable, |rights| rights.root(), |_| BTreeSet::new()).await
    }

    pub(crate) async fn view_for_range(
        &self,
        metadata: &MetadataMap,
        is_serializable: bool,
        range: &Range,
    ) -> Result<Arc<View>, Status> {
        let check = |rights: Rights<'_>| rights.range(KeyAccess::Read, &range.range);
        self.settled_view(metadata, is_serializable, check, |catalog| catalog.writers_of_range(range)).await
    }

    pub(crate) async fn view_for_txn(
        &self,
        metadata: &MetadataMap,
        is_serializable: bool,
        txn: &Txn,
    ) -> Result<Arc<View>, Status> {
        self.settled_view(metadata, is_serializable, |rights| rights.txn(txn), |catalog| catalog.writers_of_txn(txn))
            .await
    }

    /// `writers` finds the prepared transactions that would change the result of the read.
    async fn settled_view(
        &self,
        metadata: &MetadataMap,
        is_serializable: bool,
        check: impl Fn(Rights<'_>) -> Result<(), AuthError>,
        writers: impl FnOnce(&Catalog) -> BTreeSet<TransactionId>,
    ) -> Result<Arc<View>, Status> {
        let wish = ReadWish { consistency: level_of(metadata)?, is_serializable, seen: self.seen_by(metadata)? };
        // Most reads ask for nothing, and settings do not touch those.
        let is_plain = !is_serializable && wish.consistency.is_none();
        let defaults =
            if is_plain { ReadDefaults::default() } else { consistency::defaults(self.handle().overview().catalog()) };
        let level = wish.level(defaults);
        let is_local = is_serializable || !matches!(level, ReadLevel::Latest(_));
        self.admit(metadata, if is_local { ForLearner::Allowed } else { ForLearner::Refused })?;
        let view = self.handle().view_at(level).await.map_err(status::of_call)?;
        self.authorize(&view, &check).await?;
        // A restore may have been applied during the wait.
        self.seen_by(metadata)?;
        let may_be_stale = matches!(level, ReadLevel::From { from: 0 });
        let writers = if may_be_stale { BTreeSet::new() } else { writers(view.catalog()) };
        if writers.is_empty() {
            return Ok(view);
        }
        drop(view);
        self.await_writers(metadata, writers).await?;
        // A transaction that was prepared meanwhile cannot have been reported as committed before this read began.
        let view = self.handle().view();
        self.authorize(&view, &check).await?;
        self.seen_by(metadata)?;
        Ok(view)
    }

    async fn await_writers(&self, metadata: &MetadataMap, writers: BTreeSet<TransactionId>) -> Result<(), Status> {
        let limit = self.handle().request_timeout();
        // The client is told which transaction blocks it before its own deadline passes.
        let deadline = headers::text(metadata, headers::GRPC_TIMEOUT)?.and_then(headers::grpc_timeout);
        let limit = deadline.map_or(limit, |deadline| limit.min(deadline * 9 / 10));
        let waits = writers.into_iter().map(|id| async move {
            timeout(limit, self.transactions().await_readable(id)).await.map_err(|_| StateError::KeyLocked(id))
        });
        try_join_all(waits).await.map(drop).map_err(status::of_state)
    }

    /// What writes is linearizable, and so keeps every level. One that is none is refused all the same.
    pub(crate) fn check_level(&self, metadata: &MetadataMap) -> Result<(), Status> {
        level_of(metadata).map(drop)
    }

    /// The entry that the client's session token names, if it sent one.
    pub(crate) fn seen_by(&self, metadata: &MetadataMap) -> Result<Option<Index>, Status> {
        let Some(text) = headers::text(metadata, SESSION)? else { return Ok(None) };
        let own = self.handle().identity();
        let seen =
            text.parse().and_then(|token: SessionToken| token.index_in(own.cluster_id, self.handle().incarnation()));
        seen.map(Some).map_err(|why| status::of_carried(SESSION, &why))
    }
}
