//! Checks the XML responses of S3, Google Cloud Storage and Azure.
//!
//! `object_store` takes any document for an empty listing, ignores `IsTruncated`, and rejects a whole page because of
//! one name that is not a valid path.

use std::io;

use crate::error::{RepositoryError, Result};

#[derive(Clone, Copy)]
pub(crate) enum ListingKind {
    /// ListObjectsV2, which continues with a token.
    WithToken,
    /// A listing of versions, or any listing of Azure.
    WithMarker,
}

impl ListingKind {
    pub fn of_query(query: &str) -> Option<ListingKind> {
        query.split('&').find_map(|pair| match pair {
            "list-type=2" => Some(ListingKind::WithToken),
            "comp=list" | "versions=" | "versions=true" => Some(ListingKind::WithMarker),
            _ => None,
        })
    }

    fn continues_with(self, tag: &str) -> bool {
        match self {
            ListingKind::WithToken => tag == "NextContinuationToken",
            ListingKind::WithMarker => matches!(tag, "NextMarker" | "NextKeyMarker"),
        }
    }
}

struct XmlTag<'a> {
    /// The name of an end tag starts with a slash.
    name: &'a str,
    is_self_closing: bool,
    start: usize,
    end: usize,
    /// The text up to the next tag.
    text: &'a str,
}

fn tags(xml: &str) -> impl Iterator<Item = XmlTag<'_>> {
    let mut pieces = xml.split('<');
    let mut position = pieces.next().map_or(0, str::len);
    pieces.filter_map(move |piece| {
        let start = position;
        position += 1 + piece.len();
        let (tag, text) = piece.split_once('>').filter(|_| !piece.starts_with(['?', '!']))?;
        let name = tag.split_ascii_whitespace().next()?.trim_end_matches('/');
        Some(XmlTag { name, is_self_closing: tag.ends_with('/'), start, end: position - text.len(), text })
    })
}

fn error_document(xml: &str) -> RepositoryError {
    RepositoryError::of_storage(&io::Error::other(format!("status code: 200 OK: {xml}")))
}

/// Fails if the body of a successful response is an error document or a web page.
pub(crate) fn ensure_no_error_page(body: &str) -> Result<()> {
    match tags(body).next().filter(|_| body.trim_start().starts_with('<')).map(|root| root.name) {
        Some("Error") => Err(error_document(body)),
        Some("html" | "HTML") => Err(RepositoryError::outage("the response is a web page")),
        _ => Ok(()),
    }
}

/// Returns one page of a listing without its foreign names. Fails if the page is incomplete or cannot be continued.
pub(crate) fn checked_listing(kind: ListingKind, xml: &str) -> Result<String> {
    let mut tags = tags(xml);
    let root = tags.next().ok_or_else(|| RepositoryError::outage("the response to a listing has no XML document"))?;
    if root.name == "Error" {
        return Err(error_document(xml));
    }
    // Some S3-compatible services use another name for the root element.
    if !matches!(root.name, "ListBucketResult" | "ListVersionsResult" | "EnumerationResults")
        && !xml.contains("<IsTruncated>")
    {
        return Err(RepositoryError::invalid_listing(format!("the response starts with <{:.40}>", root.name)));
    }
    let (mut is_closed, mut is_truncated, mut has_token) = (root.is_self_closing, false, false);
    let (mut kept, mut copied, mut entry, mut foreign) = (String::with_capacity(xml.len()), 0, None, None);
    for tag in tags {
        is_closed = tag.name.strip_prefix('/') == Some(root.name);
        match tag.name {
            "Contents" | "CommonPrefixes" | "Version" | "Blob" | "BlobPrefix" if !tag.is_self_closing => {
                entry = Some(tag.start);
            }
            "Key" | "Prefix" | "Name" if entry.is_some() => {
                foreign = entry.take().filter(|_| is_foreign(&unescape(tag.text)));
            }
            "/Contents" | "/CommonPrefixes" | "/Version" | "/Blob" | "/BlobPrefix" => {
                entry = None;
                if let Some(start) = foreign.take() {
                    kept.push_str(&xml[copied..start]);
                    copied = tag.end;
                }
            }
            "IsTruncated" => is_truncated = tag.text.trim().eq_ignore_ascii_case("true"),
            "Error" => return Err(error_document(&xml[tag.start..])),
            name if kind.continues_with(name) => has_token |= !tag.text.trim().is_empty(),
            _ => {}
        }
    }
    if !is_closed {
        return Err(RepositoryError::outage("a listing broke off before its end"));
    }
    if is_truncated && !has_token {
        return Err(RepositoryError::invalid_listing("a page is truncated and has no continuation token"));
    }
    Ok(kept + &xml[copied..])
}

/// Whether `object_store` cannot address an object of this name. Quorate never writes such a name.
pub(crate) fn is_foreign(name: &str) -> bool {
    name.starts_with('/') || object_store::path::Path::parse(name).is_err()
}

pub(crate) fn unescape(text: &str) -> String {
    let character = |entity: &str| match entity {
        "lt" => Some('<'),
        "gt" => Some('>'),
        "quot" => Some('"'),
        "apos" => Some('\''),
        "amp" => Some('&'),
        _ => char::from_u32(match entity.strip_prefix("#x") {
            Some(digits) => u32::from_str_radix(digits, 16).ok()?,
            None => entity.strip_prefix('#')?.parse().ok()?,
        }),
    };
    let mut pieces = text.split('&');
    let mut plain = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let decoded = piece.split_once(';').and_then(|(entity, rest)| Some((character(entity)?, rest)));
        let (first, rest) = decoded.unwrap_or(('&', piece));
        plain.push(first);
        plain.push_str(rest);
    }
    plain
}
