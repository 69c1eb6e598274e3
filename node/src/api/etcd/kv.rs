//! `etcdserverpb.KV`.

mod budget;
mod pages;

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb::kv_server::Kv;
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use quorate_state::request::query::ReadQuery;
use quorate_state::{Command, RangeResult, Response as StoreResult, SortOrder, SortTarget};
use tonic::{Request, Response, Status};

use crate::api::ForLearner;
use crate::api::request::replication::Written;
use crate::api::request::{Call, ReadPath, Scans, WritePath, convert, guards, reads, replication, scans, status};
use crate::api::response::StreamedResponse;
use crate::api::response::kv::{KvMessage, KvResponder, version_count};
use crate::api::response::wire::LazyMessage;
use crate::engine::handle::CallError;

pub(crate) use pages::PageCounts;

/// How often a compaction request with `physical` set checks whether the compacted revisions have been freed.
const FORGOTTEN_POLL: Duration = Duration::from_millis(5);
/// The number of keys in the first chunk of a streamed range.
const FIRST_CHUNK_KEYS: usize = 10;
/// If a result has more key versions than this, its size is computed on a thread for long scans instead of a service
/// thread.
const BRIEF_VERSIONS_MAX: usize = 1_024;

/// An empty stream that only satisfies the handler's signature. The real body is a [`StreamedResponse`].
type Chunks = futures::stream::Empty<Result<RangeStreamResponse, Status>>;

/// The highest applied index seen, and when it was first seen.
struct ApplyProgress {
    index: u64,
    since: Instant,
}

impl ApplyProgress {
    fn stalled_for(&mut self, now: Instant, index: u64) -> Duration {
        if index > self.index {
            (self.index, self.since) = (index, now);
        }
        now.saturating_duration_since(self.since)
    }
}

#[derive(Clone)]
pub(crate) struct KvApi {
    pub reads: ReadPath,
    pub writes: WritePath,
    pub scans: Scans,
    pub pages: Arc<PageCounts>,
}

impl Call<KvApi> {
    /// Waits until this member has freed the compacted revisions. A large compaction can take a long time, so the
    /// timeout restarts whenever an entry is applied. Every applied entry advances the compaction.
    async fn await_forgotten(&self) -> Result<(), Status> {
        let mut progress = ApplyProgress { index: 0, since: Instant::now() };
        loop {
            let view = self.handle().view();
            if !view.compaction_pending() {
                return Ok(());
            }
            if progress.stalled_for(Instant::now(), view.applied_index()) >= self.handle().request_timeout() {
                return Err(status::of_call(CallError::Timeout));
            }
            drop(view);
            tokio::time::sleep(FORGOTTEN_POLL).await;
        }
    }

    async fn respond_to_write<T: KvMessage>(
        &self,
        mut written: Written,
        responder: KvResponder,
    ) -> Result<Response<T>, Status> {
        let revision = written.answer.revision();
        let result = std::mem::replace(&mut written.answer, StoreResult::Nothing { revision });
        let header = self.header(revision);
        let encoded = if version_count(&result) <= BRIEF_VERSIONS_MAX {
            responder.write(header, result)?
        } else {
            // Box the scan future, so that the future of an ordinary small write stays small.
            Box::pin(self.scans.run_long(self.caller(), move || responder.write(header, result))).await?
        };
        let (_, message, extensions) = encoded.into_parts();
        let mut response = written.respond(message);
        response.extensions_mut().extend(extensions);
        Ok(response)
    }
}

