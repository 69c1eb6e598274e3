//! Calls the most frequent methods without tonic's codec.
//!
//! [`MessageReader`] has already assembled the request, so the codec is not needed. It would only copy the request
//! again and allocate two 8 KiB buffers per call.

use std::convert::Infallible;

use bytes::Buf;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, header};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use quorate_proto::etcdserverpb::kv_server::Kv;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use super::inbound::MessageReader;
use crate::api::etcd::kv::KvApi;
use crate::api::request::Call;
use crate::api::response::StreamedResponse;
use crate::api::response::wire::{PREFIX_BYTES, prefix};

pub(super) type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;
type UnaryHandler<Q, R> = fn(&Call<KvApi>, tonic::Request<Q>) -> BoxFuture<'_, Result<tonic::Response<R>, Status>>;

#[derive(Clone, Copy, Debug)]
pub(super) enum DirectMethod {
    Range,
    Put,
    Txn,
}

impl DirectMethod {
    pub(super) fn at(path: &str) -> Option<DirectMethod> {
        match path.strip_prefix("/etcdserverpb.KV/")? {
            "Range" => Some(DirectMethod::Range),
            "Put" => Some(DirectMethod::Put),
            "Txn" => Some(DirectMethod::Txn),
            _ => None,
        }
    }

    /// Serves an uncompressed gRPC call.
    pub(super) fn serve(self, call: Call<KvApi>, parts: Parts, reader: MessageReader) -> ResponseFuture {
        match self {
            DirectMethod::Range => serve(call, parts, reader, |call, request| call.range(request)),
            DirectMethod::Put => serve(call, parts, reader, |call, request| call.put(request)),
            DirectMethod::Txn => serve(call, parts, reader, |call, request| call.txn(request)),
        }
    }
}

fn serve<Q, R>(
    call: Call<KvApi>,
    parts: Parts,
    mut reader: MessageReader,
    handler: UnaryHandler<Q, R>,
) -> ResponseFuture
where
    Q: Message + Default + 'static,
    R: Message + 'static,
{
    let Parts { headers, extensions, .. } = parts;
    Box::pin(async move {
        let request = match read(&mut reader).await {
            Ok(message) => tonic::Request::from_parts(MetadataMap::from_headers(headers), extensions, message),
            Err(status) => return Ok(status.into_http()),
        };
        let (metadata, message, mut extensions) = match handler(&call, request).await {
            Ok(response) => response.into_parts(),
            Err(status) => return Ok(status.into_http()),
        };
        let mut response = Response::new(match StreamedResponse::take(&mut extensions) {
            Some(chunks) => reader.call.meter_chunks(chunks),
            None => {
                let mut trailers = HeaderMap::new();
                trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
                let data = Frame::data(reader.call.charge(encode(&message).into()));
                Body::new(StreamBody::new(futures::stream::iter([
                    Ok::<_, Status>(data),
                    Ok(Frame::trailers(trailers)),
                ])))
            }
        });
        *response.headers_mut() = metadata.into_headers();
        response.headers_mut().insert(header::CONTENT_TYPE, tonic::metadata::GRPC_CONTENT_TYPE);
        Ok(response)
    })
}

async fn read<Q: Message + Default>(reader: &mut MessageReader) -> Result<Q, Status> {
    let mut message = reader.next().await?.ok_or_else(|| Status::internal("the request has no message"))?;
    while reader.next().await?.is_some() {}
    message.advance(PREFIX_BYTES);
    Q::decode(message).map_err(|error| Status::internal(error.to_string()))
}

fn encode(message: &impl Message) -> Vec<u8> {
    let length = message.encoded_len();
    let mut out = Vec::with_capacity(PREFIX_BYTES + length);
    out.extend_from_slice(&prefix(false, length));
    message.encode_raw(&mut out);
    out
}
