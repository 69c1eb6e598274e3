//! The JSON gateway, which serves the API over plain HTTP for curl and for languages without gRPC.
//!
//! Each request is translated to its gRPC call and passes the same access checks with the same certificate. Field names
//! are etcd's, bytes are Base64, and 64-bit integers are strings. Streaming calls return one line per response.
//!
//! Types come from the protobuf descriptors, so a new field needs no code here.

mod fields;
pub(crate) mod from_json;
mod origin;
mod strictness;
pub(crate) mod to_json;
mod tokens;
mod transactions;
mod websocket;

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use bytes::{Buf, Bytes, BytesMut};
use futures::future::poll_fn;
use futures::stream::{self, StreamExt, TryStreamExt};
use http::request::Parts;
use http_body::Frame;
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use serde_json::json;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Code, Status};

use crate::api::middleware::authentication::{PlainHttp, charge_presented_user};
use crate::api::middleware::budgeted::ClientContext;
use crate::api::middleware::gate::Gated;
use crate::api::middleware::outbound::{CallMemory, OverBudget, header_bytes};
use crate::api::request::{details, headers, status};
use crate::api::response::StreamedResponse;
use crate::api::response::wire::PREFIX_BYTES;
use crate::api::rpcs::Rpc;
use crate::engine::handle::{CallError, Shared};
use crate::tls::IdleExemption;
use strictness::Strictness;
use transactions::UncommittedTransaction;

/// The grpc-gateway prefix for HTTP headers that are forwarded as gRPC metadata.
const OF_CALL: &str = "grpc-metadata-";
/// The standard headers that are forwarded without that prefix.
const FORWARDED: [&str; 4] = ["authorization", headers::GRPC_TIMEOUT, "traceparent", "tracestate"];

/// The gRPC method for a request path.
pub(crate) fn method(uri: &Uri) -> Option<&'static Rpc> {
    // Some clients still use the prefixes of older etcd releases.
    let path = ["/v3/", "/v3beta/", "/v3alpha/"].iter().find_map(|prefix| uri.path().strip_prefix(prefix))?;
    Rpc::json_routes().find(|(known, _)| *known == path).map(|(_, rpc)| rpc)
}

#[derive(Debug)]
pub(crate) struct GatewayOptions {
    /// Maximum size of a JSON request.
    pub json_bytes_max: usize,
    pub allowed_origins: Vec<String>,
}

/// Returns the CORS headers for a route that only reads, such as `/health`. Without them, a browser hides the response
/// from the page.
pub(crate) fn cors_for_reading(options: &GatewayOptions, request: &HeaderMap) -> HeaderMap {
    origin::check(&options.allowed_origins, request, false)
        .map(|_| origin::response_headers(request, "GET"))
        .unwrap_or_default()
}

/// Executes a call and answers it in JSON.
pub(crate) async fn carry(gated: Gated, method: &'static Rpc, mut request: Request<Body>) -> Response<Body> {
    let is_websocket = websocket::is_requested(request.headers());
    let trust = match origin::check(&gated.gateway.allowed_origins, request.headers(), is_websocket) {
        Ok(trust) => trust,
        Err(refused) => {
            gated.record_refusal(&mut request, &refused);
            return refusal(&refused);
        }
    };
    let cors = origin::response_headers(request.headers(), "POST");
    let response = match *request.method() {
        _ if is_websocket => {
            request.extensions_mut().insert(PlainHttp { protocol: "websocket" });
            websocket::upgrade(gated, method, request, trust)
        }
        Method::POST => post(gated, method, request).await,
        Method::OPTIONS if !cors.is_empty() => Ok(Response::default()),
        _ => Ok(answer_with(StatusCode::METHOD_NOT_ALLOWED, refused_json(&Status::unimplemented("call it by POST")))),
    };
    let mut response = response.unwrap_or_else(|refused| refusal(&refused));
    response.headers_mut().extend(cors);
    response
}

async fn post(gated: Gated, method: &Rpc, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (parts, body) = request.into_parts();
    let has_query = parts.uri.query().is_some_and(|query| !query.is_empty());
    if has_query && Strictness::of(&method.descriptor.input()) == Strictness::Refuse {
        let why = format!("{}: this route takes no query parameters: put the fields in the body", parts.uri.path());
        return Err(details::rejected(Status::invalid_argument(why)));
    }
    let call = GatewayCall::admit(gated, method, parts)?;
    let requests =
        from_json::asked(body, &call.method, call.gated.gateway.json_bytes_max, call.memory.account()).await?;
    let is_stream = call.method.is_server_streaming();
    let exemption = call.parts.extensions.get::<ClientContext>().map(|client| client.origin.exempt_from_idle_timeout());
    let response = call.send(Body::new(StreamBody::new(requests))).await?;
    Ok(if is_stream { response.map(|lines| with_error_as_last_line(lines, exemption)) } else { response })
}

