//! Tests memory limits, using a member whose allocations fail beyond 512 MiB.
#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::process::Stdio;

use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::quorate::v1::BumpRevisionRequest;
use quorate_proto::quorate::v1::restore_client::RestoreClient;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};
use tower::ServiceExt;

use crate::common::{Cluster, Member, http, until};

const MB: usize = 1_000_000;

/// A member whose budgets follow 512 MiB.
async fn small_member() -> Cluster {
    member_under("ulimit -c 0; ulimit -d 1048576").await
}

async fn member_under(limits: &str) -> Cluster {
    let mut cluster = Cluster::unstarted(1, &[]);
    cluster.run_under(0, "new", limits, Stdio::null());
    until("the member serves", || async { cluster.members[0].get("a").await.ok() }).await;
    cluster
}

/// Opens a new connection with a large connection window, so that an unread stream does not block the other streams.
fn connect(member: &Member) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}", member.client_address())).unwrap();
    endpoint.initial_stream_window_size(64 << 10).initial_connection_window_size(1 << 30).connect_lazy()
}

fn put(key: &str, value_bytes: usize) -> Op {
    Op::RequestPut(pb::PutRequest {
        key: key.to_owned().into(),
        value: vec![7; value_bytes].into(),
        ..Default::default()
    })
}

fn txn(ops: impl IntoIterator<Item = Op>) -> pb::TxnRequest {
    pb::TxnRequest {
        success: ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect(),
        ..Default::default()
    }
}

fn list() -> pb::RangeRequest {
    pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

async fn fill(member: &Member, keys: usize, value_bytes: usize) {
    let mut kv = member.kv();
    for batch in Vec::from_iter(0..keys).chunks((MB / value_bytes).min(128)) {
        kv.txn(txn(batch.iter().map(|n| put(&format!("k{n:05}"), value_bytes)))).await.unwrap();
    }
}

fn watch_list() -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: "k".into(), range_end: "l".into(), prev_kv: true, ..Default::default() }
}

async fn watch(channel: Channel, requests: Vec<RequestUnion>) -> Result<Streaming<pb::WatchResponse>, Status> {
    let requests: Vec<_> =
        requests.into_iter().map(|request| pb::WatchRequest { request_union: Some(request) }).collect();
    let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    Ok(client.watch(stream::iter(requests).chain(stream::pending())).await?.into_inner())
}

async fn next(responses: &mut Streaming<pb::WatchResponse>) -> pb::WatchResponse {
    responses.message().await.unwrap().unwrap()
}

/// Sends a call and returns once the response headers arrive. The last `missing` bytes of the request are never sent.
async fn call(channel: Channel, method: &str, message: &impl Message, missing: u32) -> Result<Body, Status> {
    let length = u32::try_from(message.encoded_len()).unwrap() + missing;
    let frame = Frame::data(Bytes::from([&[0][..], &length.to_be_bytes(), &message.encode_to_vec()].concat()));
    let frames = stream::iter([Ok::<_, Status>(frame)]).chain(stream::pending().take(missing as usize));
    let request = http::Request::post(format!("/etcdserverpb.KV/{method}")).header("content-type", "application/grpc");
    let response = channel.oneshot(request.body(Body::new(StreamBody::new(frames))).unwrap()).await.unwrap();
    Status::from_header_map(response.headers()).map_or(Ok(response.into_body()), Err)
}

#[track_caller]
fn assert_exhausted<T>(result: Result<T, Status>, words: &str) {
    let status = result.map(drop).expect_err(words);
    assert!(status.code() == Code::ResourceExhausted && status.message().contains(words), "{status}");
}

#[tokio::test]
async fn the_store_and_the_registers_fit_within_the_memory_limit_of_the_process() {
    let cluster = member_under("ulimit -c 0; ulimit -d 524288").await;
    let (_, page) = http(cluster.members[0].client_address(), "/metrics").unwrap();
    // Half of the limit can hold data. The store gets a third of that, and the registers a sixteenth.
    for (name, expected) in [("quorate_quota_bytes ", (256 << 20) / 3), ("quorate_registers_size_bytes_max ", 16 << 20)]
    {
        let bytes: u64 = page.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap();
        assert_eq!(bytes, expected, "{name}");
    }
}

