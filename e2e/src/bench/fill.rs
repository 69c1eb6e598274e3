//! Fills a store with numbered keys.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use futures::{TryStreamExt, stream};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

use crate::members::channel;
use crate::poll::until;

const CONCURRENCY: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug)]
pub struct StoreFill {
    pub keys: usize,
    /// Returns the key with the given number.
    pub key: fn(usize) -> String,
    pub value_bytes: usize,
    /// The number of keys that one transaction writes.
    pub batch_keys: usize,
}

impl StoreFill {
    pub const POD_PREFIX: &str = "/registry/pods/";

    /// Describes a store with keys of 23 bytes under [`StoreFill::POD_PREFIX`].
    pub fn pods(keys: usize, value_bytes: usize) -> StoreFill {
        StoreFill { keys, key: |number| format!("{}{number:08}", StoreFill::POD_PREFIX), value_bytes, batch_keys: 100 }
    }

    /// Writes the keys. A failed transaction is retried, because bulk writes can stall the disk and cause an election.
    pub async fn write(self, url: &str) -> Result<()> {
        let kv = &KvClient::new(channel(url, TIMEOUT).await?);
        let value: &Bytes = &(0..self.value_bytes).map(|_| fastrand::u8(..)).collect();
        let put = |number| {
            let put = PutRequest { key: (self.key)(number).into(), value: value.clone(), ..Default::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let write_batch = |first: usize| {
            until("a batch of keys to be written", TIMEOUT, Duration::from_millis(100), async move || {
                let success = (first..self.keys.min(first + self.batch_keys)).map(put).collect();
                Ok(kv.clone().txn(TxnRequest { success, ..Default::default() }).await.map(drop)?)
            })
        };
        let batches = stream::iter((0..self.keys).step_by(self.batch_keys).map(Ok));
        batches.try_for_each_concurrent(CONCURRENCY, write_batch).await
    }
}