#[tonic::async_trait]
impl Kv for Call<KvApi> {
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let is_serializable = request.get_ref().serializable;
        let responder = KvResponder::new(request.extensions())?;
        let (metadata, _, request) = request.into_parts();
        let range = convert::range(request)?;
        range.validate().map_err(status::of_state)?;
        let view = self.reads.view(self.caller(), &metadata, is_serializable, ReadQuery::Range(&range)).await?;
        let reading = self.scans.run(self.caller(), view.is_brief(&range), self, move |api| {
            let result = api.read_range(&view, &range, &responder)?;
            responder.read(api.header(result.revision), StoreResult::Range(result))
        });
        reading.await
    }

    type RangeStreamStream = Chunks;

    async fn range_stream(&self, request: Request<RangeRequest>) -> Result<Response<Chunks>, Status> {
        let is_serializable = request.get_ref().serializable;
        let responder = KvResponder::new(request.extensions())?;
        let (metadata, _, request) = request.into_parts();
        let range = convert::range(request)?;
        range.validate().map_err(status::of_state)?;
        if !matches!((range.sort_order, range.sort_target), (SortOrder::None, _) | (SortOrder::Ascend, SortTarget::Key))
        {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        }
        let bounds =
            [range.min_mod_revision, range.max_mod_revision, range.min_create_revision, range.max_create_revision];
        if bounds.iter().any(|bound| *bound != 0) {
            return Err(Status::unimplemented("RangeStream does not support revision filters"));
        }
        let view = self.reads.view(self.caller(), &metadata, is_serializable, ReadQuery::Range(&range)).await?;
        let reading = self.scans.run(self.caller(), view.is_brief(&range), self, move |api| {
            let result = api.read_range(&view, &range, &responder)?;
            Ok(responder.stream(stream_messages(api.header(result.revision), result, api.options().max_request_bytes)))
        });
        Ok(StreamedResponse::replacing(futures::stream::empty(), reading.await?))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let guard = guards::guard(self.handle(), request.metadata()).await?;
        let requested = replication::parse_headers(request.metadata())?;
        self.check_size(request.get_ref())?;
        let responder = KvResponder::new(request.extensions())?;
        let command = convert::put(request.into_inner()).into();
        let written = self.writes.write(&self.requester, command, guard, requested).await?;
        self.respond_to_write(written, responder).await
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let guard = guards::guard(self.handle(), request.metadata()).await?;
        let requested = replication::parse_headers(request.metadata())?;
        self.check_size(request.get_ref())?;
        let responder = KvResponder::new(request.extensions())?;
        let command = convert::delete_range(request.into_inner()).into();
        let written = self.writes.write(&self.requester, command, guard, requested).await?;
        self.respond_to_write(written, responder).await
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        self.check_size(request.get_ref())?;
        let responder = KvResponder::new(request.extensions())?;
        let (metadata, _, request) = request.into_parts();
        let (txn, is_serializable) = convert::txn(request)?;
        let guard = guards::guard(self.handle(), &metadata).await?;
        // A fence or request ID in the headers is checked only when an entry is applied. A read-only transaction that
        // has one must therefore go through the log too.
        if txn.is_read_only() && guard.is_none() {
            replication::check_reads_only(&metadata)?;
            txn.validate(self.options().limits).map_err(status::of_state)?;
            // Only a range operation can request a serializable read, so a transaction without operations is not
            // serializable.
            let has_ranges = !txn.success.is_empty() || !txn.failure.is_empty();
            let is_serializable = is_serializable && has_ranges;
            let view = self.reads.view(self.caller(), &metadata, is_serializable, ReadQuery::Txn(&txn)).await?;
            let reading = self.scans.run(self.caller(), scans::is_brief(&view, &txn), self, move |api| {
                api.reserve_txn(&view, &txn, &responder)?;
                let result = view.txn(&txn).map_err(status::of_state)?;
                responder.read(api.header(result.revision), StoreResult::Txn(result))
            });
            return reading.await;
        }
        self.admit(&metadata, ForLearner::Refused)?;
        reads::check_level(&metadata)?;
        let requested = replication::parse_headers(&metadata)?;
        let (txn, responder) = self.admit_write(txn, responder).await?;
        let written = self.writes.write(&self.requester, txn.into(), guard, requested).await?;
        self.respond_to_write(written, responder).await
    }

    /// Compacted revisions become unreadable at once on every member. If `physical` is set, the call also waits until
    /// this member has freed them.
    async fn compact(&self, request: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        reads::confirm_seen(self.handle(), request.metadata()).await?;
        let CompactionRequest { revision, physical } = *request.get_ref();
        match self.writes.propose(&self.requester, &Command::Compact { revision }).await? {
            quorate_state::Response::Compact { revision } => {
                if physical {
                    self.await_forgotten().await?;
                }
                Ok(Response::new(CompactionResponse { header: Some(self.header(revision)) }))
            }
            _ => Err(status::mismatch()),
        }
    }
}