#[tokio::test]
async fn a_transaction_with_a_huge_response_is_refused_before_it_writes() {
    let cluster = small_member().await;
    let member = &cluster.members[0];
    fill(member, 10, MB).await;
    let reads = vec![Op::RequestRange(list()); 127];
    assert_exhausted(member.kv().txn(txn(reads.clone())).await, "response would exceed");
    assert_exhausted(member.kv().txn(txn(reads.into_iter().chain([put("a", 1)]))).await, "response would exceed");
    assert_eq!(member.get("a").await.unwrap(), None);
}

#[tokio::test]
async fn nested_ranges_cannot_multiply_the_work_of_applying_a_write() {
    let cluster = small_member().await;
    let member = &cluster.members[0];
    fill(member, 5_000, 1).await;
    let nested = |range, times| txn(vec![Op::RequestTxn(txn(vec![Op::RequestRange(range); 64])); times]);
    assert_exhausted(
        member.kv().txn(nested(pb::RangeRequest { keys_only: true, ..list() }, 20)).await,
        "for responses",
    );
    let newest = pb::RangeRequest { limit: 1, sort_order: 2, sort_target: 3, ..list() };
    assert_exhausted(member.kv().txn(nested(newest.clone(), 64)).await, "would visit");
    member.kv().txn(nested(newest, 1)).await.unwrap();
}

#[tokio::test]
async fn a_write_is_reported_as_applied_even_if_its_response_cannot_be_sent() {
    let cluster = small_member().await;
    let member = &cluster.members[0];
    let get = Op::RequestRange(pb::RangeRequest { key: "a".into(), ..Default::default() });
    let reads = vec![Op::RequestTxn(txn(vec![get; 60])); 60];
    let status = member.kv().txn(txn([put("a", MB)].into_iter().chain(reads))).await.unwrap_err();
    assert!(status.code() == Code::AlreadyExists && status.message().contains("applied at revision 2"), "{status}");
    assert_eq!(member.get("a").await.unwrap().unwrap().len(), MB);
}

#[tokio::test]
async fn the_member_does_not_copy_data_for_slow_readers_and_watchers() {
    let cluster = small_member().await;
    let (member, channel) = (&cluster.members[0], connect(&cluster.members[0]));
    fill(member, 10, MB).await;
    let (mut lists, mut watches) = (Vec::new(), Vec::new());
    for _ in 0..100 {
        lists.push(call(channel.clone(), "Range", &list(), 0).await.unwrap());
        let mut responses = watch(channel.clone(), vec![RequestUnion::CreateRequest(watch_list())]).await.unwrap();
        assert!(next(&mut responses).await.created);
        watches.push(responses);
    }
    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    let deleted =
        member.kv().max_decoding_message_size(usize::MAX).delete_range(delete).await.unwrap().into_inner().prev_kvs;
    assert_eq!(deleted.iter().map(|kv| kv.value.len()).sum::<usize>(), 10 * MB);
    let listed = lists.pop().unwrap().collect().await.unwrap().to_bytes();
    assert!(pb::RangeResponse::decode(listed.slice(5..)).unwrap().kvs == deleted);
    assert!(next(&mut watches[0]).await.events.into_iter().filter_map(|event| event.prev_kv).eq(deleted));
}

#[tokio::test]
async fn an_exhausted_response_memory_budget_refuses_reads_but_still_answers_applied_writes() {
    let cluster = small_member().await;
    let (member, channel) = (&cluster.members[0], connect(&cluster.members[0]));
    fill(member, 10_000, 100).await;
    let (keys, mut unread) = (pb::RangeRequest { keys_only: true, ..list() }, Vec::new());
    for _ in 0..100 {
        unread.push(call(channel.clone(), "Range", &keys, 0).await);
    }
    assert_exhausted(unread.pop().unwrap(), "for responses");
    assert_eq!(member.kv().range(list()).await.expect("other connections are served").into_inner().kvs.len(), 10_000);
    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    let deleted = KvClient::new(channel.clone()).delete_range(delete).await.unwrap().into_inner();
    assert_eq!(deleted.prev_kvs.len(), 10_000);
    drop(unread);
    let before = pb::RangeRequest { revision: deleted.header.unwrap().revision - 1, ..keys };
    until("the budget is released", || async { call(channel.clone(), "Range", &before, 0).await.ok() }).await;
}

