//! Accepts HTTP/2 requests with an invalid `:authority` header.
//!
//! Version 3.5.0 of etcd's Go client, which many programs still use, sends `#initially=[http://…]` as the authority.
//! etcd ignores the header, but `h2` rejects the request before a handler sees it. Quorate does not use the header
//! either, so this module replaces an invalid value with filler. The filler has the same length, which keeps the HPACK
//! tables of both sides in sync. If a connection's first request is valid, later requests are not inspected.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use axum::http::uri::Authority;
use bytes::{Buf, BufMut, BytesMut};
use httlib_huffman::DecoderSpeed;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use crate::api::middleware::budgeted::ClientContext;
use crate::api::middleware::buffers::MeteredStream;
use crate::api::middleware::calls::CallCounts;
use crate::api::middleware::upload_pings::UploadPings;
use crate::api::middleware::write_coalescing::Gathered;
use crate::tls::Served;

/// The HTTP/2 connection preface.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(super) const FRAME_HEADER_BYTES: usize = 9;
/// The largest frame that a client may send. This is the HTTP/2 default, and the server does not advertise a larger
/// limit.
pub(super) const FRAME_BYTES_MAX: usize = 16 << 10;
pub(super) const HEADERS: u8 = 1;
const PADDED: u8 = 0x8;
const WITH_PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// The index of `:authority` in the HPACK static table.
const AUTHORITY: usize = 1;
const READ_BYTES: usize = 4 << 10;

/// A cursor over an HPACK header block (RFC 7541).
struct HeaderBlock<'a> {
    block: &'a [u8],
    at: usize,
}

impl HeaderBlock<'_> {
    fn byte(&mut self) -> Option<u8> {
        let byte = *self.block.get(self.at)?;
        self.at += 1;
        Some(byte)
    }

    fn number(&mut self, prefix_bits: u32) -> Option<usize> {
        let most = (1 << prefix_bits) - 1;
        let mut number = usize::from(self.byte()?) & most;
        if number < most {
            return Some(number);
        }
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            number += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn text(&mut self) -> Option<Vec<u8>> {
        let is_coded = self.block.get(self.at)? & 0x80 != 0;
        let length = self.number(7)?;
        let text = self.block.get(self.at..self.at + length)?;
        self.at += length;
        if !is_coded {
            return Some(text.to_vec());
        }
        let mut plain = Vec::with_capacity(2 * length);
        httlib_huffman::decode(text, &mut plain, DecoderSpeed::OneBit).ok()?;
        Some(plain)
    }
}