/// Reports a stream's error as the last line of the body, because the HTTP status has already been sent when the stream
/// fails.
fn with_error_as_last_line(lines: Body, exemption: Option<IdleExemption>) -> Body {
    let lines = BodyStream::new(lines).map(move |line| {
        let _held_by_the_stream = &exemption;
        Ok::<_, Status>(line.unwrap_or_else(|error| Frame::data(format!("{}\n", stream_error_json(&error)).into())))
    });
    Body::new(StreamBody::new(lines))
}

/// A gRPC call that has reserved its memory but has no request messages yet.
struct GatewayCall {
    gated: Gated,
    method: MethodDescriptor,
    parts: Parts,
    memory: Arc<CallMemory>,
}

impl GatewayCall {
    fn admit(gated: Gated, rpc: &Rpc, mut parts: Parts) -> Result<GatewayCall, Status> {
        parts.uri =
            Uri::try_from(format!("/{}", rpc.operation)).map_err(|error| Status::internal(error.to_string()))?;
        (parts.method, parts.version, parts.headers) = (Method::POST, Version::HTTP_2, headers_of_call(&parts.headers));
        let mut client = ClientContext { wants_json: !rpc.is_stream, ..ClientContext::of(&parts.extensions)? };
        client.header_bytes = header_bytes(&parts.headers);
        charge_presented_user(&gated.port_call, &parts, &mut client);
        let memory = CallMemory::admit(&client.account, rpc.budget(), client.header_bytes)?;
        parts.extensions.insert(client);
        Ok(GatewayCall { gated, method: rpc.descriptor.clone(), parts, memory })
    }

    async fn send(self, requests: Body) -> Result<Response<Body>, Status> {
        let GatewayCall { mut gated, method, parts, memory } = self;
        let Ok(()) = poll_fn(|context| gated.poll_ready(context)).await;
        let Ok(answer) = gated.call(Request::from_parts(parts, requests)).await;
        if let Some(refused) = Status::from_header_map(answer.headers()).filter(|status| status.code() != Code::Ok) {
            return Err(refused);
        }
        if method.is_server_streaming() {
            streaming_response(answer.into_body(), &method, memory, gated.handle.shared).await
        } else {
            unary_response(answer, method.output(), memory).await
        }
    }
}