#[tokio::test]
async fn incomplete_requests_use_bounded_memory_and_do_not_block_other_connections() {
    let cluster = small_member().await;
    let (member, channel) = (&cluster.members[0], connect(&cluster.members[0]));
    let mut calls: stream::FuturesUnordered<_> =
        (0..400).map(|_| call(channel.clone(), "Put", &(), 2_000_000)).collect();
    for _ in 0..340 {
        assert_exhausted(calls.next().await.unwrap(), "for requests");
    }
    member.put("a", &"x".repeat(MB)).await.unwrap();
}

#[tokio::test]
async fn a_request_that_would_expand_in_memory_is_rejected_before_decoding() {
    let cluster = small_member().await;
    let member = &cluster.members[0];
    let request = pb::TxnRequest { success: vec![pb::RequestOp::default(); 400_000], ..Default::default() };
    assert_exhausted(member.kv().txn(request.clone()).await, "for requests");
    assert_exhausted(member.kv().send_compressed(CompressionEncoding::Gzip).txn(request).await, "for requests");
    let large = txn([put("a", 3 * MB)]);
    assert_exhausted(member.kv().send_compressed(CompressionEncoding::Gzip).txn(large).await, "larger than max");
    let json = format!(r#"{{"success":[{}{{}}]}}"#, r#"{"a":0},"#.repeat(300_000));
    let refused = crate::gateway::post(member, "kv/txn", &[], &json).await;
    assert_eq!(refused.body()["message"], "etcdserver: too many operations in txn request");
    member.put("a", "b").await.unwrap();
}

#[tokio::test]
async fn watchers_beyond_the_memory_budget_are_refused_and_the_stream_continues() {
    let cluster = small_member().await;
    let member = &cluster.members[0];
    let large = RequestUnion::CreateRequest(pb::WatchCreateRequest { key: vec![1; MB].into(), ..Default::default() });
    let mut requests = vec![RequestUnion::CreateRequest(watch_list())];
    requests.extend(vec![large.clone(); 101]);
    requests.extend([RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 1 }), large]);
    let mut responses = watch(connect(member), requests).await.unwrap();
    for _ in 0..101 {
        assert!(!next(&mut responses).await.canceled);
    }
    let refused = next(&mut responses).await;
    assert!(refused.canceled && refused.cancel_reason.contains("ResourceExhausted"), "{refused:?}");
    assert!(next(&mut responses).await.canceled);
    assert!(!next(&mut responses).await.canceled, "a cancelled watcher releases its memory");
    member.put("k", "v").await.unwrap();
    assert_eq!(next(&mut responses).await.events.len(), 1);
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn streams_beyond_the_memory_budget_are_refused_and_other_calls_are_served() {
    let cluster = small_member().await;
    let (member, channel) = (&cluster.members[0], connect(&cluster.members[0]));
    let (requests, receiver) = futures::channel::mpsc::unbounded();
    let first = WatchClient::new(channel.clone()).watch(receiver).await.unwrap();
    let mut streams = Vec::new();
    for _ in 0..42 {
        streams.extend(join_all((0..100).map(|_| watch(channel.clone(), Vec::new()))).await);
    }
    assert_exhausted(streams.pop().unwrap(), "for streams");
    assert!(streams.iter().flatten().count() > 4_000);
    KvClient::new(channel.clone()).txn(txn([put("a", 1)])).await.unwrap();
    WatchClient::new(connect(member)).watch(stream::empty()).await.unwrap();
    drop((requests, first));
    until("the budget is released", || async { watch(channel.clone(), Vec::new()).await.ok() }).await;
}