/// If the block has an invalid `:authority`, returns the position of its value and its decoded length.
fn odd_authority(block: &[u8]) -> Option<(Range<usize>, usize)> {
    let mut fields = HeaderBlock { block, at: 0 };
    while let Some(first) = block.get(fields.at) {
        let (prefix_bits, is_literal) = match first {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = fields.number(prefix_bits)?;
        if !is_literal {
            continue;
        }
        let is_authority = if index == 0 { fields.text()? == b":authority" } else { index == AUTHORITY };
        let begin = fields.at;
        let value = fields.text()?;
        if is_authority {
            let is_odd = !value.is_empty() && Authority::try_from(&value[..]).is_err();
            return is_odd.then_some((begin..fields.at, value.len()));
        }
    }
    None
}

/// Returns the HEADERS frame with its `:authority` replaced, or `None` if it needs no change or cannot be rewritten.
fn amended(frame: &[u8]) -> Option<Vec<u8>> {
    let (header, payload) = frame.split_at(FRAME_HEADER_BYTES);
    let flags = header[4];
    let before = usize::from(flags & PADDED != 0) + if flags & WITH_PRIORITY != 0 { PRIORITY_BYTES } else { 0 };
    let padding = if flags & PADDED != 0 { usize::from(*payload.first()?) } else { 0 };
    let block = payload.get(before..payload.len().checked_sub(padding)?)?;
    let (place, length) = odd_authority(block)?;
    let mut new = frame[..FRAME_HEADER_BYTES + before + place.start].to_vec();
    match length.checked_sub(0x7f) {
        None => new.push(u8::try_from(length).ok()?),
        Some(mut rest) => {
            new.push(0x7f);
            while rest > 0x7f {
                new.push(u8::try_from(rest & 0x7f).ok()? | 0x80);
                rest >>= 7;
            }
            new.push(u8::try_from(rest).ok()?);
        }
    }
    new.resize(new.len() + length, b'x');
    new.extend_from_slice(&frame[FRAME_HEADER_BYTES + before + place.end..]);
    let length =
        u32::try_from(new.len() - FRAME_HEADER_BYTES).ok().filter(|length| *length as usize <= FRAME_BYTES_MAX)?;
    new[..3].copy_from_slice(&length.to_be_bytes()[1..]);
    Some(new)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Preface,
    /// The next frame starts after `passing` bytes, which are forwarded unchanged.
    Frames { passing: usize },
    /// All further bytes are forwarded unchanged.
    Through,
}

/// The state of the rewriter for one connection's input.
#[derive(Default, Debug)]
struct Inbound {
    stage: Stage,
    is_odd: bool,
    held: BytesMut,
    /// Bytes that are ready for the HTTP server to read.
    out: BytesMut,
}

impl Inbound {
    fn take(&mut self, bytes: &[u8]) {
        self.held.extend_from_slice(bytes);
        while self.step() {}
    }

    /// Processes some of the buffered input. Returns whether it should be called again.
    fn step(&mut self) -> bool {
        match self.stage {
            Stage::Through => {
                let all = self.held.split();
                self.out.unsplit(all);
                false
            }
            Stage::Preface => {
                let seen = self.held.len().min(PREFACE.len());
                if self.held[..seen] != PREFACE[..seen] {
                    self.stage = Stage::Through;
                } else if seen == PREFACE.len() {
                    self.stage = Stage::Frames { passing: seen };
                } else {
                    return false;
                }
                true
            }
            Stage::Frames { passing: 0 } => self.frame(),
            Stage::Frames { passing } => {
                let part = self.held.split_to(passing.min(self.held.len()));
                self.stage = Stage::Frames { passing: passing - part.len() };
                self.out.unsplit(part);
                !self.held.is_empty()
            }
        }
    }

    fn frame(&mut self) -> bool {
        let Some(header) = self.held.get(..FRAME_HEADER_BYTES) else { return false };
        let length = usize::from(header[0]) << 16 | usize::from(header[1]) << 8 | usize::from(header[2]);
        let whole = FRAME_HEADER_BYTES + length;
        if header[3] != HEADERS || length > FRAME_BYTES_MAX {
            self.stage = Stage::Frames { passing: whole };
            return true;
        }
        if self.held.len() < whole {
            return false;
        }
        let frame = self.held.split_to(whole);
        match amended(&frame) {
            Some(new) => {
                if !std::mem::replace(&mut self.is_odd, true) {
                    tracing::debug!("replacing an invalid :authority header, such as etcd's Go client 3.5.0 sends");
                }
                self.out.put_slice(&new);
            }
            None => self.out.unsplit(frame),
        }
        if !self.is_odd {
            self.stage = Stage::Through;
        }
        true
    }
}

/// Passes `bytes` through the rewriter in chunks of `part_bytes`. Returns the bytes that the server would read, and
/// whether any were rewritten.
#[cfg(any(test, feature = "test-support"))]
pub(crate) fn rewrite(bytes: &[u8], part_bytes: usize) -> (Vec<u8>, bool) {
    let mut inbound = Inbound::default();
    bytes.chunks(part_bytes).for_each(|part| inbound.take(part));
    ([&inbound.out[..], &inbound.held[..]].concat(), inbound.is_odd)
}

/// A client connection that rewrites invalid `:authority` headers and counts the bytes transferred.
#[derive(Debug)]
pub(crate) struct Tolerant {
    stream: MeteredStream<UploadPings<Gathered<Served>>>,
    inbound: Inbound,
    calls: Arc<CallCounts>,
}

impl Tolerant {
    pub(crate) fn new(stream: Served, calls: Arc<CallCounts>) -> Tolerant {
        let account = stream.account().clone();
        let stream = MeteredStream::new(UploadPings::new(Gathered::new(stream)), &account);
        Tolerant { stream, inbound: Inbound::default(), calls }
    }
}

impl AsyncRead for Tolerant {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Tolerant { stream, inbound, calls } = self.get_mut();
        let count = |bytes: usize| calls.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        while inbound.out.is_empty() {
            if inbound.stage == Stage::Through {
                let before = buffer.filled().len();
                ready!(Pin::new(stream).poll_read(context, buffer))?;
                count(buffer.filled().len() - before);
                return Poll::Ready(Ok(()));
            }
            let mut bytes = [0; READ_BYTES];
            let mut read = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut *stream).poll_read(context, &mut read))?;
            count(read.filled().len());
            if read.filled().is_empty() {
                // End of input: forward any incomplete frame as it is.
                inbound.stage = Stage::Through;
                inbound.take(&[]);
                break;
            }
            inbound.take(read.filled());
        }
        let length = inbound.out.len().min(buffer.remaining());
        buffer.put_slice(&inbound.out[..length]);
        inbound.out.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Tolerant {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = ready!(Pin::new(&mut this.stream).poll_write(context, bytes))?;
        this.calls.sent_bytes.fetch_add(written as u64, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

impl Connected for Tolerant {
    type ConnectInfo = ClientContext;

    fn connect_info(&self) -> Self::ConnectInfo {
        let served = self.stream.stream().stream().stream();
        let (rights, origin, account) = (served.connect_info(), served.origin.clone(), served.account().clone());
        ClientContext {
            rights,
            origin,
            account,
            rpc: None,
            header_bytes: 0,
            response_encoding: None,
            wants_json: false,
            record: None,
            owner: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ODD: &str = "#initially=[http://127.0.0.1:2379;http://127.0.0.1:3379;http://127.0.0.1:4379;http://127.0.0.1:5379;http://127.0.0.1:6379;http://127.0.0.1:7379]";

    fn literal(name: u8, value: &str, is_coded: bool) -> Vec<u8> {
        let mut text = value.as_bytes().to_vec();
        if is_coded {
            text.clear();
            httlib_huffman::encode(value.as_bytes(), &mut text).expect("codes");
        }
        let coded = if is_coded { 0x80 } else { 0 };
        let mut out = vec![0x40 | name];
        match u8::try_from(text.len()) {
            Ok(length) if length < 0x7f => out.push(coded | length),
            _ => out.extend([coded | 0x7f, u8::try_from(text.len() - 0x7f).expect("short enough")]),
        }
        out.extend(text);
        out
    }

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).expect("a small frame");
        [&[0, 0, length, kind, flags, 0, 0, 0, 1][..], payload].concat()
    }

    /// Builds a header block with `:method POST`, `:scheme http`, `:path /x` and the given authority.
    fn request(authority: &str, is_coded: bool) -> Vec<u8> {
        [vec![0x83, 0x86], literal(4, "/x", true), literal(1, authority, is_coded), literal(58, "go", true)].concat()
    }

    /// Returns the rewriter's output when the input arrives in chunks of `at_once` bytes.
    fn served(bytes: &[u8], at_once: usize) -> Vec<u8> {
        let mut inbound = Inbound::default();
        bytes.chunks(at_once).for_each(|part| inbound.take(part));
        inbound.out.to_vec()
    }

    #[test]
    fn an_invalid_authority_header_is_replaced_with_filler_of_the_same_length() {
        let settings = frame(4, 0, &[0; 6]);
        for is_coded in [false, true] {
            for (flags, before, after) in
                [(4, &[][..], &[][..]), (4 | PADDED | WITH_PRIORITY, &[2, 0, 0, 0, 0, 9], &[0, 0])]
            {
                let headers = |authority: &str, is_coded| {
                    frame(HEADERS, flags, &[before, &request(authority, is_coded), after].concat())
                };
                let all = |headers: Vec<u8>| [PREFACE, &settings, &headers, &settings, &headers].concat();
                let (sent, expected) = (all(headers(ODD, is_coded)), all(headers(&"x".repeat(ODD.len()), false)));
                for at_once in [1, 7, sent.len()] {
                    assert_eq!(served(&sent, at_once), expected, "{is_coded} {flags} {at_once}");
                }
            }
        }
    }

    #[test]
    fn input_without_an_invalid_authority_header_is_unchanged() {
        let fine = frame(HEADERS, 4, &request("127.0.0.1:2379", true));
        // After a valid first request, later requests are not inspected.
        let all = [PREFACE, &fine, &frame(HEADERS, 4, &request(ODD, true))].concat();
        let cut = frame(HEADERS, 4, &request(ODD, false)[..30]);
        let rubbish = [PREFACE, &frame(HEADERS, PADDED, &[200, 1, 2]), &cut, &[0xff; 40]].concat();
        for bytes in [&all[..], &rubbish, b"GET / HTTP/1.1\r\n\r\n", b"PUT / HTTP/1.1\r\n\r\n"] {
            for at_once in [1, 5, bytes.len()] {
                assert_eq!(served(bytes, at_once), bytes, "{at_once}");
            }
        }
    }
}
