//! Reads the messages of a gRPC request and reserves memory for each one before it is buffered or decoded.

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost_reflect::MessageDescriptor;
use tonic::Status;
use tonic::body::Body;

use super::compression::MessageEncoding;
use super::outbound::CallMemory;
use super::oversized::RequestLimits;
use super::schema;
use crate::api::request::record::OpenRecord;
use crate::api::response::wire::{PREFIX_BYTES, prefix};

pub(super) struct MessageReader {
    pub body: Body,
    /// Bytes that were received but are not yet part of a returned message.
    pub unread: Bytes,
    pub call: Arc<CallMemory>,
    pub encoding: Option<MessageEncoding>,
    /// The request's message type, if such a message can be much larger once it is decoded. See [`schema::can_expand`].
    pub expanding: Option<&'static MessageDescriptor>,
    pub bytes_max: usize,
    pub limits: RequestLimits,
    pub record: Option<Arc<OpenRecord>>,
}

impl MessageReader {
    /// A body with one whole, uncompressed message per frame.
    pub(super) fn into_body(self) -> Body {
        Body::new(StreamBody::new(futures::stream::try_unfold(self, |mut reader| async move {
            Ok::<_, Status>(reader.next().await?.map(|message| (Frame::data(message), reader)))
        })))
    }

    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if !self.fill(PREFIX_BYTES).await? {
            return Ok(None);
        }
        let length = (&self.unread[1..]).get_u32() as usize;
        if length > self.bytes_max {
            let sizes = format!("{length} vs. {}", self.bytes_max);
            return Err(Status::resource_exhausted(format!("grpc: received message larger than max ({sizes})")));
        }
        self.call.hold_request(length)?;
        if self.unread.len() < PREFIX_BYTES + length {
            self.fill(PREFIX_BYTES + length).await?;
        }
        let mut message = self.unread.split_to(PREFIX_BYTES + length);
        if self.unread.is_empty() {
            // Replace the empty slice, which would otherwise keep the buffer alive.
            self.unread = Bytes::new();
        }
        match (message[0], self.encoding) {
            (0, _) => {}
            (1, Some(encoding)) => {
                let mut plain = vec![0; PREFIX_BYTES];
                encoding.decompress(&message[PREFIX_BYTES..], self.bytes_max, &mut plain)?;
                let prefix = prefix(false, plain.len() - PREFIX_BYTES);
                plain[..PREFIX_BYTES].copy_from_slice(&prefix);
                message = plain.into();
            }
            (flag, _) => return Err(Status::internal(format!("compression flag {flag} does not match grpc-encoding"))),
        }
        let payload = &message[PREFIX_BYTES..];
        let decoded = self.expanding.map_or(Ok(0), |kind| schema::decoded_bytes(kind, payload))?;
        self.call.hold_request(payload.len() + decoded)?;
        if let Some(kind) = self.expanding {
            self.limits.check(kind.name(), payload, decoded)?;
        }
        if let Some(record) = &self.record {
            record.lock().add_request(message.slice(PREFIX_BYTES..));
        }
        Ok(Some(message))
    }

    /// Reads until `wanted` bytes are buffered. Returns false if the body ends between two messages.
    async fn fill(&mut self, wanted: usize) -> Result<bool, Status> {
        while self.unread.is_empty() {
            let Some(frame) = self.body.frame().await else { return Ok(false) };
            self.unread = frame?.into_data().unwrap_or_default();
        }
        if self.unread.len() < wanted {
            let mut joined = BytesMut::with_capacity(wanted);
            joined.extend_from_slice(&std::mem::take(&mut self.unread));
            while joined.len() < wanted {
                let frame = self
                    .body
                    .frame()
                    .await
                    .ok_or_else(|| Status::internal("the request body ends in the middle of a gRPC message"))?;
                joined.extend_from_slice(&frame?.into_data().unwrap_or_default());
            }
            self.unread = joined.freeze();
        }
        Ok(true)
    }
}