#[tokio::test]
async fn transactions_nest_up_to_the_documented_depth() {
    let cluster = small_member().await;
    let member = &cluster.members[0];
    let nested = |levels| (1..levels).fold(txn([put("a", 1)]), |inner, _| txn([Op::RequestTxn(inner)]));
    let status = member.kv().txn(nested(51)).await.unwrap_err();
    assert!(status.code() == Code::InvalidArgument && status.message().contains("at most 50"), "{status}");
    assert_eq!(member.get("a").await.unwrap(), None);
    call(connect(member), "Txn", &nested(50), 0).await.unwrap();
    assert!(member.get("a").await.unwrap().is_some());
}

#[tokio::test]
async fn watchers_that_overflow_their_queue_receive_every_event_in_order() {
    let cluster = small_member().await;
    let member = &cluster.members[0];
    let mut responses = watch(connect(member), vec![RequestUnion::CreateRequest(watch_list()); 300]).await.unwrap();
    for _ in 0..300 {
        assert!(next(&mut responses).await.created);
    }
    for _ in 0..30 {
        member.kv().txn(txn([put("k1", 100), put("other", 1), put("k2", 100)])).await.unwrap();
    }
    let mut seen = vec![Vec::new(); 300];
    while seen.iter().any(|events| events.len() < 60) {
        let response = next(&mut responses).await;
        let events = response.events.into_iter().map(|event| (event.kv.unwrap().mod_revision, event.prev_kv.is_some()));
        seen[response.watch_id as usize].extend(events);
    }
    let expected: Vec<_> = (2..32).flat_map(|revision| [(revision, revision > 2); 2]).collect();
    assert!(seen.iter().all(|events| *events == expected));
}

#[tokio::test]
async fn a_revision_bump_cancels_watchers_as_compacted() {
    let cluster = small_member().await;
    let channel = connect(&cluster.members[0]);
    let future = pb::WatchCreateRequest { key: "a".into(), start_revision: 50, ..Default::default() };
    let mut responses =
        watch(channel.clone(), [watch_list(), future].map(RequestUnion::CreateRequest).into()).await.unwrap();
    assert!(next(&mut responses).await.created && next(&mut responses).await.created);
    let bump = BumpRevisionRequest { revision: 1_000 };
    until("the revision jumps", || async { RestoreClient::new(channel.clone()).bump_revision(bump).await.ok() }).await;
    for _ in 0..2 {
        let response = next(&mut responses).await;
        assert_eq!((response.canceled, response.compact_revision), (true, 1_000));
    }
}

#[tokio::test]
async fn the_number_of_unread_snapshot_streams_is_limited() {
    let cluster = small_member().await;
    let member = &cluster.members[0];
    fill(member, 2, MB).await;
    let (mut client, mut unread) = (pb::maintenance_client::MaintenanceClient::new(connect(member)), Vec::new());
    for _ in 0..11 {
        unread.push(client.snapshot(pb::SnapshotRequest {}).await.unwrap());
    }
    assert_exhausted(client.snapshot(pb::SnapshotRequest {}).await, "for responses");
    assert_eq!(member.get("k00000").await.unwrap().unwrap().len(), MB);
}

#[tokio::test]
async fn a_stalled_watcher_is_disconnected_once_newer_compacted_responses_fill_the_share() {
    // With 128 MiB, unsent responses get 8 MiB. Each response below has 5 MB.
    let cluster = member_under("ulimit -c 0; ulimit -d 262144").await;
    let member = &cluster.members[0];
    let mut stalled = Vec::new();
    for _ in 0..3 {
        fill(member, 5, MB).await;
        let deletion = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
        let revision = member.kv().delete_range(deletion).await.unwrap().into_inner().header.unwrap().revision;
        let request = RequestUnion::CreateRequest(pb::WatchCreateRequest { start_revision: revision, ..watch_list() });
        let mut responses = watch(connect(member), vec![request]).await.unwrap();
        assert!(next(&mut responses).await.created);
        member.kv().compact(pb::CompactionRequest { revision, physical: false }).await.unwrap();
        stalled.push(responses);
    }
    until("one watcher is disconnected", || async {
        let (_, page) = http(member.client_address(), "/metrics")?;
        page.contains("\netcd_debugging_mvcc_watcher_total 2\n").then_some(())
    })
    .await;
    assert!(stalled[0].message().await.is_err());
    for responses in &mut stalled[1..] {
        assert_eq!(next(responses).await.events.len(), 5);
    }
}
