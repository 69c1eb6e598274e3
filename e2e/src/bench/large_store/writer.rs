//! The clients whose puts are timed. Each client writes consecutively numbered keys, so counting its keys shows whether
//! all of its acknowledged puts exist.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};

use crate::members::channel;
use crate::write_loop::{WriteAttempt, WriteLoop};

const PAUSE: Duration = Duration::from_millis(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(30);
static VALUE: [u8; 256] = [b'x'; 256];

/// Clients that keep writing until this struct is dropped.
#[derive(Debug)]
pub struct TimedWriters(WriteLoop);

impl TimedWriters {
    pub async fn start(url: &str, clients: usize) -> Result<TimedWriters> {
        let kv = KvClient::new(channel(url, TIMEOUT).await?);
        let clients = (0..clients).map(|client| {
            let kv = kv.clone();
            move |attempt: WriteAttempt| {
                let (mut kv, key) = (kv.clone(), key(client, attempt.write).into());
                let put = PutRequest { key, value: Bytes::from_static(&VALUE), ..PutRequest::default() };
                async move { Ok(kv.put(put).await.map(drop)?) }
            }
        });
        Ok(TimedWriters(WriteLoop::start(clients, PAUSE, RETRY_PAUSE)))
    }

    pub fn stop(&mut self) {
        self.0.abort();
    }

    /// The number of acknowledged puts of each client.
    pub fn acknowledged(&self) -> Vec<u64> {
        self.0.clients().iter().map(|client| client.acknowledged).collect()
    }

    pub fn take_latencies(&self) -> Vec<Duration> {
        self.0.take_latencies()
    }
}

fn key(client: usize, number: u64) -> String {
    format!("writer/{client}/{number:012}")
}

/// Counts the keys from `from` up to, but excluding, `to` with a linearizable read.
pub async fn count_keys(url: &str, from: String, to: String) -> Result<u64> {
    let range = RangeRequest { key: from.into(), range_end: to.into(), count_only: true, ..RangeRequest::default() };
    let response = KvClient::new(channel(url, TIMEOUT).await?).range(range).await?;
    Ok(response.into_inner().count.try_into()?)
}

/// Fails unless the member has every put in `acknowledged`.
pub async fn verify(url: &str, acknowledged: &[u64]) -> Result<()> {
    for (client, puts) in acknowledged.iter().enumerate() {
        let found = count_keys(url, key(client, 0), key(client, *puts)).await?;
        ensure!(found == *puts, "{url} has {found} of the {puts} acknowledged puts of client {client}");
    }
    Ok(())
}
