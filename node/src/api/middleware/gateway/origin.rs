//! Decides which web pages may call the gateway. Without this check, any website could send requests through a
//! visitor's browser to a member that the visitor can reach.

use http::{HeaderMap, HeaderValue, header};
use tonic::Status;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OriginTrust {
    /// The caller is not a web page, or is a page whose origin is listed in `--cors`.
    Full,
    /// A page that is allowed only by `--cors=*`. Its requests must not be authenticated with the visitor's cookie.
    WithoutCookies,
}

pub(super) fn check(allowed: &[String], headers: &HeaderMap, is_websocket: bool) -> Result<OriginTrust, Status> {
    if !headers.contains_key(header::ORIGIN) {
        return Ok(OriginTrust::Full);
    }
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let origin = text(header::ORIGIN);
    // Some WebSocket libraries send the server's own address as the origin. That origin is allowed, except from a
    // browser, where it would indicate DNS rebinding because a member serves no web pages. Browsers are recognized by
    // the user agent, which a page cannot change in a WebSocket handshake.
    let is_library = is_websocket
        && origin.split_once("://").is_some_and(|(_, host)| host.trim_end_matches('/') == text(header::HOST))
        && !text(header::USER_AGENT).starts_with("Mozilla/");
    if is_library || allowed.iter().any(|listed| listed.trim_end_matches('/').eq_ignore_ascii_case(origin)) {
        Ok(OriginTrust::Full)
    } else if allowed.iter().any(|listed| listed == "*") {
        Ok(OriginTrust::WithoutCookies)
    } else {
        Err(Status::permission_denied(format!(
            "cross-origin browser requests are not allowed, so nothing was done. To allow the origin {origin:?}, add it to --cors"
        )))
    }
}

/// The CORS headers for a request that passed [`check`].
pub(super) fn response_headers(request: &HeaderMap, method: &'static str) -> HeaderMap {
    let Some(origin) = request.get(header::ORIGIN) else { return HeaderMap::new() };
    let mut headers = HeaderMap::from_iter([
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone()),
        (header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(method)),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*")),
    ]);
    if let Some(names) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    headers
}
