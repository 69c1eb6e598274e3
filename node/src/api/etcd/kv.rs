//! `etcdserverpb.KV`.

use std::pin::Pin;
use std::time::Duration;

use futures::Stream;
use prost::Message;
use quorate_proto::etcdserverpb::kv_server::Kv;
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};
use quorate_state::{Applied, Command, KeyValue, RangeResult, SortOrder, SortTarget};
use tonic::{Request, Response, Status};

use crate::api::request::{convert, replication, status};
use crate::api::{Api, ForLearner};
use crate::replica::handle::CallError;

/// How often a compaction that is waited for is looked at.
const FORGOTTEN_POLL: Duration = Duration::from_millis(5);
/// Keys in the first chunk of a streamed range.
const FIRST_CHUNK_KEYS: usize = 10;

type Chunks = Pin<Box<dyn Stream<Item = Result<RangeStreamResponse, Status>> + Send>>;

impl Api {
    pub(crate) fn check_size(&self, request: &impl Message) -> Result<(), Status> {
        if request.encoded_len() > self.options().max_request_bytes { Err(status::too_large()) } else { Ok(()) }
    }

    async fn await_forgotten(&self) -> Result<(), Status> {
        let forgotten = async {
            while self.handle().view().compaction_pending() {
                tokio::time::sleep(FORGOTTEN_POLL).await;
            }
        };
        let waited = tokio::time::timeout(self.handle().request_timeout(), forgotten).await;
        waited.map_err(|_| status::of_call(CallError::Timeout))
    }

    pub(crate) async fn propose(&self, command: &Command) -> Result<quorate_state::Response, Status> {
        self.propose_applied(command).await?.outcome.map_err(status::of_state)
    }

    pub(crate) async fn propose_applied(&self, command: &Command) -> Result<Applied, Status> {
        command.validate(self.options().limits).map_err(status::of_state)?;
        self.handle().propose(command).await.map_err(status::of_call)
    }
}

/// The machine answers each command with its own kind of response.
pub(crate) fn mismatch() -> Status {
    Status::internal("etcdserver: the store answered with another kind of response than was asked for")
}

#[tonic::async_trait]
impl Kv for Api {
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let is_serializable = request.get_ref().serializable;
        let (metadata, _, request) = request.into_parts();
        let range = convert::range(request)?;
        range.validate().map_err(status::of_state)?;
        let view = self.view_for(&metadata, is_serializable).await?;
        let result = view.range(&range).map_err(status::of_state)?;
        Ok(Response::new(convert::range_response(self.header(result.revision), &result)))
    }

    type RangeStreamStream = Chunks;

    async fn range_stream(&self, request: Request<RangeRequest>) -> Result<Response<Chunks>, Status> {
        let is_serializable = request.get_ref().serializable;
        let (metadata, _, request) = request.into_parts();
        let range = convert::range(request)?;
        range.validate().map_err(status::of_state)?;
        if range.sort_order == SortOrder::Descend || range.sort_target != SortTarget::Key {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        }
        let bounds =
            [range.min_mod_revision, range.max_mod_revision, range.min_create_revision, range.max_create_revision];
        if bounds.iter().any(|bound| *bound != 0) {
            return Err(Status::unimplemented("RangeStream does not support revision filters"));
        }
        let view = self.view_for(&metadata, is_serializable).await?;
        let result = view.range(&range).map_err(status::of_state)?;
        let header = self.header(result.revision);
        let chunks = Chunker { result, sent: 0, keys: FIRST_CHUNK_KEYS, bytes_max: self.options().max_request_bytes };
        let stream = futures::stream::unfold(Some(chunks), move |chunks| async move {
            let (mut response, rest) = chunks?.next();
            if rest.is_none() {
                response.header = Some(header);
            }
            Some((Ok(RangeStreamResponse { range_response: Some(response) }), rest))
        });
        Ok(Response::new(Box::pin(stream)))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let guard = self.guard(request.metadata())?;
        let own = replication::own_terms(request.metadata())?;
        self.check_size(request.get_ref())?;
        let written = self.write(convert::put(request.into_inner()).into(), guard, own).await?;
        let quorate_state::Response::Put(result) = &written.answer else { return Err(mismatch()) };
        let response = convert::put_response(self.header(result.revision), result);
        Ok(written.respond(response))
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let guard = self.guard(request.metadata())?;
        let own = replication::own_terms(request.metadata())?;
        self.check_size(request.get_ref())?;
        let written = self.write(convert::delete_range(request.into_inner()).into(), guard, own).await?;
        let quorate_state::Response::DeleteRange(result) = &written.answer else { return Err(mismatch()) };
        let response = convert::delete_range_response(self.header(result.revision), result);
        Ok(written.respond(response))
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        self.check_size(request.get_ref())?;
        let (metadata, _, request) = request.into_parts();
        let (txn, is_serializable) = convert::txn(request)?;
        let guard = self.guard(&metadata)?;
        // A guard is checked where writes take effect, also if the transaction reads only.
        if txn.is_read_only() && guard.is_none() {
            replication::check_reads_only(&metadata)?;
            txn.validate(self.options().limits).map_err(status::of_state)?;
            // Without a range there is nothing that asked for local state.
            let has_ranges = !txn.success.is_empty() || !txn.failure.is_empty();
            let view = self.view_for(&metadata, is_serializable && has_ranges).await?;
            let result = view.txn(&txn).map_err(status::of_state)?;
            return Ok(Response::new(convert::txn_response(self.header(result.revision), &result)));
        }
        self.admit(&metadata, ForLearner::Refused)?;
        self.check_level(&metadata)?;
        let own = replication::own_terms(&metadata)?;
        let written = self.write(txn.into(), guard, own).await?;
        let quorate_state::Response::Txn(result) = &written.answer else { return Err(mismatch()) };
        let response = convert::txn_response(self.header(result.revision), result);
        Ok(written.respond(response))
    }

    /// Compacted revisions are out of everybody's reach at once and on every member alike. `physical` waits until this member has
    /// forgotten them, too.
    async fn compact(&self, request: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        self.seen_by(request.metadata())?;
        let CompactionRequest { revision, physical } = *request.get_ref();
        match self.propose(&Command::Compact { revision }).await? {
            quorate_state::Response::Compact { revision } => {
                if physical {
                    self.await_forgotten().await?;
                }
                Ok(Response::new(CompactionResponse { header: Some(self.header(revision)) }))
            }
            _ => Err(mismatch()),
        }
    }
}

