//! Converts a JSON request body to gRPC messages.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use futures::stream::{self, Stream, StreamExt};
use http_body::Frame;
use http_body_util::BodyExt;
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use serde::de::IgnoredAny;
use tonic::Status;
use tonic::body::Body;

use super::fields;
use super::strictness::Strictness;
use super::tokens::JsonCursor;
use crate::api::middleware::schema::too_deep;
use crate::api::request::details;
use crate::api::response::wire::PREFIX_BYTES;
use crate::system::memory::budget::{BudgetKind, ClientAccount, Reservation};

const WATCH: &str = "etcdserverpb.Watch.Watch";
/// The largest message of a client stream.
const PART_BYTES_MAX: usize = 64 << 10;
/// The maximum JSON nesting depth, which limits the recursion of the conversion. Each nested transaction adds three
/// JSON levels.
const DEPTH_MAX: usize = 127;
/// The maximum memory that the conversion uses for each byte of JSON.
const CONVERSION_FACTOR: usize = 4;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

type GrpcFrame = Result<Frame<Bytes>, Status>;

/// Converts a JSON body to a stream of gRPC frames. The first message is parsed before the call starts. An empty body
/// is an empty message.
pub(crate) async fn asked(
    body: Body,
    method: &MethodDescriptor,
    json_bytes_max: usize,
    account: &Arc<ClientAccount>,
) -> Result<impl Stream<Item = GrpcFrame> + Send + use<>, Status> {
    let (kind, is_single) = (method.input(), !method.is_client_streaming());
    let mut objects = JsonObjects::new(body, message_bytes_max(method, json_bytes_max), account);
    let first = objects.next_message(&kind).await?.unwrap_or_else(|| grpc_frame(&[]));
    // A watch stays open after its request body ends, because clients such as curl send the whole body and then wait
    // for events. It also stays open if a later message is malformed.
    let stays_open = method.full_name() == WATCH;
    let rest = stream::unfold((!is_single).then_some((objects, kind)), move |state| async move {
        let (mut objects, kind) = state?;
        let next = objects.next_message(&kind).await;
        match next {
            Ok(Some(frame)) => Some((Ok(Frame::data(frame)), Some((objects, kind)))),
            Ok(None) | Err(_) if stays_open => std::future::pending().await,
            Ok(None) => None,
            Err(refused) => Some((Err(refused), None)),
        }
    });
    Ok(stream::once(async { Ok(Frame::data(first)) }).chain(rest))
}

pub(super) fn message_bytes_max(method: &MethodDescriptor, json_bytes_max: usize) -> usize {
    if method.is_client_streaming() { PART_BYTES_MAX } else { json_bytes_max }
}

/// Splits a body into consecutive JSON objects. Each byte is scanned once, however the body is fragmented.
pub(super) struct JsonObjects {
    body: Body,
    read: BytesMut,
    scanned: usize,
    place: JsonPlace,
    bytes_max: usize,
    memory: Reservation,
}

#[derive(Default)]
struct JsonPlace {
    depth: usize,
    in_text: bool,
    is_escaped: bool,
}

impl JsonPlace {
    /// Scans one byte. Returns true if the byte ends a top-level value, or if it is an unexpected byte between
    /// top-level values.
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
        self.depth == 0 && !self.in_text && !byte.is_ascii_whitespace() && !BYTE_ORDER_MARK.contains(&byte)
    }
}

impl JsonObjects {
    pub(super) fn new(body: Body, bytes_max: usize, account: &Arc<ClientAccount>) -> JsonObjects {
        let memory = account.open(BudgetKind::Requests);
        JsonObjects { body, read: BytesMut::new(), scanned: 0, place: JsonPlace::default(), bytes_max, memory }
    }

