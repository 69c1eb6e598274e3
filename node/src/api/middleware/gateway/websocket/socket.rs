//! A WebSocket with bounded memory use. Each of its buffers is either small or charged to the client's memory budget.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Sink, SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::frame::{Frame, FrameHeader};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::{Code, Status};

use crate::system::memory::budget::{BudgetExhausted, Reservation};

const READ_BYTES: usize = 2 << 10;
/// Messages longer than this are fragmented, so that the WebSocket library never holds a copy of a whole response.
const FRAGMENT_BYTES: usize = 16 << 10;
/// The memory that an idle socket is charged for.
pub(super) const BUFFER_BYTES: usize = 2 * FRAGMENT_BYTES;
/// The header and mask of a control frame.
const CONTROL_OVERHEAD_BYTES: usize = 6;

/// The payloads of text and binary messages. Polling it also answers pings.
pub(super) type SocketMessages<'a> = BoxStream<'a, Result<Bytes, Status>>;

pub(super) struct SocketWriter<'a> {
    sink: Pin<Box<dyn Sink<Message, Error = Error> + Send + 'a>>,
    is_inside_message: bool,
}

/// Follows the frame headers of the input, because the library allocates a whole frame as soon as it reads the length.
#[derive(Default)]
struct FrameLengths {
    header: Vec<u8>,
    payload_left: usize,
}

impl FrameLengths {
    /// Returns how many bytes of the current frame are still to come after `chunk`.
    fn outstanding_after(&mut self, mut chunk: &[u8]) -> usize {
        while let Some([byte, rest @ ..]) = chunk.get(self.payload_left..) {
            self.header.push(*byte);
            (chunk, self.payload_left) = (rest, 0);
            if let Some(parsed) = FrameHeader::parse(&mut io::Cursor::new(&self.header)).transpose() {
                // The library closes the socket after an invalid header.
                self.payload_left = parsed.map_or(0, |(_, length)| usize::try_from(length).unwrap_or(usize::MAX));
                self.header.clear();
            }
        }
        self.payload_left -= chunk.len();
        self.payload_left
    }
}

/// Opens the socket. The WebSocket library's buffer grows to the size of the largest message received, so the
/// reservation `memory` grows with it.
pub(super) async fn open(
    connection: &mut TokioIo<Upgraded>,
    message_bytes_max: usize,
    memory: Reservation,
) -> (SocketMessages<'_>, SocketWriter<'_>) {
    let (reader, writer) = tokio::io::split(connection);
    let buffered = Arc::new(AtomicUsize::new(0));
    let (received, mut frames) = (buffered.clone(), FrameLengths::default());
    let reader = StreamReader::new(ReaderStream::with_capacity(reader, READ_BYTES).map(move |chunk| {
        let chunk = chunk?;
        let announced = frames.outstanding_after(&chunk).min(message_bytes_max);
        memory
            .grow_to(2 * (received.fetch_add(chunk.len(), Relaxed) + chunk.len()) + announced)
            .map_err(io::Error::other)?;
        Ok::<_, io::Error>(chunk)
    }));
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(0)
        .max_write_buffer_size(BUFFER_BYTES)
        .max_frame_size(Some(message_bytes_max))
        .max_message_size(Some(message_bytes_max));
    let socket = WebSocketStream::from_raw_socket(tokio::io::join(reader, writer), Role::Server, Some(config)).await;
    let (sink, stream) = socket.split();
    let messages = stream.filter_map(move |message| {
        std::future::ready(match message {
            Ok(message @ (Message::Text(_) | Message::Binary(_))) => {
                buffered.store(0, Relaxed);
                Some(Ok(message.into_data()))
            }
            // A control frame can arrive between the fragments of a message.
            Ok(control) => {
                buffered.store(buffered.load(Relaxed).saturating_sub(control.len() + CONTROL_OVERHEAD_BYTES), Relaxed);
                None
            }
            Err(error) => Some(Err(status_of(error))),
        })
    });
    (messages.boxed(), SocketWriter { sink: Box::pin(sink), is_inside_message: false })
}

fn status_of(error: Error) -> Status {
    match error {
        Error::Capacity(error) => Status::resource_exhausted(format!("WebSocket: {error}: send smaller requests")),
        Error::Io(error) => match error.downcast::<BudgetExhausted>() {
            Ok(exhausted) => exhausted.into(),
            Err(error) => Status::unavailable(error.to_string()),
        },
        error => Status::invalid_argument(error.to_string()),
    }
}

impl SocketWriter<'_> {
    /// Sends the next part of a text message.
    pub(super) async fn send(&mut self, mut part: Bytes, ends_message: bool) -> Result<(), Status> {
        loop {
            let fragment = part.split_to(part.len().min(FRAGMENT_BYTES));
            let kind = if self.is_inside_message { Data::Continue } else { Data::Text };
            self.is_inside_message = !(ends_message && part.is_empty());
            let frame = Frame::message(fragment, OpCode::Data(kind), !self.is_inside_message);
            self.sink.send(Message::Frame(frame)).await.map_err(status_of)?;
            if part.is_empty() {
                return Ok(());
            }
        }
    }

    pub(super) async fn ping(&mut self) -> Result<(), Status> {
        self.sink.send(Message::Ping(Bytes::new())).await.map_err(status_of)
    }

    /// Sends a close frame. If there is an error, its text is sent as a message first, unless another message is only
    /// partly sent.
    pub(super) async fn close(&mut self, error: Option<(Code, String)>) -> Result<(), Status> {
        let code = match error {
            None => CloseCode::Normal,
            Some((Code::Unavailable, _)) => CloseCode::Away,
            Some(_) => CloseCode::Policy,
        };
        if let Some((_, text)) = error.filter(|_| !self.is_inside_message) {
            self.send(text.into(), true).await?;
        }
        self.sink.send(Message::Close(Some(CloseFrame { code, reason: "".into() }))).await.map_err(status_of)
    }
}
