//! Gateway calls over WebSocket. A socket carries one call, and each response is one text message.

mod handshake;
mod socket;

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use http::{Request, Response};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use prost_reflect::MethodDescriptor;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant, Interval, interval_at, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;

use super::from_json::{self, JsonObjects};
use super::origin::OriginTrust;
use super::{GatewayCall, refused_json, stream_error_json};
use crate::api::KEEPALIVE_EVERY;
use crate::api::middleware::gate::Gated;
use crate::api::middleware::server::ShutdownGuard;
use crate::api::request::status;
use crate::api::rpcs::Rpc;
use crate::engine::handle::CallError;
use crate::system::memory::budget::{BudgetKind, ClientAccount, Reservation};
use crate::system::tasks;
pub(super) use handshake::is_requested;
use socket::{SocketMessages, SocketWriter};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers the handshake, and serves the call in a new task.
pub(super) fn upgrade(
    gated: Gated,
    method: &Rpc,
    mut request: Request<Body>,
    trust: OriginTrust,
) -> Result<Response<Body>, Status> {
    let response = handshake::accept(&mut request, trust)?;
    let (connection, guard) = (hyper::upgrade::on(&mut request), request.extensions_mut().remove::<ShutdownGuard>());
    let call = GatewayCall::admit(gated, method, request.into_parts().0)?;
    let buffers = call.memory.account().reserve(BudgetKind::Streams, socket::BUFFER_BYTES)?;
    let evicted = buffers.account().evicted();
    tasks::spawn(async move {
        if let Ok(mut connection) = connection.await.map(TokioIo::new) {
            tokio::select! {
                () = evicted => {}
                () = serve(&mut connection, call, buffers) => drop(timeout(CLOSE_TIMEOUT, disconnect(connection)).await),
            }
        }
        drop(guard);
    });
    Ok(response)
}

async fn serve(connection: &mut TokioIo<Upgraded>, call: GatewayCall, buffers: Reservation) {
    let (method, account, shared) = (call.method.clone(), buffers.account().clone(), call.gated.handle.shared.clone());
    let bytes_max = from_json::message_bytes_max(&method, call.gated.gateway.json_bytes_max);
    let (mut messages, mut writer) = socket::open(connection, bytes_max, buffers).await;
    let (sender, requests) = mpsc::channel(1);
    let ended = tokio::select! {
        ended = receive(&mut messages, sender, &method, &account) => ended,
        ended = respond(&mut writer, call, requests) => ended,
        () = shared.left() => Err(status::of_call(CallError::Stopped)),
    };
    let to_json = if method.is_server_streaming() { stream_error_json } else { refused_json };
    let error = ended.err().map(|error| (error.code(), to_json(&error)));
    let closing = async {
        let _ = writer.close(error).await;
        while let Some(Ok(_)) = messages.next().await {}
    };
    let _ = timeout(CLOSE_TIMEOUT, closing).await;
}

/// Flushes the close frame, and then discards the remaining input. Dropping a connection with unread input would reset
/// the connection, and the client could lose the last message.
async fn disconnect(mut connection: TokioIo<Upgraded>) -> std::io::Result<u64> {
    connection.shutdown().await?;
    tokio::io::copy(&mut connection, &mut tokio::io::sink()).await
}

/// Converts messages to gRPC requests until the client closes the socket.
async fn receive(
    messages: &mut SocketMessages<'_>,
    requests: mpsc::Sender<Bytes>,
    method: &MethodDescriptor,
    account: &Arc<ClientAccount>,
) -> Result<(), Status> {
    let mut requests = Some(requests);
    while let Some(message) = messages.next().await {
        let mut objects = JsonObjects::new(Body::new(Full::new(message?)), usize::MAX, account);
        while let Some(sender) = &requests
            && let Some(request) = objects.next_message(&method.input()).await?
        {
            if sender.send(request).await.is_err() || !method.is_client_streaming() {
                requests = None;
            }
        }
    }
    Ok(())
}

async fn respond(
    writer: &mut SocketWriter<'_>,
    call: GatewayCall,
    mut requests: mpsc::Receiver<Bytes>,
) -> Result<(), Status> {
    let is_stream = call.method.is_server_streaming();
    let pings = &mut interval_at(Instant::now() + KEEPALIVE_EVERY / 2, KEEPALIVE_EVERY / 2);
    let first = with_pings(writer, pings, requests.recv()).await?;
    let requests = futures::stream::iter(first).chain(ReceiverStream::new(requests));
    let requests = Body::new(StreamBody::new(requests.map(|request| Ok::<_, Status>(Frame::data(request)))));
    let mut body = with_pings(writer, pings, call.send(requests)).await??.into_body();
    while let Some(frame) = with_pings(writer, pings, body.frame()).await? {
        let mut json = frame?.into_data().unwrap_or_default();
        if is_stream {
            // Each frame is one line, so remove the line break.
            json.truncate(json.trim_ascii_end().len());
            writer.send(json, true).await?;
        } else if body.is_end_stream() {
            return writer.send(json, true).await;
        } else {
            writer.send(json, false).await?;
        }
    }
    if is_stream { Ok(()) } else { writer.send(Bytes::new(), true).await }
}

/// Sends periodic pings, which make even a client that only listens send pongs. This is needed because the member
/// closes a connection on which it receives nothing.
async fn with_pings<T>(
    writer: &mut SocketWriter<'_>,
    pings: &mut Interval,
    work: impl Future<Output = T>,
) -> Result<T, Status> {
    let mut work = Box::pin(work);
    loop {
        tokio::select! {
            biased;
            _ = pings.tick() => writer.ping().await?,
            done = &mut work => return Ok(done),
        }
    }
}
