//! Responses that are encoded while the client reads them.
//!
//! tonic encodes a whole message into one buffer in one step. For a large result, that duplicates the data and blocks
//! the service thread. These responses share their keys and values with the store and produce one small chunk at a
//! time.

pub(crate) mod chunked;
mod json;
pub(crate) mod kv;
pub(crate) mod wire;

use std::sync::{Arc, Mutex};

use futures::stream::BoxStream;
use http::Extensions;
use tonic::{Response, Status};

pub(crate) type ResponseChunks = BoxStream<'static, Result<Vec<u8>, Status>>;

/// The response extension with which a handler replaces the body that tonic would encode.
#[derive(Clone)]
pub(crate) struct StreamedResponse(Arc<Mutex<Option<ResponseChunks>>>);

impl StreamedResponse {
    /// Builds a response whose body is `chunks`. `placeholder` only satisfies the handler's signature and is never
    /// sent.
    pub(crate) fn replacing<T>(placeholder: T, chunks: ResponseChunks) -> Response<T> {
        let mut response = Response::new(placeholder);
        response.extensions_mut().insert(StreamedResponse(Arc::new(Mutex::new(Some(chunks)))));
        response
    }

    pub(crate) fn take(extensions: &mut Extensions) -> Option<ResponseChunks> {
        extensions.remove::<StreamedResponse>()?.0.lock().ok()?.take()
    }
}
