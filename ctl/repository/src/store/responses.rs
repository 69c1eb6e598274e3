//! Receives each HTTP response in full and checks it before `object_store` interprets it.

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use reqwest::Method;

use super::OBJECT_BYTES_MAX;
use super::retry::record_progress;
use crate::error::RepositoryError;
use crate::xml::{self, ListingKind};

/// How much of a body is examined to recognize an error page.
const PREVIEW_BYTES: usize = 1_024;

#[derive(Debug)]
pub(crate) struct CheckedResponses(pub HttpClient);

// The lifetimes are those that `async_trait` gives the method of the trait.
impl HttpService for CheckedResponses {
    fn call<'a: 'f, 'f>(&'a self, request: HttpRequest) -> BoxFuture<'f, Result<HttpResponse, HttpError>> {
        Box::pin(self.receive(request))
    }
}

impl CheckedResponses {
    async fn receive(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let rejected = |error: RepositoryError| HttpError::new(HttpErrorKind::Decode, error);
        let (method, listing) = (request.method().clone(), request.uri().query().and_then(ListingKind::of_query));
        let (head, body) = self.0.execute(request).await?.into_parts();
        let length = head.headers.get("content-length").and_then(|value| value.to_str().ok()?.parse().ok());
        let (length, is_success): (u64, _) = (length.unwrap_or(0), head.status.is_success());
        // The caller does not read the body of an oversized object.
        let is_oversized = length > OBJECT_BYTES_MAX && is_success;
        if listing.is_none() && (method == Method::HEAD || head.status == 204 || is_oversized) {
            return Ok(HttpResponse::from_parts(head, body));
        }
        let expected = length.min(OBJECT_BYTES_MAX);
        let (mut chunks, mut body) = (body.bytes_stream(), Vec::with_capacity(expected as usize));
        record_progress(expected);
        while let Some(chunk) = chunks.try_next().await? {
            if (body.len() + chunk.len()) as u64 > OBJECT_BYTES_MAX {
                return Err(rejected(RepositoryError::outage(format!("a response exceeds {OBJECT_BYTES_MAX} bytes"))));
            }
            body.extend_from_slice(&chunk);
            record_progress(expected);
        }
        if (body.len() as u64) < length {
            return Err(rejected(RepositoryError::outage(format!(
                "a response ended after {} of {length} bytes",
                body.len()
            ))));
        }
        if is_success {
            // Only the storage sends an ETag, so such a body is the content of an object, whatever it resembles.
            let is_object = method == Method::GET && head.headers.contains_key("etag");
            if let Some(kind) = listing {
                body = xml::checked_listing(kind, &String::from_utf8_lossy(&body)).map_err(rejected)?.into();
            } else if !is_object {
                let preview = String::from_utf8_lossy(&body[..body.len().min(PREVIEW_BYTES)]);
                xml::ensure_no_error_page(&preview).map_err(rejected)?;
            }
        }
        Ok(HttpResponse::from_parts(head, Bytes::from(body).into()))
    }
}
