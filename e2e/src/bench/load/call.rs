//! A load client that repeats one kind of request.

use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use futures::{StreamExt, TryStreamExt};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, PutRequest, RangeRequest,
};
use quorate_proto::quorate::v1::register_client::RegisterClient;
use quorate_proto::quorate::v1::{ReadRegisterRequest, WriteRegisterRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::{Ascii, MetadataKey, MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

const VALUE_BYTES: usize = 256;
const SESSION: &str = "quorate-session";
/// Number of distinct keys. It is limited so that the store does not grow without bound during a run.
pub const KEYS: u64 = 10_000;
const LEASE_SECONDS: i64 = 3600;
const GRANTED_AT_ONCE: usize = 64;

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum BenchOperation {
    Put,
    Range,
    RegisterWrite,
    RegisterRead,
    /// Renews a lease. The number of leases equals the number of keys
    KeepAlive,
}

/// The operation to repeat and its request metadata.
#[derive(Args, Clone, Debug)]
pub struct CallArgs {
    #[arg(long, value_enum, default_value = "put")]
    operation: BenchOperation,
    /// gRPC metadata to send with each call, as NAME=VALUE
    #[arg(long = "header", value_parser = header)]
    pub headers: Vec<(MetadataKey<Ascii>, MetadataValue<Ascii>)>,
    /// Set etcd's `serializable` flag on range requests
    #[arg(long)]
    serializable: bool,
    /// Send the session token of the previous response with each request
    #[arg(long)]
    session: bool,
    /// Before each range request, write its key through this member; only the range request is measured
    #[arg(long, value_name = "URL")]
    pub after_write_to: Option<String>,
}

fn header(text: &str) -> Result<(MetadataKey<Ascii>, MetadataValue<Ascii>), String> {
    let (name, value) =
        text.split_once('=').ok_or_else(|| format!("{text:?} is not a valid header; use NAME=VALUE"))?;
    let wrong = |error: &dyn std::fmt::Display| format!("{text:?}: {error}");
    Ok((name.parse().map_err(|error| wrong(&error))?, value.parse().map_err(|error| wrong(&error))?))
}

impl CallArgs {
    /// Grants the leases that keep-alive calls need, unless an earlier run already did.
    pub async fn prepare(&self, to: &Channel) -> Result<(), Status> {
        if self.operation != BenchOperation::KeepAlive {
            return Ok(());
        }
        let leases = LeaseClient::new(to.clone());
        let there = leases.clone().lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases.len();
        let grant = |number| {
            let mut leases = leases.clone();
            async move { leases.lease_grant(LeaseGrantRequest { ttl: LEASE_SECONDS, id: lease(number) }).await }
        };
        let missing = futures::stream::iter(there as u64..KEYS).map(grant);
        missing.buffer_unordered(GRANTED_AT_ONCE).try_for_each(|_| std::future::ready(Ok(()))).await
    }
}

fn lease(number: u64) -> i64 {
    i64::try_from(number + 1).expect("there are few leases")
}

#[derive(Debug)]
pub struct LoadClient {
    args: CallArgs,
    kv: KvClient<Channel>,
    registers: RegisterClient<Channel>,
    writes: Option<KvClient<Channel>>,
    leases: LeaseClient<Channel>,
    renewals: Option<(mpsc::Sender<LeaseKeepAliveRequest>, Streaming<LeaseKeepAliveResponse>)>,
    headers: MetadataMap,
    value: Bytes,
}

impl LoadClient {
    pub fn new(args: &CallArgs, asked: Channel, written: Option<Channel>) -> LoadClient {
        let mut headers = MetadataMap::new();
        for (name, value) in &args.headers {
            headers.insert(name.clone(), value.clone());
        }
        LoadClient {
            args: args.clone(),
            kv: KvClient::new(asked.clone()),
            registers: RegisterClient::new(asked.clone()),
            writes: written.map(KvClient::new),
            leases: LeaseClient::new(asked),
            renewals: None,
            headers,
            value: vec![b'x'; VALUE_BYTES].into(),
        }
    }

    /// Makes one call and returns its latency.
    pub async fn call(&mut self, number: u64) -> Result<Duration, Status> {
        let key = Bytes::from(format!("k{number:07}"));
        if let Some(writes) = &mut self.writes {
            let put = PutRequest { key: key.clone(), value: self.value.clone(), ..PutRequest::default() };
            let answer = writes.put(put).await?;
            self.keep_token(answer.metadata());
        }
        let started = Instant::now();
        let answered = match self.args.operation {
            BenchOperation::Put => {
                let put = PutRequest { key, value: self.value.clone(), ..PutRequest::default() };
                self.kv.put(self.request(put)).await?.metadata().clone()
            }
            BenchOperation::Range => {
                let range = RangeRequest { key, serializable: self.args.serializable, ..RangeRequest::default() };
                self.kv.range(self.request(range)).await?.metadata().clone()
            }
            BenchOperation::RegisterWrite => {
                let write = WriteRegisterRequest { key, value: self.value.clone() };
                self.registers.write(self.request(write)).await?.metadata().clone()
            }
            BenchOperation::RegisterRead => {
                self.registers.read(self.request(ReadRegisterRequest { key })).await?.metadata().clone()
            }
            BenchOperation::KeepAlive => {
                self.renew(lease(number)).await?;
                MetadataMap::new()
            }
        };
        let took = started.elapsed();
        self.keep_token(&answered);
        Ok(took)
    }

    /// Renews a lease over this client's single keep-alive stream, as etcd's client library does.
    async fn renew(&mut self, id: i64) -> Result<(), Status> {
        let ended = || Status::unavailable("the keep-alive stream has ended");
        let ask = LeaseKeepAliveRequest { id };
        let answers = match &mut self.renewals {
            Some((asks, answers)) => {
                asks.send(ask).await.map_err(|_| ended())?;
                answers
            }
            none => {
                // Opening the stream returns only once the first response arrives, so queue the request before opening
                // the stream.
                let (asks, asked) = mpsc::channel(1);
                asks.send(ask).await.map_err(|_| ended())?;
                let answers = self.leases.lease_keep_alive(ReceiverStream::new(asked)).await?.into_inner();
                &mut none.insert((asks, answers)).1
            }
        };
        let answer = answers.message().await?.ok_or_else(ended)?;
        if answer.id == id && answer.ttl > 0 {
            return Ok(());
        }
        Err(Status::not_found(format!("lease {id} is over: {answer:?}")))
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        *request.metadata_mut() = self.headers.clone();
        request
    }

    fn keep_token(&mut self, answered: &MetadataMap) {
        if let Some(token) = answered.get(SESSION).filter(|_| self.args.session) {
            self.headers.insert(SESSION, token.clone());
        }
    }
}