    /// Returns the next object as a gRPC frame. With [`Strictness::Refuse`], it must be the last text of the body,
    /// because a misplaced bracket can end a request early.
    pub(super) async fn next_message(&mut self, kind: &MessageDescriptor) -> Result<Option<Bytes>, Status> {
        let Some(json) = self.next().await? else { return Ok(None) };
        if Strictness::of(kind) == Strictness::Ignore {
            return message(kind, &json).map(Some);
        }
        let frame = message(kind, &json).map_err(details::rejected)?;
        drop(json);
        let _held_while_reading = self.memory.account().reserve(BudgetKind::Requests, frame.len())?;
        if self.next().await?.is_some() {
            let why = format!("{}: text follows the end of the request: send one JSON object", kind.name());
            return Err(details::rejected(Status::invalid_argument(why)));
        }
        Ok(Some(frame))
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            while let Some(byte) = self.read.get(self.scanned) {
                self.scanned += 1;
                if self.place.ends_at(*byte) {
                    return self.take().map(Some);
                }
                if self.place.depth > DEPTH_MAX {
                    return Err(too_deep(DEPTH_MAX / 3));
                }
            }
            if self.read.len() > self.bytes_max {
                return Err(Status::resource_exhausted(format!(
                    "a request message has more than {} bytes",
                    self.bytes_max
                )));
            }
            self.memory.grow_to(self.read.capacity())?;
            match self.body.frame().await {
                Some(frame) => self.read.extend(frame?.into_data().ok()),
                None if self.read.iter().all(u8::is_ascii_whitespace) => return Ok(None),
                // The body is truncated. Return the partial text, so that the JSON parser reports an error with its
                // position.
                None => return self.take().map(Some),
            }
        }
    }

    /// Removes and returns the scanned text if the memory budget allows parsing it. The memory does not need to stay
    /// reserved, because parsing finishes without yielding to other tasks.
    fn take(&mut self) -> Result<Bytes, Status> {
        self.memory.account().reserve(BudgetKind::Requests, self.scanned * CONVERSION_FACTOR)?;
        self.place = JsonPlace::default();
        Ok(self.read.split_to(std::mem::take(&mut self.scanned)).freeze())
    }
}

fn message(kind: &MessageDescriptor, json: &[u8]) -> Result<Bytes, Status> {
    let json = json.strip_prefix(BYTE_ORDER_MARK).unwrap_or(json);
    serde_json::from_slice::<IgnoredAny>(json)
        .map_err(|error| Status::invalid_argument(format!("invalid JSON: {error}")))?;
    let message = fields::encode(kind, &mut JsonCursor(json), Strictness::of(kind));
    Ok(grpc_frame(&message.map_err(|error| Status::invalid_argument(format!("{}{error}", kind.name())))?))
}

fn grpc_frame(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).expect("a message is smaller than 4 GiB"));
    frame.put_slice(message);
    frame.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_object_boundaries_are_found_when_input_arrives_one_byte_at_a_time() {
        let ends = |text: &str| {
            let mut place = JsonPlace::default();
            text.bytes().enumerate().filter(|(_, byte)| place.ends_at(*byte)).map(|(at, _)| at).collect::<Vec<_>>()
        };
        assert_eq!(ends(r#" {"a": "}\\\"{"} {"b":[{}]}"#), [15, 26]);
        assert_eq!(ends(r#"{"a"#), [0; 0]);
    }

    #[test]
    fn unknown_json_fields_are_skipped_and_the_last_value_of_a_duplicate_field_wins() {
        let kind = crate::api::rpcs::Rpc::at("etcdserverpb.KV/Put").unwrap().descriptor.input();
        let encode = |json: &str| message(&kind, json.as_bytes()).unwrap().slice(PREFIX_BYTES..);
        let odd = r#"{ "lease" : 5 , "x":[{"key":"}\"\\"},-1e3,true], "key":"Yg==", "k\u0065y":"YQ==", "prevKv":true,"prev_kv":null }"#;
        assert_eq!(encode(odd), &b"\x0a\x01a\x18\x05"[..]);
    }
}
