//! Sends the same JSON request over gRPC or through the JSON gateway.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::LazyLock;

use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Endpoint;
use tonic::{Code, Status};

static TYPES: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("descriptors"));

pub type Headers<'a> = &'a [(&'static str, &'a str)];

#[derive(Debug)]
pub struct WireReply {
    pub code: Code,
    /// The response body. A failed call is represented by an object with the field `message`.
    pub body: Value,
    pub headers: BTreeMap<String, String>,
}

impl WireReply {
    /// Whether the call took effect. The status code alone does not show this, because an aborted transaction also
    /// returns OK.
    pub fn is_done(&self) -> bool {
        self.code == Code::Ok && self.body.get("state").is_none_or(|state| state == "COMMITTED")
    }

    #[track_caller]
    pub fn done(self) -> WireReply {
        assert!(self.is_done(), "{self:?}");
        self
    }

    #[track_caller]
    pub fn failed_with(self, text: &str) -> WireReply {
        assert!(!self.is_done() && self.body["message"].to_string().contains(text), "expected {text:?}: {self:?}");
        self
    }
}

#[derive(Clone)]
struct DynamicCodec(MessageDescriptor);

impl Codec for DynamicCodec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = DynamicCodec;
    type Decoder = DynamicCodec;

    fn encoder(&mut self) -> DynamicCodec {
        self.clone()
    }

    fn decoder(&mut self) -> DynamicCodec {
        self.clone()
    }
}

impl Encoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, item: DynamicMessage, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(out).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        DynamicMessage::decode(self.0.clone(), input).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

/// `route` is a gRPC method such as `etcdserverpb.KV/Put`, or a gateway path such as `v3/kv/put`.
pub async fn call(address: SocketAddr, route: &str, body: &Value, headers: Headers<'_>) -> WireReply {
    if route.starts_with("v3/") {
        json(address, route, body, headers).await
    } else {
        grpc(address, route, body, headers).await
    }
}

async fn grpc(address: SocketAddr, route: &str, body: &Value, headers: Headers<'_>) -> WireReply {
    let (service, name) = route.split_once('/').expect("a method");
    let method =
        TYPES.get_service_by_name(service).expect(service).methods().find(|one| one.name() == name).expect(name);
    let mut request = tonic::Request::new(DynamicMessage::deserialize(method.input(), body).expect("a valid request"));
    for (name, value) in headers {
        request.metadata_mut().insert(*name, value.parse().expect("ASCII"));
    }
    let mut client =
        tonic::client::Grpc::new(Endpoint::from_shared(format!("http://{address}")).expect("a URL").connect_lazy());
    client.ready().await.expect("a lazy channel");
    let path = format!("/{route}").parse().expect("a path");
    let (code, body, metadata) = match client.unary(request, path, DynamicCodec(method.output())).await {
        Ok(reply) => (Code::Ok, serde_json::to_value(reply.get_ref()).expect("JSON"), reply.metadata().clone()),
        Err(status) => (status.code(), serde_json::json!({"message": status.message()}), status.metadata().clone()),
    };
    let headers = metadata.into_headers();
    let headers = headers.iter().map(|(name, value)| (name.to_string(), value.to_str().expect("ASCII").to_owned()));
    WireReply { code, body, headers: headers.collect() }
}

async fn json(address: SocketAddr, route: &str, body: &Value, headers: Headers<'_>) -> WireReply {
    let (body, mut text) = (body.to_string(), String::new());
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let request = format!("POST /{route} HTTP/1.0\r\nHost: x\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
    let mut socket = tokio::net::TcpStream::connect(address).await.expect("the member listens");
    socket.write_all(request.as_bytes()).await.expect("the request is sent");
    socket.read_to_string(&mut text).await.expect("a response");
    let (head, body) = text.split_once("\r\n\r\n").expect("HTTP");
    let body: Value = serde_json::from_str(body).expect("JSON");
    let code = Code::from_i32(body["code"].as_i64().unwrap_or(0).try_into().expect("a gRPC code"));
    let headers = head.lines().filter_map(|line| line.split_once(": "));
    WireReply { code, body, headers: headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect() }
}
