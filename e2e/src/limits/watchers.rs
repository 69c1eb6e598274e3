//! Opens watch streams that never read, and makes their responses the only owners of their values.

use anyhow::Result;
use futures::StreamExt;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use tonic::Streaming;
use tonic::transport::Endpoint;

use super::writer::QuotaWriter;

const STREAMS: usize = 500;
/// The streams whose values are in the store at once. They fit in what the live keys leave of the smallest quota.
const STREAMS_AT_ONCE: usize = 10;
/// More than a stream's flow-control window and the member's send buffer take.
const STREAM_BYTES: usize = 180_000;

async fn stall(url: &str, key: &str) -> Result<Streaming<WatchResponse>> {
    let channel = Endpoint::from_shared(url.to_owned())?.initial_stream_window_size(65_535).connect().await?;
    let create = WatchCreateRequest { key: key.to_owned().into(), ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut stream = WatchClient::new(channel)
        .watch(futures::stream::iter([request]).chain(futures::stream::pending()))
        .await?
        .into_inner();
    stream.message().await?;
    Ok(stream)
}

/// Stalls streams at the member `url` with values of `value_bytes`, and returns them.
pub async fn stall_streams(
    writer: &QuotaWriter,
    url: &str,
    value_bytes: usize,
) -> Result<Vec<Streaming<WatchResponse>>> {
    let mut streams = Vec::new();
    writer.compact().await?;
    for number in 1..=STREAMS {
        let key = format!("w{number}");
        streams.push(stall(url, &key).await?);
        let put = PutRequest { key: key.into(), value: vec![0; value_bytes].into(), ..PutRequest::default() };
        let put = async |channel| KvClient::new(channel).put(put.clone()).await;
        futures::future::try_join_all((0..STREAM_BYTES / value_bytes).map(|_| writer.call(&put))).await?;
        if number % STREAMS_AT_ONCE == 0 {
            let delete = DeleteRangeRequest { key: "w".into(), range_end: "x".into(), prev_kv: false };
            writer.call(async |channel| KvClient::new(channel).delete_range(delete.clone()).await).await?;
            writer.compact().await?;
        }
    }
    Ok(streams)
}