/// Builds the messages of a `RangeStream` response. Only the last message has a header.
fn stream_messages(header: ResponseHeader, result: RangeResult, bytes_max: usize) -> Vec<LazyMessage> {
    let parts = split(result, bytes_max);
    let last = parts.len() - 1;
    let message =
        |(at, part)| LazyMessage::of_result((at == last).then_some(header), StoreResult::Range(part)).into_field(1);
    parts.into_iter().enumerate().map(message).collect()
}

/// Splits a range result into parts. Each part may hold twice as many keys as the previous part. A part exceeds
/// `bytes_max` only if it has a single key. Only the last part has `more` and `count`.
fn split(result: RangeResult, bytes_max: usize) -> Vec<RangeResult> {
    let RangeResult { revision, kvs, more, count } = result;
    let (mut rest, mut keys_max, mut parts) = (kvs.into_iter(), FIRST_CHUNK_KEYS, Vec::new());
    loop {
        let mut bytes = 0;
        let fitting = rest.as_slice().iter().take(keys_max).take_while(|kv| {
            bytes += kv.key().len() + kv.value().len();
            bytes <= bytes_max
        });
        let length = fitting.count().max(1);
        let kvs = rest.by_ref().take(length).collect();
        if rest.as_slice().is_empty() {
            parts.push(RangeResult { revision, kvs, more, count });
            return parts;
        }
        parts.push(RangeResult { revision, kvs, more: false, count: 0 });
        keys_max = keys_max.saturating_mul(2);
    }
}

#[cfg(test)]
mod tests {
    use quorate_state::{KeyValue, KeyValueFields};

    use super::*;

    fn result(keys: usize, value_bytes: usize) -> RangeResult {
        let kv = |n: usize| {
            KeyValue::new(KeyValueFields {
                key: format!("{n:05}").as_bytes(),
                value: &vec![0; value_bytes],
                ..Default::default()
            })
        };
        RangeResult { revision: 9, kvs: (0..keys).map(kv).collect(), more: true, count: 77 }
    }

    fn chunks(keys: usize, value_bytes: usize, bytes_max: usize) -> Vec<RangeResult> {
        split(result(keys, value_bytes), bytes_max)
    }

    #[test]
    fn range_stream_chunks_contain_every_key_once_and_only_the_last_chunk_has_the_count() {
        let all = chunks(1000, 10, 2000);
        let keys: Vec<_> = all.iter().flat_map(|c| c.kvs.iter().map(|kv| kv.copy_key())).collect();
        assert_eq!(keys, result(1000, 10).kvs.iter().map(|kv| kv.copy_key()).collect::<Vec<_>>());
        assert_eq!(all[0].kvs.len(), FIRST_CHUNK_KEYS);
        assert!(all.len() > 3);
        assert!(all[..all.len() - 1].iter().all(|c| c.count == 0 && !c.more));
        assert_eq!(all.last().map(|c| (c.count, c.more)), Some((77, true)));
    }

    #[test]
    fn each_applied_entry_restarts_the_timeout_of_a_physical_compaction() {
        let begin = Instant::now();
        let mut progress = ApplyProgress { index: 0, since: begin };
        let stalls = [(0, 5), (4, 5), (6, 6), (60, 7), (61, 7), (70, 7)]
            .map(|(seconds, index)| progress.stalled_for(begin + Duration::from_secs(seconds), index).as_secs());
        assert_eq!(stalls, [0, 4, 0, 0, 1, 10]);
    }

    #[test]
    fn an_empty_range_result_is_streamed_as_one_chunk() {
        assert_eq!(chunks(0, 0, 100).len(), 1);
    }

    #[test]
    fn only_a_chunk_with_a_single_key_exceeds_the_size_limit() {
        assert!(chunks(40, 1000, 3500).iter().all(|c| c.kvs.len() <= 3));
        assert!(chunks(40, 1000, 900).iter().all(|c| c.kvs.len() == 1));
    }
}