/// Cuts one result into messages of twice as many keys each, none above `bytes_max` unless one key alone is.
struct Chunker {
    result: RangeResult,
    sent: usize,
    keys: usize,
    bytes_max: usize,
}

impl Chunker {
    /// The next chunk, and the rest; the last one alone tells `more` and `count`.
    fn next(mut self) -> (RangeResponse, Option<Chunker>) {
        let rest = &self.result.kvs[self.sent..];
        let mut bytes = 0;
        let fitting = rest.iter().take(self.keys).take_while(|kv| {
            bytes += weight(kv);
            bytes <= self.bytes_max
        });
        let chunk = &rest[..fitting.count().max(1).min(rest.len())];
        let kvs = chunk.iter().map(|one| convert::kv(one)).collect();
        self.sent += chunk.len();
        self.keys = self.keys.saturating_mul(2);
        if self.sent == self.result.kvs.len() {
            let response = RangeResponse { header: None, kvs, more: self.result.more, count: self.result.count };
            return (response, None);
        }
        (RangeResponse { kvs, ..Default::default() }, Some(self))
    }
}

fn weight(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;

    fn result(keys: usize, value_bytes: usize) -> RangeResult {
        let kv = |n: usize| {
            Arc::new(KeyValue {
                key: Bytes::from(format!("{n:05}")),
                value: Bytes::from(vec![0; value_bytes]),
                ..Default::default()
            })
        };
        RangeResult { revision: 9, kvs: (0..keys).map(kv).collect(), more: true, count: 77 }
    }

    fn chunks(keys: usize, value_bytes: usize, bytes_max: usize) -> Vec<RangeResponse> {
        let result = result(keys, value_bytes);
        let mut rest = Some(Chunker { result, sent: 0, keys: FIRST_CHUNK_KEYS, bytes_max });
        let mut all = Vec::new();
        while let Some(chunker) = rest {
            let (response, next) = chunker.next();
            all.push(response);
            rest = next;
        }
        all
    }

    #[test]
    fn chunks_hold_every_key_once_and_only_the_last_tells_the_count() {
        let all = chunks(1000, 10, 2000);
        let keys: Vec<_> = all.iter().flat_map(|c| c.kvs.iter().map(|kv| kv.key.clone())).collect();
        assert_eq!(keys, result(1000, 10).kvs.iter().map(|kv| kv.key.clone()).collect::<Vec<_>>());
        assert_eq!(all[0].kvs.len(), FIRST_CHUNK_KEYS);
        assert!(all.len() > 3);
        assert!(all[..all.len() - 1].iter().all(|c| c.count == 0 && !c.more));
        assert_eq!(all.last().map(|c| (c.count, c.more)), Some((77, true)));
    }

    #[test]
    fn nothing_found_is_one_chunk() {
        assert_eq!(chunks(0, 0, 100).len(), 1);
    }

    #[test]
    fn no_chunk_is_larger_than_a_client_takes_unless_one_key_is() {
        assert!(chunks(40, 1000, 3500).iter().all(|c| c.kvs.len() <= 3));
        assert!(chunks(40, 1000, 900).iter().all(|c| c.kvs.len() == 1));
    }
}
