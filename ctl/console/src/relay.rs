//! Sends the page's requests to a member. The browser supplies only the name of a listed method and one request
//! message.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Bytes, to_bytes};
use axum::http::{Request, header};
use futures::future::poll_fn;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::codegen::Body as _;
use tonic::{Code, Status};

use crate::source::{ConsoleSource, MemberRequest, MemberResponse};

/// The gRPC methods that the page may call. All of them are read-only. `Txn` and `Alarm` are not listed, because they
/// can also modify a cluster.
pub(crate) const READ_ONLY_METHODS: &[&str] = &[
    "etcdserverpb.Cluster/MemberList",
    "etcdserverpb.KV/Range",
    "etcdserverpb.Lease/LeaseTimeToLive",
    "quorate.v1.Diagnostics/Diagnose",
    "quorate.v1.Diagnostics/Locks",
    "quorate.v1.History/Changes",
    "quorate.v1.Quotas/List",
    "quorate.v1.Replica/Status",
    "quorate.v1.Transactions/List",
    "quorate.v1.Usage/Sizes",
    "quorate.v1.Usage/Top",
];

/// The time limit for a relayed request. It is longer than the default timeout for connecting to a member, so that a
/// failed connection reports its own cause.
const TIME_LIMIT: Duration = Duration::from_secs(6);
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// The size of the gRPC message prefix, which holds a compression flag and the message length.
const PREFIX_BYTES: usize = 5;

/// The endpoints, by cluster, whose last reading timed out. Only one request at a time waits for such an endpoint,
/// because all tabs of a browser share six connections to the console.
#[derive(Default)]
pub(crate) struct SilentEndpoints(Mutex<BTreeMap<(String, String), Arc<Semaphore>>>);

impl SilentEndpoints {
    async fn read<T>(&self, key: (String, String), reading: impl Future<Output = T>) -> Result<T, Status> {
        let all = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let turn = all().get(&key).cloned().map(Semaphore::try_acquire_owned);
        let _turn = turn.transpose().map_err(|_| timed_out())?;
        let result = tokio::time::timeout(TIME_LIMIT, reading).await.map_err(|_| timed_out());
        if result.is_ok() {
            all().remove(&key);
        } else {
            all().entry(key).or_insert_with(|| Arc::new(Semaphore::new(1)));
        }
        result
    }
}

/// Relays requests to one member of a [`ConsoleSource`].
pub(crate) struct MemberRelay<'a> {
    pub source: &'a dyn ConsoleSource,
    pub cluster: &'a str,
    pub endpoint: &'a str,
}

impl MemberRelay<'_> {
    /// Returns the member's metrics in the Prometheus text format.
    pub async fn metrics(&self, silent: &SilentEndpoints) -> Result<Bytes, Status> {
        let reading = async {
            let response = self.send(Request::get("/metrics").body(Body::empty())).await?;
            let body = axum::body::Body::new(response.into_body());
            to_bytes(body, RESPONSE_BYTES_MAX).await.map_err(|error| Status::unavailable(error.to_string()))
        };
        silent.read((self.cluster.to_owned(), self.endpoint.to_owned()), reading).await?
    }

    /// Makes a unary call with an encoded message, and returns the encoded response.
    pub async fn call(&self, method: &str, message: &[u8]) -> Result<Bytes, Status> {
        let Some(method) = READ_ONLY_METHODS.iter().find(|allowed| **allowed == method) else {
            return Err(Status::permission_denied("the console is read-only and does not relay this method"));
        };
        let length = u32::try_from(message.len()).map_err(|_| Status::invalid_argument("the request is too large"))?;
        let framed = axum::body::Body::from([&[0][..], &length.to_be_bytes(), message].concat());
        let request = Request::post(format!("/{method}"))
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .body(Body::new(framed));
        let calling = async { read_message(self.send(request).await?).await };
        tokio::time::timeout(TIME_LIMIT, calling).await.map_err(|_| timed_out())?
    }

    async fn send(&self, request: axum::http::Result<MemberRequest>) -> Result<MemberResponse, Status> {
        let request = request.map_err(|error| Status::internal(error.to_string()))?;
        let response = self.source.send(self.cluster, self.endpoint, request).await.map_err(Status::unavailable)?;
        if !response.status().is_success() {
            return Err(Status::unavailable(format!("the member responded with HTTP status {}", response.status())));
        }
        Ok(response)
    }
}

fn timed_out() -> Status {
    Status::deadline_exceeded(format!("no response within {} s", TIME_LIMIT.as_secs()))
}

/// Reads the single message of a response. Its status is in the trailers, or in the headers if the call was refused.
async fn read_message(response: MemberResponse) -> Result<Bytes, Status> {
    let (head, mut body) = response.into_parts();
    let (mut status, mut framed) = (Status::from_header_map(&head.headers), Vec::new());
    while let Some(frame) = poll_fn(|context| std::pin::Pin::new(&mut body).poll_frame(context)).await {
        let frame = frame?;
        framed.extend_from_slice(frame.data_ref().map_or(&[], |data| &data[..]));
        if framed.len() > RESPONSE_BYTES_MAX {
            return Err(Status::resource_exhausted(format!("the response exceeds {} MiB", RESPONSE_BYTES_MAX >> 20)));
        }
        status = frame.trailers_ref().and_then(Status::from_header_map).or(status);
    }
    match status {
        Some(status) if status.code() != Code::Ok => Err(status),
        Some(_) if framed.len() >= PREFIX_BYTES => Ok(Bytes::from(framed).slice(PREFIX_BYTES..)),
        _ => Err(Status::unavailable("the member's response is incomplete")),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_one_request_waits_for_an_endpoint_that_timed_out() {
        let (silent, key) = (SilentEndpoints::default(), |endpoint: &str| (String::new(), endpoint.to_owned()));
        assert!(silent.read(key("frozen"), pending::<()>()).await.is_err());
        let mut waiting = Box::pin(silent.read(key("frozen"), pending::<()>()));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(matches!(silent.read(key("frozen"), pending::<()>()).now_or_never(), Some(Err(_))));
        assert!(silent.read(key("healthy"), ready(())).await.is_ok());
        drop(waiting);
        assert!(silent.read(key("frozen"), ready(())).await.is_ok());
        assert!(silent.0.lock().expect("not poisoned").is_empty());
    }
}
