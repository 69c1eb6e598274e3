//! Converts gRPC responses to JSON.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use futures::stream::{self, Stream};
use http_body_util::BodyExt;
use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, SerializeOptions};
use tonic::body::Body;
use tonic::{Code, Status};

use super::transactions::with_aborting_as_aborted;
use crate::api::response::wire::PREFIX_BYTES;
use crate::system::memory::budget::{BudgetKind, ClientAccount, Reservation};

/// Messages shorter than this are converted on the service thread, without a memory reservation.
const BRIEF_BYTES: usize = 64 << 10;
/// The memory that the conversion uses for each byte of a message.
const CONVERSION_FACTOR: usize = 5;
/// How long a stream waits for enough memory to convert a message. `CONVERSION_POLL` is how often it checks.
const CONVERSION_WAIT: Duration = Duration::from_secs(10);
const CONVERSION_POLL: Duration = Duration::from_millis(20);

/// Converts a message to JSON. Large messages are converted on a blocking thread, so that they do not delay other
/// calls.
pub(super) async fn in_json(kind: MessageDescriptor, bytes: Bytes) -> Result<String, Status> {
    let is_brief = bytes.len() <= BRIEF_BYTES;
    let convert = move || as_json(&kind, with_aborting_as_aborted(&kind, bytes)?);
    if is_brief {
        return convert();
    }
    let writing = tokio::task::spawn_blocking(convert);
    writing.await.map_err(|error| Status::internal(error.to_string()))?
}

/// Converts a message to JSON with fields in declaration order, as etcd does. A repeated message field is decoded one
/// element at a time, because the decoded elements together would need many times the memory of their encoding.
pub(crate) fn as_json(kind: &MessageDescriptor, mut bytes: Bytes) -> Result<String, Status> {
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
    /// The JSON so far, without the outer braces.
    text: Vec<u8>,
    /// The name of the array that is currently open, or empty.
    list: String,
    /// Encoded non-list fields that have not been converted yet.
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
        // Fields with default values are omitted, so the object may be empty.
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

/// Converts a gRPC response stream to JSON messages. If the call fails, the last item is an error with the gRPC status.
pub(super) fn answers(
    body: Body,
    kind: MessageDescriptor,
    account: Arc<ClientAccount>,
) -> impl Stream<Item = Result<String, Status>> + Send + 'static {
    stream::unfold(Some((body, BytesMut::new())), move |reading| {
        let (kind, memory) = (kind.clone(), account.open(BudgetKind::Responses));
        async move {
            let (mut body, mut read) = reading?;
            loop {
                let length = message_length(&read).unwrap_or(0);
                if let Err(exhausted) = reserve_conversion(&memory, length).await {
                    return Some((Err(exhausted), None));
                }
                if let Some(message) = take_message(&mut read) {
                    return Some(match in_json(kind, message).await {
                        Ok(json) => (Ok(json), Some((body, read))),
                        Err(refused) => (Err(refused), None),
                    });
                }
                let ended = match body.frame().await? {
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

/// Reserves the memory to convert a message, and waits if the budget is exhausted. One large value can reach many
/// watchers at once, so they wait for each other instead of failing.
async fn reserve_conversion(memory: &Reservation, length: usize) -> Result<(), Status> {
    let (bytes, started) = (length.saturating_sub(BRIEF_BYTES) * CONVERSION_FACTOR, Instant::now());
    while memory.bytes() < bytes && !memory.has_capacity_for(bytes) && started.elapsed() < CONVERSION_WAIT {
        tokio::time::sleep(CONVERSION_POLL).await;
    }
    Ok(memory.grow_to(bytes)?)
}

fn message_length(read: &[u8]) -> Option<usize> {
    Some(read.get(1..PREFIX_BYTES)?.get_u32() as usize)
}

fn take_message(read: &mut BytesMut) -> Option<Bytes> {
    let length = message_length(read)?;
    if read.len() < PREFIX_BYTES + length {
        return None;
    }
    read.advance(PREFIX_BYTES);
    let message = read.split_to(length).freeze();
    if length > BRIEF_BYTES {
        // Copy the remaining bytes to a new buffer, so that the large buffer can be freed.
        *read = BytesMut::from(&read[..]);
    }
    Some(message)
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_proto::{etcdserverpb as pb, mvccpb};

    use super::*;
    use crate::api::rpcs::Rpc;

    #[test]
    fn converting_a_message_to_json_in_parts_equals_converting_it_at_once() {
        let kind = Rpc::at("etcdserverpb.KV/Range").expect("the method exists").descriptor.output();
        let kv = |key: &'static str| mvccpb::KeyValue { key: key.into(), version: 7, ..Default::default() };
        let header = Some(pb::ResponseHeader { revision: 5, ..Default::default() });
        for kvs in [vec![], vec![kv("a")], vec![kv("a"), kv(""), kv("c")]] {
            let answer = pb::RangeResponse { header, kvs, more: true, count: 9 }.encode_to_vec();
            let mut at_once = Vec::new();
            write_message(&kind, answer.clone().into(), &mut at_once).expect("the message converts");
            assert_eq!(as_json(&kind, answer.into()).expect("the message converts").as_bytes(), at_once);
        }
        assert_eq!(as_json(&kind, Bytes::new()).expect("the message converts"), "{}");
    }
}
