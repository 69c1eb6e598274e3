//! A byte sequence whose large parts are produced lazily, when the reader reaches them.

use std::collections::VecDeque;

use bytes::Bytes;

/// A chunk ends once it reaches this size, which is just below one HTTP/2 frame.
pub(crate) const CHUNK_BYTES: usize = 15 << 10;
/// Values longer than this are written in slices of this size. The size is a multiple of three, so that Base64 slices
/// need no padding.
const SLICE_BYTES: usize = 3 << 10;

/// Writes the next few bytes. Returns false when nothing is left.
type DeferredWriter = Box<dyn FnMut(&mut ChunkedBody) -> bool + Send>;

#[derive(Default)]
pub(crate) struct ChunkedBody {
    head: Vec<u8>,
    /// The parts that are produced lazily, each with the bytes that follow it.
    rest: VecDeque<(DeferredWriter, Vec<u8>)>,
}

impl ChunkedBody {
    /// The buffer at the end of the body.
    pub(crate) fn tail(&mut self) -> &mut Vec<u8> {
        self.rest.back_mut().map_or(&mut self.head, |(_, after)| after)
    }

    /// Whether the writer should stop adding to the body until the reader has consumed the current contents.
    pub(crate) fn is_full(&self) -> bool {
        self.head.len() >= CHUNK_BYTES || !self.rest.is_empty()
    }

    /// Appends `items` lazily. Each item is written only when the reader reaches it.
    pub(crate) fn defer<T>(
        &mut self,
        mut items: impl Iterator<Item = T> + Send + 'static,
        write: impl Fn(&mut ChunkedBody, T) + Send + 'static,
    ) {
        let writer = move |out: &mut ChunkedBody| items.next().map(|item| write(out, item)).is_some();
        self.rest.push_back((Box::new(writer), Vec::new()));
    }

    /// Writes `bytes` through `encode`. Short values are written immediately. A long value is written only when the
    /// reader reaches it, so `share` is called to obtain the same bytes as an owned buffer.
    pub(crate) fn write_shared(&mut self, bytes: &[u8], share: &dyn Fn() -> Bytes, encode: fn(&mut Vec<u8>, &[u8])) {
        if bytes.len() <= SLICE_BYTES {
            return encode(self.tail(), bytes);
        }
        let bytes = share();
        self.defer((0..bytes.len()).step_by(SLICE_BYTES), move |out, start| {
            encode(out.tail(), &bytes[start..bytes.len().min(start + SLICE_BYTES)]);
        });
    }

    pub(crate) fn append(&mut self, mut other: ChunkedBody) {
        self.tail().append(&mut other.head);
        self.rest.append(&mut other.rest);
    }
}

impl Iterator for ChunkedBody {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        while self.head.len() < CHUNK_BYTES
            && let Some((mut writer, after)) = self.rest.pop_front()
        {
            let mut front = ChunkedBody { head: std::mem::take(&mut self.head), rest: VecDeque::new() };
            front.head.reserve_exact(CHUNK_BYTES + (5 << 10) - front.head.len());
            let mut has_more = true;
            while has_more && !front.is_full() {
                has_more = writer(&mut front);
            }
            if has_more {
                self.rest.push_front((writer, after));
            } else {
                front.tail().extend_from_slice(&after);
            }
            self.head = front.head;
            front.rest.into_iter().rev().for_each(|part| self.rest.push_front(part));
        }
        Some(std::mem::take(&mut self.head)).filter(|chunk| !chunk.is_empty())
    }
}
