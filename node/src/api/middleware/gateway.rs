//! The JSON gateway: etcd's calls by plain HTTP, for curl and for languages without gRPC.
//!
//! A call becomes the gRPC call that it stands for, and passes the same gate with the same certificate. Names of fields are etcd's, bytes are
//! in Base64, and numbers of 64 bits are text. Calls that answer more than once give a line for each answer.

use std::sync::LazyLock;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::future::poll_fn;
use futures::stream::{self, Stream, StreamExt};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor,
    SerializeOptions,
};
use serde_json::{Value, json};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Code, Status};

use crate::api::KEEPALIVE_EVERY;
use crate::api::middleware::gate::Gated;
use crate::api::request::headers;

/// What stands behind `/v3/`, and the method that it stands for.
const CALLS: &[(&str, &str)] = &[
    ("kv/range", "etcdserverpb.KV/Range"),
    ("kv/put", "etcdserverpb.KV/Put"),
    ("kv/deleterange", "etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "etcdserverpb.KV/Txn"),
    ("kv/compaction", "etcdserverpb.KV/Compact"),
    ("watch", "etcdserverpb.Watch/Watch"),
    ("lease/grant", "etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/add", "etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/remove", "etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/update", "etcdserverpb.Cluster/MemberUpdate"),
    ("cluster/member/list", "etcdserverpb.Cluster/MemberList"),
    ("cluster/member/promote", "etcdserverpb.Cluster/MemberPromote"),
    ("maintenance/alarm", "etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "etcdserverpb.Maintenance/MoveLeader"),
    ("maintenance/downgrade", "etcdserverpb.Maintenance/Downgrade"),
    ("auth/status", "etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "etcdserverpb.Auth/Authenticate"),
    ("auth/enable", "etcdserverpb.Auth/AuthEnable"),
    ("lock/lock", "v3lockpb.Lock/Lock"),
    ("lock/unlock", "v3lockpb.Lock/Unlock"),
    ("election/campaign", "v3electionpb.Election/Campaign"),
    ("election/proclaim", "v3electionpb.Election/Proclaim"),
    ("election/leader", "v3electionpb.Election/Leader"),
    ("election/observe", "v3electionpb.Election/Observe"),
    ("election/resign", "v3electionpb.Election/Resign"),
];
/// As the descriptors have it.
const WATCH: &str = "etcdserverpb.Watch.Watch";

/// Of one message where more may follow.
const PART_BYTES_MAX: usize = 64 << 10;
/// Written as JSON in no time.
const BRIEF_BYTES: usize = 64 << 10;
/// Before each message of gRPC: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// How grpc-gateway's callers name headers of the call itself.
const OF_CALL: &str = "grpc-metadata-";

static TYPES: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(quorate_proto::DESCRIPTORS)
        .expect("the descriptors are those that this program was built with")
});

/// The method that a path stands for.
pub(crate) fn method(uri: &Uri) -> Option<&'static str> {
    // The last two are those of older releases, which clients still hold.
    let path = ["/v3/", "/v3beta/", "/v3alpha/"].iter().find_map(|prefix| uri.path().strip_prefix(prefix))?;
    CALLS.iter().find(|(known, _)| *known == path).map(|(_, method)| *method)
}

/// Carries a call out and answers it in JSON. The time that `Grpc-Timeout` allows begins now: the server counts it as well, and would end the
/// call with what only gRPC understands.
pub(crate) fn carry(
    gated: Gated,
    method: &'static str,
    request: Request<Body>,
) -> impl Future<Output = Response<Body>> + Send + 'static {
    let within =
        request.headers().get(headers::GRPC_TIMEOUT).and_then(|value| headers::grpc_timeout(value.to_str().ok()?));
    let end = within.map(tokio::time::sleep);
    async move {
        let answering = call(gated, method, request);
        let answered = match end {
            None => answering.await,
            Some(end) => tokio::select! {
                biased;
                answered = answering => answered,
                () = end => Err(Status::deadline_exceeded("it took longer than Grpc-Timeout allows")),
            },
        };
        answered.unwrap_or_else(|refused| refusal(&refused))
    }
}

