//! The clients whose puts are timed. Each client writes consecutively numbered keys, so counting its keys shows whether all of its
//! acknowledged puts exist.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::chaos::members::channel;

const PAUSE: Duration = Duration::from_millis(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(30);
static VALUE: [u8; 256] = [b'x'; 256];

#[derive(Debug)]
struct PutHistory {
    /// The number of acknowledged puts of each client.
    acknowledged: Vec<u64>,
    /// The latency of each put, including its retries.
    latencies: Vec<Duration>,
}

/// Clients that keep writing until this struct is dropped.
#[derive(Debug)]
pub struct TimedWriters {
    history: Arc<Mutex<PutHistory>>,
    tasks: JoinSet<()>,
}

impl TimedWriters {
    pub async fn start(url: &str, clients: usize) -> Result<TimedWriters> {
        let history = Arc::new(Mutex::new(PutHistory { acknowledged: vec![0; clients], latencies: Vec::new() }));
        let (connection, mut tasks) = (channel(url, TIMEOUT).await?, JoinSet::new());
        for client in 0..clients {
            tasks.spawn(write(KvClient::new(connection.clone()), client, history.clone()));
        }
        Ok(TimedWriters { history, tasks })
    }

    pub fn stop(&mut self) {
        self.tasks.abort_all();
    }

    pub fn acknowledged(&self) -> Vec<u64> {
        lock(&self.history).acknowledged.clone()
    }

    /// The sorted latencies of the puts that completed since the previous call.
    pub fn take_latencies(&self) -> Vec<Duration> {
        let mut latencies = std::mem::take(&mut lock(&self.history).latencies);
        latencies.sort_unstable();
        latencies
    }
}

fn lock(history: &Mutex<PutHistory>) -> MutexGuard<'_, PutHistory> {
    history.lock().unwrap_or_else(PoisonError::into_inner)
}

fn key(client: usize, number: u64) -> String {
    format!("writer/{client}/{number:012}")
}

async fn write(mut kv: KvClient<Channel>, client: usize, history: Arc<Mutex<PutHistory>>) {
    for number in 0..u64::MAX {
        let put =
            PutRequest { key: key(client, number).into(), value: Bytes::from_static(&VALUE), ..PutRequest::default() };
        let began = Instant::now();
        while kv.put(put.clone()).await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        {
            let mut history = lock(&history);
            history.acknowledged[client] = number + 1;
            history.latencies.push(began.elapsed());
        }
        tokio::time::sleep(PAUSE).await;
    }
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
