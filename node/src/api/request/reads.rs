//! From which state a read is answered: by its headers, its `serializable` flag and the cluster's settings.

use std::sync::Arc;

use quorate_member::{Consistency, ReadDefaults, ReadLevel, ReadWish, SessionToken};
use quorate_raft::types::Index;
use quorate_state::View;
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
    pub(crate) async fn view_for(&self, metadata: &MetadataMap, is_serializable: bool) -> Result<Arc<View>, Status> {
        let wish = ReadWish { consistency: level_of(metadata)?, is_serializable, seen: self.seen_by(metadata)? };
        // Most reads ask for nothing, and settings do not touch those.
        let is_plain = !is_serializable && wish.consistency.is_none();
        let defaults =
            if is_plain { ReadDefaults::default() } else { consistency::defaults(self.handle().overview().catalog()) };
        let level = wish.level(defaults);
        let is_local = is_serializable || !matches!(level, ReadLevel::Latest(_));
        self.admit(metadata, if is_local { ForLearner::Allowed } else { ForLearner::Refused })?;
        self.handle().view_at(level).await.map_err(status::of_call)
    }

    /// What writes is linearizable, and so keeps every level. One that is none is refused all the same.
    pub(crate) fn check_level(&self, metadata: &MetadataMap) -> Result<(), Status> {
        level_of(metadata).map(drop)
    }

    /// The entry that the client's session token names, if it sent one.
    pub(crate) fn seen_by(&self, metadata: &MetadataMap) -> Result<Option<Index>, Status> {
        let Some(text) = headers::text(metadata, SESSION)? else { return Ok(None) };
        let own = self.handle().identity();
        let seen = text.parse().and_then(|token: SessionToken| token.index_in(own.cluster_id, own.incarnation));
        seen.map(Some).map_err(|why| status::of_carried(SESSION, &why))
    }
}