async fn call(mut gated: Gated, method: &'static str, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (parts, body) = request.into_parts();
    if parts.method != Method::POST {
        let why = refused_json(&Status::unimplemented("call it by POST"));
        return Ok(answer_with(StatusCode::METHOD_NOT_ALLOWED, why));
    }
    // A page of any site could write to a member that its reader can reach.
    if parts.headers.contains_key(header::ORIGIN) {
        return Err(Status::permission_denied("browsers may not call from pages of other sites: nothing was done"));
    }
    let described = described(method)?;
    let asked = asked(body, &described, gated.json_bytes_max).await?;
    let mut call = Request::new(Body::new(StreamBody::new(asked)));
    *call.method_mut() = Method::POST;
    *call.uri_mut() = Uri::try_from(format!("/{method}")).map_err(|error| Status::internal(error.to_string()))?;
    *call.version_mut() = Version::HTTP_2;
    *call.headers_mut() = headers_of_call(&parts.headers);
    *call.extensions_mut() = parts.extensions;
    let Ok(()) = poll_fn(|context| gated.poll_ready(context)).await;
    let Ok(answer) = gated.call(call).await;
    if let Some(refused) = Status::from_header_map(answer.headers()).filter(|status| status.code() != Code::Ok) {
        return Err(refused);
    }
    if described.is_server_streaming() {
        // What fails at once is told by the code of the answer.
        let mut answers = Box::pin(answers(answer.into_body(), described.output()));
        let first = answers.next().await.transpose()?;
        let lines = stream::iter(first.map(Ok)).chain(answers).map(|answer| {
            let line = match answer {
                Ok(Some(result)) => format!("{{\"result\":{result}}}\n"),
                Ok(None) => "\n".to_owned(),
                Err(refused) => format!("{{\"error\":{}}}\n", refused_json(&refused)),
            };
            Ok::<_, Status>(Frame::data(Bytes::from(line)))
        });
        return Ok(with_type(Response::new(Body::new(StreamBody::new(lines)))));
    }
    let mut told = headers::take_ours(&mut answer.headers().clone());
    let collected = answer.into_body().collect().await?;
    if let Some(trailers) = collected.trailers() {
        told.extend(headers::take_ours(&mut trailers.clone()));
        if let Some(refused) = Status::from_header_map(trailers).filter(|status| status.code() != Code::Ok) {
            return Err(refused);
        }
    }
    let mut bytes = collected.to_bytes();
    bytes.advance(PREFIX_BYTES.min(bytes.len()));
    let mut response = answer_with(StatusCode::OK, in_json(described.output(), bytes).await?);
    response.headers_mut().extend(told);
    Ok(response)
}

fn described(method: &str) -> Result<MethodDescriptor, Status> {
    let found = method
        .split_once('/')
        .and_then(|(service, name)| TYPES.get_service_by_name(service)?.methods().find(|method| method.name() == name));
    found.ok_or_else(|| Status::unimplemented(format!("{method} is not there")))
}

/// Headers of ours, and those that the caller means for the call.
fn headers_of_call(given: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in given {
        let (name, is_meant) = match name.as_str().strip_prefix(OF_CALL) {
            Some(name) => (name, !name.starts_with("grpc-")),
            None => (name.as_str(), name == header::AUTHORIZATION || name.as_str().starts_with(headers::PREFIX)),
        };
        if is_meant && let Ok(name) = HeaderName::try_from(name) {
            headers.append(name, value.clone());
        }
    }
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    headers
}

// ---- from JSON ---------------------------------------------------------------------------------------------------

type GrpcFrame = Result<Frame<Bytes>, Status>;

