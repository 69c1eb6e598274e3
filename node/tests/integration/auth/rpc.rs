//! Calls any RPC over gRPC with messages written as JSON.

use std::sync::LazyLock;
use std::time::Duration;

use base64::Engine;
use futures::{Stream, StreamExt};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor};
use serde_json::{Value, json};
use tonic::codec::{Codec, DecodeBuf, Decoder};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstEncoder;

pub static METHODS: LazyLock<Vec<(String, MethodDescriptor)>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(quorate_proto::DESCRIPTORS).unwrap();
    let methods = pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    methods.map(|method| (format!("{}/{}", method.parent_service().name(), method.name()), method)).collect()
});

#[derive(Clone)]
struct JsonValueCodec(MessageDescriptor);

impl Codec for JsonValueCodec {
    type Encode = DynamicMessage;
    type Decode = Value;
    type Encoder = ProstEncoder<DynamicMessage>;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(Default::default())
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Decoder for JsonValueCodec {
    type Item = Value;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Value>, Status> {
        let mut message = DynamicMessage::new(self.0.clone());
        message.merge(bytes).unwrap();
        Ok(Some(serde_json::to_value(message).unwrap()))
    }
}

pub fn b64(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

pub fn key(text: &str) -> Value {
    json!({"key": b64(text)})
}

fn describe(status: Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

pub async fn next(stream: &mut Streaming<Value>) -> Result<Value, String> {
    let message = tokio::time::timeout(Duration::from_secs(90), stream.message()).await.expect("an answer");
    message.map(Option::unwrap_or_default).map_err(describe)
}

#[derive(Clone)]
pub struct RpcCaller {
    pub channel: Channel,
    pub headers: Vec<(&'static str, String)>,
}

impl RpcCaller {
    pub fn to(url: &str) -> RpcCaller {
        RpcCaller { channel: Endpoint::from_shared(url.to_owned()).unwrap().connect_lazy(), headers: Vec::new() }
    }

    /// Opens a new connection with the same credentials.
    pub fn at(&self, url: &str) -> RpcCaller {
        RpcCaller { headers: self.headers.clone(), ..RpcCaller::to(url) }
    }

    pub fn with(&self, name: &'static str, value: &str) -> RpcCaller {
        let mut caller = self.clone();
        caller.headers.push((name, value.to_owned()));
        caller
    }

    pub fn token(&self) -> &str {
        &self.headers.iter().rfind(|(name, _)| *name == "token").unwrap().1
    }

    pub async fn open(
        &self,
        name: &str,
        messages: impl Stream<Item = Value> + Send + 'static,
    ) -> Result<Streaming<Value>, String> {
        let (_, method) = METHODS.iter().find(|(known, _)| known == name).expect(name);
        let input = method.input();
        let mut request =
            Request::new(messages.map(move |json| DynamicMessage::deserialize(input.clone(), json).unwrap()));
        for (name, value) in &self.headers {
            request.metadata_mut().insert(*name, value.parse().unwrap());
        }
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name()).parse().unwrap();
        let mut client = tonic::client::Grpc::new(self.channel.clone());
        client.ready().await.unwrap();
        Ok(client.streaming(request, path, JsonValueCodec(method.output())).await.map_err(describe)?.into_inner())
    }

    /// Returns the first response message of the call.
    pub async fn call(&self, name: &str, message: Value) -> Result<Value, String> {
        next(&mut self.open(name, futures::stream::iter([message])).await?).await
    }

    pub async fn ok(&self, name: &str, message: Value) -> Value {
        self.call(name, message.clone()).await.unwrap_or_else(|error| panic!("{name} {message}: {error}"))
    }

    pub async fn error(&self, name: &str, message: Value) -> String {
        self.call(name, message.clone()).await.expect_err(&format!("{name} {message}"))
    }

    pub async fn log_in(&self, name: &str) -> RpcCaller {
        let response = self.ok("Auth/Authenticate", json!({"name": name, "password": super::PASSWORD})).await;
        self.with("token", response["token"].as_str().unwrap())
    }

    /// Adds a role with permissions on prefixes. Each prefix must contain exactly one slash, at its end.
    pub async fn add_role(&self, name: &str, prefixes: &[(&str, &str)]) {
        self.ok("Auth/RoleAdd", json!({"name": name})).await;
        for (access, prefix) in prefixes {
            let perm = json!({"permType": access, "key": b64(prefix), "range_end": b64(&prefix.replace('/', "0"))});
            self.ok("Auth/RoleGrantPermission", json!({"name": name, "perm": perm})).await;
        }
    }

    pub async fn set(&self, name: &str, value: &str) {
        self.ok("Admin/Configure", json!({"settings": {name: value}})).await;
    }
}
