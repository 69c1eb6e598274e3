//! Writes the bulk of the store. Requests are copied from an encoded template, so that filling needs little CPU time.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::{Buf, BufMut};
use futures::stream::{self, StreamExt, TryStreamExt};
use http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::chaos::members::channel;
use crate::poll::until;

/// Keys have the form `fill/BATCH/SLOT`, where BATCH has eight digits and SLOT has four.
pub const PREFIX: &str = "fill/";
const KEY_BYTES: u64 = 18;
/// The overhead per key version that a member includes in the reported size of the store.
const OVERHEAD_BYTES: u64 = 256;
pub const BATCH_KEYS_MAX: u64 = 1_000;
const BATCH_BYTES_MAX: u64 = 1 << 20;
const CONCURRENCY: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(120);

/// The layout of the store's keys. The keys are divided into batches, and each batch is written by one transaction.
#[derive(Debug)]
pub struct FillLayout {
    pub batches: u64,
    pub batch_keys: u64,
    pub value_bytes: u64,
    /// An encoded `TxnRequest`, and the offset of the batch number in each of its keys.
    template: Vec<u8>,
    offsets: Vec<usize>,
}

impl FillLayout {
    pub fn new(size_bytes: u64, keys: u64) -> Result<FillLayout> {
        let overhead = KEY_BYTES + OVERHEAD_BYTES;
        let value_bytes = (size_bytes / keys).checked_sub(overhead).filter(|bytes| *bytes <= BATCH_BYTES_MAX);
        let value_bytes = value_bytes.with_context(|| {
            format!("--keys {keys}: --size-mib divided by --keys must be between {overhead} bytes and 1 MiB per key")
        })?;
        let batch_keys = (BATCH_BYTES_MAX / (KEY_BYTES + value_bytes)).clamp(1, BATCH_KEYS_MAX);
        let value: Vec<u8> = (0..value_bytes).map(|_| fastrand::u8(..)).collect();
        let (mut template, mut offsets) = (Vec::new(), Vec::new());
        for slot in 0..batch_keys {
            // `TxnRequest.success`, `RequestOp.request_put` and `PutRequest.value` all have field number 2.
            let put = [field(2, &value), field(1, format!("{PREFIX}00000000/{slot:04}").as_bytes())].concat();
            template.extend(field(2, &field(2, &put)));
            offsets.push(template.len() - KEY_BYTES as usize + PREFIX.len());
        }
        Ok(FillLayout { batches: keys.div_ceil(batch_keys), batch_keys, value_bytes, template, offsets })
    }

    pub fn keys(&self) -> u64 {
        self.batches * self.batch_keys
    }

    /// Writes the keys of the first `batches` batches.
    pub async fn write(&self, url: &str, batches: u64) -> Result<()> {
        let connection = channel(url, TIMEOUT).await?;
        let writes = stream::iter(0..batches).map(|batch| self.write_batch(&connection, batch));
        writes.buffer_unordered(CONCURRENCY).try_collect().await
    }

    async fn write_batch(&self, connection: &Channel, batch: u64) -> Result<()> {
        let digits = format!("{batch:08}");
        let attempt = async || -> Result<()> {
            let mut request = self.template.clone();
            for offset in &self.offsets {
                request[*offset..offset + digits.len()].copy_from_slice(digits.as_bytes());
            }
            let (mut client, path) = (Grpc::new(connection.clone()), PathAndQuery::from_static("/etcdserverpb.KV/Txn"));
            client.ready().await?;
            client.unary(Request::new(request), path, EncodedRequests).await?;
            Ok(())
        };
        until("a batch of keys to be written", TIMEOUT, Duration::from_millis(100), attempt).await
    }
}

/// Encodes a length-delimited protobuf field.
fn field(number: u8, body: &[u8]) -> Vec<u8> {
    let (mut encoded, mut length) = (vec![(number << 3) | 2], body.len());
    while length >= 0x80 {
        encoded.push(length as u8 | 0x80);
        length >>= 7;
    }
    encoded.push(length as u8);
    encoded.extend_from_slice(body);
    encoded
}

/// Sends requests that are already encoded, and discards the responses.
struct EncodedRequests;

impl Codec for EncodedRequests {
    type Encode = Vec<u8>;
    type Decode = ();
    type Encoder = EncodedRequests;
    type Decoder = EncodedRequests;

    fn encoder(&mut self) -> EncodedRequests {
        EncodedRequests
    }

    fn decoder(&mut self) -> EncodedRequests {
        EncodedRequests
    }
}

impl Encoder for EncodedRequests {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, request: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&request);
        Ok(())
    }
}

impl Decoder for EncodedRequests {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, response: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        response.advance(response.remaining());
        Ok(Some(()))
    }
}