/// What the caller asks, as gRPC sends it. The first message is read before anything is done; an empty body is an empty message.
async fn asked(
    body: Body,
    method: &MethodDescriptor,
    json_bytes_max: usize,
) -> Result<impl Stream<Item = GrpcFrame> + Send + 'static, Status> {
    let (kind, is_single) = (method.input(), !method.is_client_streaming());
    let bytes_max = if is_single { json_bytes_max } else { PART_BYTES_MAX };
    let mut objects = JsonObjects { body, read: BytesMut::new(), looked_at: 0, place: JsonPlace::default(), bytes_max };
    let first = match objects.next().await? {
        Some(json) => message(&kind, &json)?,
        None => grpc_frame(&DynamicMessage::new(kind.clone())),
    };
    // curl has said all that it will say, and waits for events. Nor does a slip at the end stop what is watched already.
    let stays_open = method.full_name() == WATCH;
    let rest = stream::unfold((objects, kind), move |(mut objects, kind)| async move {
        if is_single {
            return None;
        }
        let next = objects.next().await.and_then(|json| json.map(|json| message(&kind, &json)).transpose());
        match next {
            Ok(Some(frame)) => Some((Ok(Frame::data(frame)), (objects, kind))),
            Ok(None) | Err(_) if stays_open => std::future::pending().await,
            Ok(None) => None,
            Err(refused) => Some((Err(refused), (objects, kind))),
        }
    });
    Ok(stream::once(async { Ok(Frame::data(first)) }).chain(rest))
}

/// JSON objects that follow each other in a body. Each byte is looked at once, however small the parts are in which it comes.
struct JsonObjects {
    body: Body,
    read: BytesMut,
    looked_at: usize,
    place: JsonPlace,
    bytes_max: usize,
}

#[derive(Default)]
struct JsonPlace {
    depth: usize,
    in_text: bool,
    is_escaped: bool,
}

impl JsonPlace {
    /// Whether this byte ends an object, or is none of one.
    fn ends_at(&mut self, byte: u8) -> bool {
        if self.in_text {
            self.in_text = self.is_escaped || byte != b'"';
            self.is_escaped = !self.is_escaped && byte == b'\\';
            return false;
        }
        match byte {
            b'"' => self.in_text = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        self.depth == 0 && !self.in_text && !byte.is_ascii_whitespace()
    }
}

impl JsonObjects {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            while let Some(byte) = self.read.get(self.looked_at) {
                self.looked_at += 1;
                if self.place.ends_at(*byte) {
                    return Ok(Some(self.read.split_to(std::mem::take(&mut self.looked_at)).freeze()));
                }
            }
            if self.read.len() > self.bytes_max {
                return Err(Status::resource_exhausted(format!("a message has more than {} bytes", self.bytes_max)));
            }
            match self.body.frame().await {
                Some(frame) => self.read.extend(frame?.into_data().ok()),
                None if self.read.iter().all(u8::is_ascii_whitespace) => return Ok(None),
                // It ends in the middle: whoever reads it says where.
                None => return Ok(Some(std::mem::take(&mut self.read).freeze())),
            }
        }
    }
}

fn message(kind: &MessageDescriptor, json: &[u8]) -> Result<Bytes, Status> {
    let mut value: Value =
        serde_json::from_slice(json).map_err(|error| Status::invalid_argument(format!("this is no JSON: {error}")))?;
    join_lines(&mut value);
    // As etcd, whose callers send what older releases knew.
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let message = DynamicMessage::deserialize_with_options(kind.clone(), value, &options);
    let message = message.map_err(|error| Status::invalid_argument(format!("{}: {error}", kind.name())))?;
    Ok(grpc_frame(&message))
}

/// Some encoders break Base64 into lines. No text of a request has any.
fn join_lines(value: &mut Value) {
    match value {
        Value::String(text) if text.contains(['\r', '\n']) => text.retain(|letter| !matches!(letter, '\r' | '\n')),
        Value::Array(values) => values.iter_mut().for_each(join_lines),
        Value::Object(fields) => fields.values_mut().for_each(join_lines),
        Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn grpc_frame(message: &DynamicMessage) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).expect("its JSON was shorter than 4 GiB"));
    message.encode(&mut frame).expect("a buffer that grows takes everything");
    frame.freeze()
}