/// Builds a response with one line per message. If the stream fails before its first message, this function returns the
/// error. A later error ends the body.
async fn streaming_response(
    body: Body,
    method: &MethodDescriptor,
    memory: Arc<CallMemory>,
    shared: Arc<Shared>,
) -> Result<Response<Body>, Status> {
    let stopping = async move { shared.left().await };
    let mut answers = to_json::answers(body, method.output(), memory.account().clone()).boxed();
    // `Transactions.Watch` sends no initial response, so do not wait for a first message. Only the HTTP status shows
    // the client that the watch has begun.
    let is_silent = method.full_name() == "quorate.v1.Transactions.Watch";
    let first = if is_silent { None } else { answers.next().await.transpose()? };
    // HTTP/1.1 has no equivalent of GOAWAY, so the stream itself reports that the member is shutting down.
    let rest = stream::unfold(Some((answers, Box::pin(stopping))), |state| async move {
        let (mut answers, mut stopping) = state?;
        let next = tokio::select! {
            next = answers.next() => next?,
            () = &mut stopping => Err(status::of_call(CallError::Stopped)),
        };
        let state = next.is_ok().then_some((answers, stopping));
        Some((next, state))
    });
    let lines = stream::iter(first.map(Ok)).chain(rest).map(|answer| {
        let line = ["{\"result\":", &answer?, "}\n"].concat();
        Ok::<_, Status>(Frame::data(Bytes::from(line)))
    });
    let mut response = with_type(Response::new(memory.meter(Body::new(StreamBody::new(lines)), OverBudget::Send)));
    // Otherwise nginx holds the lines of a stream back until its buffer is full.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

async fn unary_response(
    answer: Response<Body>,
    kind: MessageDescriptor,
    memory: Arc<CallMemory>,
) -> Result<Response<Body>, Status> {
    let (mut parts, mut body) = answer.into_parts();
    let (mut metadata, mut message) = (headers::take_ours(&mut parts.headers), BytesMut::new());
    // Drop each frame before reading the next. A body that is charged to the memory budget may not produce another
    // frame while the previous frame is still in memory.
    while let Some(frame) = body.frame().await {
        let mut frame = frame?;
        message.extend_from_slice(frame.data_ref().map_or(&[], |data| &data[..]));
        if let Some(trailers) = frame.trailers_mut() {
            if let Some(refused) = Status::from_header_map(trailers).filter(|status| status.code() != Code::Ok) {
                return Err(refused);
            }
            metadata.extend(headers::take_ours(trailers));
        }
    }
    let body = if let Some(chunks) = StreamedResponse::take(&mut parts.extensions) {
        let frames = chunks.map_ok(|chunk| Frame::data(Bytes::from(chunk)));
        memory.meter(Body::new(StreamBody::new(frames)), OverBudget::Send)
    } else {
        message.advance(PREFIX_BYTES.min(message.len()));
        let message = memory.charge(message.freeze());
        if let Some(uncommitted) = UncommittedTransaction::of(&kind, &message)? {
            let mut response = uncommitted_response(uncommitted, kind, &memory).await?;
            response.headers_mut().extend(metadata);
            return Ok(response);
        }
        let json = to_json::in_json(kind, message).await?;
        Body::new(Full::new(memory.charge(json.into())))
    };
    let mut response = with_type(Response::new(body));
    response.headers_mut().extend(metadata);
    Ok(response)
}

/// Builds an error response whose body also has the fields of the transaction.
async fn uncommitted_response(
    uncommitted: UncommittedTransaction,
    kind: MessageDescriptor,
    memory: &Arc<CallMemory>,
) -> Result<Response<Body>, Status> {
    let error = refused_json(&uncommitted.error);
    let transaction = to_json::in_json(kind, uncommitted.transaction).await?;
    // Join the two objects. Neither is empty, because a transaction has an ID.
    let json = format!("{},{}", &error[..error.len() - 1], &transaction[1..]);
    let mut response = refusal(&uncommitted.error).map(|_| Body::new(Full::new(memory.charge(json.into()))));
    *response.status_mut() = uncommitted.http_status;
    Ok(response)
}

/// Selects the headers to forward as gRPC metadata: those in [`FORWARDED`], Quorate's headers and headers with the
/// grpc-gateway prefix.
fn headers_of_call(given: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in given {
        let (name, is_meant) = match name.as_str().strip_prefix(OF_CALL) {
            Some(name) => (name, !name.starts_with("grpc-")),
            None => (name.as_str(), FORWARDED.contains(&name.as_str()) || name.as_str().starts_with(headers::PREFIX)),
        };
        if is_meant && let Ok(name) = HeaderName::try_from(name) {
            headers.append(name, value.clone());
        }
    }
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    headers
}

/// An error body that is compatible with both major versions of grpc-gateway. It also has the error's hint, if any.
fn refused_json(refused: &Status) -> String {
    let mut body = json!({"error": refused.message(), "code": i32::from(refused.code()), "message": refused.message()});
    if let Some(hint) = refused.metadata().get(details::HINT).and_then(|hint| hint.to_str().ok()) {
        body["hint"] = hint.into();
    }
    body.to_string()
}

fn stream_error_json(error: &Status) -> String {
    format!("{{\"error\":{}}}", refused_json(error))
}

/// An error response with the HTTP status that corresponds to the gRPC code.
pub(crate) fn refusal(refused: &Status) -> Response<Body> {
    let mut response = answer_with(http_code(refused.code()), refused_json(refused));
    response.headers_mut().extend(headers::take_ours(&mut refused.metadata().clone().into_headers()));
    response
}

/// The response for an unknown path.
pub(crate) fn no_such_call(uri: &Uri) -> Response<Body> {
    let why = format!("{}: there is no such call in the JSON API", uri.path());
    answer_with(StatusCode::NOT_FOUND, refused_json(&Status::not_found(why)))
}

fn answer_with(code: StatusCode, json: String) -> Response<Body> {
    let mut response = with_type(Response::new(Body::new(json)));
    *response.status_mut() = code;
    response
}

fn with_type(mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Maps gRPC codes to HTTP statuses, following grpc-gateway.
fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_route_selects_a_method() {
        let operation = |path| method(&Uri::from_static(path)).map(|rpc| rpc.operation.as_str());
        assert_eq!(["/v3/kv/put", "/v3/kv"].map(operation), [Some("etcdserverpb.KV/Put"), None]);
    }
}
