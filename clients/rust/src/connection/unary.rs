//! The framing of calls with one request and one response.
//!
//! Unary calls bypass tonic, because its streaming codec and metadata copies would cost more CPU time than request IDs
//! and retries combined.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use http_body_util::{BodyExt, Full};
use hyper::body::Frame;
use prost::Message;
use tonic::body::Body;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};
use tonic::{Code, Status};

use crate::{Error, Reason, Result};

/// The size of the gRPC message prefix, which holds a compression flag and the message length.
const PREFIX_BYTES: usize = 5;
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// The number of headers added to each request: the content type, `te`, the timeout and the auth token.
const ADDED_HEADERS: usize = 4;

/// A request that is encoded once and can be sent any number of times.
pub(crate) struct UnaryCall<'a> {
    path: &'static str,
    frame: Bytes,
    headers: Option<&'a MetadataMap>,
}

impl<'a> UnaryCall<'a> {
    pub fn new(path: &'static str, message: &impl Message) -> Result<UnaryCall<'a>> {
        let length = message.encoded_len();
        let too_large = |_| Error::new(Reason::InvalidArgument, format!("the request has {length} bytes: split it"));
        let prefix = u32::try_from(length).map_err(too_large)?;
        let mut frame = Vec::with_capacity(PREFIX_BYTES + length);
        frame.put_u8(0);
        frame.put_u32(prefix);
        message.encode_raw(&mut frame);
        Ok(UnaryCall { path, frame: frame.into(), headers: None })
    }

    pub fn with_headers(self, headers: &'a MetadataMap) -> UnaryCall<'a> {
        UnaryCall { headers: Some(headers), ..self }
    }

    pub(super) fn request(&self, timeout: Option<&HeaderValue>) -> Request<Body> {
        let mut headers = HeaderMap::with_capacity(self.headers.map_or(0, MetadataMap::len) + ADDED_HEADERS);
        headers.insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        headers.insert(TE, HeaderValue::from_static("trailers"));
        if let Some(timeout) = timeout {
            headers.insert(GRPC_TIMEOUT, timeout.clone());
        }
        for (name, value) in self.headers.into_iter().flat_map(AsRef::<HeaderMap>::as_ref) {
            headers.append(name, value.clone());
        }
        let mut request = Request::new(Body::new(Full::new(self.frame.clone())));
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = Uri::from_static(self.path);
        *request.headers_mut() = headers;
        request
    }
}

/// The metadata of the response, or of the error, includes both headers and trailers.
pub(super) async fn read<R: Message + Default>(response: Response<Body>) -> Result<tonic::Response<R>, Status> {
    let (mut head, mut body) = response.into_parts();
    // Copy the data, because a slice that the caller keeps would retain the connection's whole read buffer.
    let mut received = BytesMut::new();
    while head.status == StatusCode::OK
        && let Some(frame) = body.frame().await
    {
        match frame.map(Frame::into_data) {
            Ok(Ok(data)) => received.put(data),
            Ok(Err(frame)) => head.headers.extend(frame.into_trailers().unwrap_or_default()),
            Err(mut status) => {
                *status.metadata_mut() = MetadataMap::from_headers(head.headers);
                return Err(status);
            }
        }
    }
    if head.headers.get(Status::GRPC_STATUS).is_none_or(|code| code != "0") {
        return Err(Status::from_header_map(&head.headers).unwrap_or_else(|| without_status(head.status)));
    }
    let message = R::decode(first_message(received.freeze())?).map_err(|error| Status::internal(error.to_string()))?;
    Ok(tonic::Response::from_parts(MetadataMap::from_headers(head.headers), message, head.extensions))
}

fn first_message(mut frames: Bytes) -> Result<Bytes, Status> {
    match (frames.try_get_u8(), frames.try_get_u32()) {
        (Ok(0), Ok(length)) if length as usize <= frames.len() => Ok(frames.split_to(length as usize)),
        _ => Err(Status::internal("the response has no complete, uncompressed message")),
    }
}

/// Builds the error for a response that has no gRPC status. Such a response comes from a proxy instead of the member,
/// or was truncated by a proxy.
fn without_status(http: StatusCode) -> Status {
    let code = match http.as_u16() {
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        200 | 429 | 502..=504 => Code::Unavailable,
        _ => Code::Unknown,
    };
    Status::new(code, format!("the response has HTTP status {http} and no gRPC status"))
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;

    use super::*;
    use crate::Outcome;

    fn response(http: u16, parts: &[&[u8]], trailers: &[(&'static str, &str)]) -> Response<Body> {
        let trailers = trailers.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
        let mut frames: Vec<_> = parts.iter().map(|part| Frame::data(Bytes::copy_from_slice(part))).collect();
        frames.push(Frame::trailers(trailers.collect()));
        let body = Body::new(StreamBody::new(futures::stream::iter(frames.into_iter().map(Ok::<_, Status>))));
        Response::builder().status(http).header("early", "1").body(body).unwrap()
    }

    #[tokio::test]
    async fn a_response_is_decoded_however_it_is_split_into_frames() {
        let frame = UnaryCall::new("/a.B/C", &"hello".to_owned()).unwrap().frame;
        for size in 1..=frame.len() {
            let parts: Vec<_> = frame.chunks(size).collect();
            let found = read::<String>(response(200, &parts, &[("grpc-status", "0"), ("late", "2")])).await.unwrap();
            assert_eq!(found.get_ref(), "hello");
            assert!(found.metadata().contains_key("early") && found.metadata().contains_key("late"));
        }
    }

    #[tokio::test]
    async fn a_body_error_keeps_the_response_headers() {
        let broken = futures::stream::iter([Err::<Frame<Bytes>, _>(Status::unavailable("reset"))]);
        let response = response(200, &[], &[]).map(|_| Body::new(StreamBody::new(broken)));
        assert!(read::<String>(response).await.unwrap_err().metadata().contains_key("early"));
    }

    #[tokio::test]
    async fn a_unary_call_succeeds_only_with_a_complete_message_and_grpc_status_ok() {
        let frame = UnaryCall::new("/a.B/C", &"hello".to_owned()).unwrap().frame;
        let ok = [("grpc-status", "0")];
        for (response, reason) in [
            (response(200, &[&frame], &[]), Reason::Unavailable),
            (response(200, &[&frame], &[("grpc-status", "14")]), Reason::Unavailable),
            (response(503, &[b"<html>"], &[]), Reason::Unavailable),
            (response(500, &[], &[]), Reason::Other),
            (response(200, &[&frame[..frame.len() - 1]], &ok), Reason::Other),
            (response(200, &[&[1], &frame[1..]], &ok), Reason::Other),
            (response(200, &[], &ok), Reason::Other),
        ] {
            let error = Error::from(read::<String>(response).await.unwrap_err());
            assert_eq!((error.reason(), error.outcome()), (reason, Outcome::Unknown), "{error}");
        }
    }
}