// ---- to JSON -----------------------------------------------------------------------------------------------------

/// What is long is written on a thread where nobody waits for it.
async fn in_json(kind: MessageDescriptor, bytes: Bytes) -> Result<String, Status> {
    if bytes.len() <= BRIEF_BYTES {
        return as_json(&kind, bytes);
    }
    let writing = tokio::task::spawn_blocking(move || as_json(&kind, bytes));
    writing.await.map_err(|error| Status::internal(error.to_string()))?
}

/// Fields come in the order in which they are declared, as from etcd. Of a list, one element is taken apart at a time: all of them would need
/// many times the memory that the keys have.
fn as_json(kind: &MessageDescriptor, mut bytes: Bytes) -> Result<String, Status> {
    let broken = |error: prost::DecodeError| Status::internal(error.to_string());
    let mut json = JsonObject::default();
    while !bytes.is_empty() {
        let field = bytes.clone();
        let (number, wire_type) = decode_key(&mut bytes).map_err(broken)?;
        let inner = bytes.clone();
        skip_field(wire_type, number, &mut bytes, DecodeContext::default()).map_err(broken)?;
        let list = kind.get_field(number).filter(FieldDescriptor::is_list);
        match list.as_ref().map(|list| (list.name(), list.kind())) {
            Some((name, Kind::Message(element))) => {
                let mut inner = inner.slice(..inner.len() - bytes.len());
                decode_varint(&mut inner).map_err(broken)?;
                json.end_fields(kind)?;
                json.add_to_list(name, &element, inner)?;
            }
            _ => json.fields.extend_from_slice(&field[..field.len() - bytes.len()]),
        }
    }
    json.end_fields(kind)?;
    json.end_list();
    String::from_utf8([b"{", &json.text[..], b"}"].concat()).map_err(|error| Status::internal(error.to_string()))
}

#[derive(Default)]
struct JsonObject {
    /// Without its outermost braces.
    text: Vec<u8>,
    /// The list that is open.
    list: String,
    /// Other fields, not written yet.
    fields: Vec<u8>,
}

impl JsonObject {
    fn add_to_list(&mut self, name: &str, kind: &MessageDescriptor, element: Bytes) -> Result<(), Status> {
        if self.list == name {
            self.text.push(b',');
        } else {
            self.end_list();
            self.begin_field();
            self.text.extend_from_slice(format!("\"{name}\":[").as_bytes());
            name.clone_into(&mut self.list);
        }
        write_message(kind, element, &mut self.text)
    }

    fn end_fields(&mut self, kind: &MessageDescriptor) -> Result<(), Status> {
        if self.fields.is_empty() {
            return Ok(());
        }
        self.end_list();
        let mut written = Vec::new();
        write_message(kind, std::mem::take(&mut self.fields).into(), &mut written)?;
        // Of what is there by default, nothing is written.
        if let Some(inner) = written.get(1..written.len() - 1).filter(|inner| !inner.is_empty()) {
            self.begin_field();
            self.text.extend_from_slice(inner);
        }
        Ok(())
    }

    fn end_list(&mut self) {
        if !std::mem::take(&mut self.list).is_empty() {
            self.text.push(b']');
        }
    }

    fn begin_field(&mut self) {
        if !self.text.is_empty() {
            self.text.push(b',');
        }
    }
}

fn write_message(kind: &MessageDescriptor, bytes: Bytes, out: &mut Vec<u8>) -> Result<(), Status> {
    let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(true);
    let message = DynamicMessage::decode(kind.clone(), bytes).map_err(|error| Status::internal(error.to_string()))?;
    let written = message.serialize_with_options(&mut serde_json::Serializer::new(out), &options);
    written.map_err(|error| Status::internal(error.to_string()))
}

/// Each message in JSON, and nothing now and then: only who writes learns that a client is gone. The last one may say why there are no more.
fn answers(body: Body, kind: MessageDescriptor) -> impl Stream<Item = Result<Option<String>, Status>> + Send + 'static {
    stream::unfold(Some((body, BytesMut::new())), move |reading| {
        let kind = kind.clone();
        async move {
            let (mut body, mut read) = reading?;
            loop {
                if let Some(message) = take_message(&mut read) {
                    return Some(match in_json(kind, message).await {
                        Ok(json) => (Ok(Some(json)), Some((body, read))),
                        Err(refused) => (Err(refused), None),
                    });
                }
                let Ok(frame) = tokio::time::timeout(KEEPALIVE_EVERY, body.frame()).await else {
                    return Some((Ok(None), Some((body, read))));
                };
                let ended = match frame? {
                    Ok(frame) => match frame.into_data() {
                        Ok(data) => {
                            read.extend_from_slice(&data);
                            continue;
                        }
                        Err(frame) => Status::from_header_map(frame.trailers_ref()?)?,
                    },
                    Err(refused) => refused,
                };
                return (ended.code() != Code::Ok).then_some((Err(ended), None));
            }
        }
    })
}

fn take_message(read: &mut BytesMut) -> Option<Bytes> {
    let length = read.get(1..PREFIX_BYTES)?.get_u32() as usize;
    if read.len() < PREFIX_BYTES + length {
        return None;
    }
    read.advance(PREFIX_BYTES);
    Some(read.split_to(length).freeze())
}

/// As both generations of grpc-gateway write it.
fn refused_json(refused: &Status) -> String {
    json!({"error": refused.message(), "code": i32::from(refused.code()), "message": refused.message()}).to_string()
}

/// A refusal with the code that HTTP has for it.
pub(crate) fn refusal(refused: &Status) -> Response<Body> {
    answer_with(http_code(refused.code()), refused_json(refused))
}

/// To whoever asks for a call that there is not.
pub(crate) fn no_such_call(uri: &Uri) -> Response<Body> {
    let why = format!("{}: there is no such call", uri.path());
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

/// As grpc-gateway has it.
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
    use quorate_proto::{etcdserverpb as pb, mvccpb};

    use super::*;

    #[test]
    fn every_path_stands_for_a_method_that_is_there() {
        for (path, method) in CALLS {
            assert!(described(method).is_ok(), "{path}: {method}");
        }
        assert_eq!(method(&Uri::from_static("/v3/kv/put")), Some("etcdserverpb.KV/Put"));
        assert_eq!(method(&Uri::from_static("/v3/kv")), None);
    }

    #[test]
    fn an_answer_is_written_field_by_field_as_if_at_once() {
        let kind = described("etcdserverpb.KV/Range").expect("it is there").output();
        let kv = |key: &'static str| mvccpb::KeyValue { key: key.into(), version: 7, ..Default::default() };
        let header = Some(pb::ResponseHeader { revision: 5, ..Default::default() });
        for kvs in [vec![], vec![kv("a")], vec![kv("a"), kv(""), kv("c")]] {
            let answer = pb::RangeResponse { header, kvs, more: true, count: 9 }.encode_to_vec();
            let mut at_once = Vec::new();
            write_message(&kind, answer.clone().into(), &mut at_once).expect("it can be written");
            assert_eq!(as_json(&kind, answer.into()).expect("it can be written").as_bytes(), at_once);
        }
        assert_eq!(as_json(&kind, Bytes::new()).expect("it can be written"), "{}");
    }

    #[test]
    fn objects_are_told_apart_byte_by_byte() {
        let ends = |text: &str| {
            let mut place = JsonPlace::default();
            text.bytes().enumerate().filter(|(_, byte)| place.ends_at(*byte)).map(|(at, _)| at).collect::<Vec<_>>()
        };
        assert_eq!(ends(r#" {"a": "}\\\"{"} {"b":[{}]}"#), [15, 26]);
        assert_eq!(ends(r#"{"a"#), [0; 0]);
    }
}
