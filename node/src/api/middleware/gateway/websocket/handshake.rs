//! The WebSocket opening handshake, and the ways in which a browser can pass an authentication token in it.

use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header};
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tonic::Status;
use tonic::body::Body;

use crate::api::middleware::gateway::origin::OriginTrust;

const BEARER: &str = "Bearer";

pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    headers.get(header::UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Builds the handshake response. If the subprotocol list or the cookie contains a token, copies the token to the
/// request's `Authorization` header.
pub(super) fn accept(request: &mut Request<Body>, trust: OriginTrust) -> Result<Response<Body>, Status> {
    let mut response = create_response_with_body(request, Body::empty)
        .map_err(|error| Status::invalid_argument(format!("invalid WebSocket handshake: {error}")))?;
    let headers = request.headers_mut();
    let bearer = items(headers, header::SEC_WEBSOCKET_PROTOCOL, ',').skip_while(|item| *item != BEARER).nth(1);
    if bearer.is_some() {
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    let cookie = items(headers, header::COOKIE, ';').find_map(|cookie| cookie.strip_prefix("token="));
    let token = bearer.or(cookie.filter(|_| trust == OriginTrust::Full));
    if let Some(token) = token.and_then(|token| HeaderValue::from_str(token.trim_matches('"')).ok()) {
        headers.entry(header::AUTHORIZATION).or_insert(token);
    }
    Ok(response)
}

fn items(headers: &HeaderMap, name: HeaderName, separator: char) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().filter_map(|value| std::str::from_utf8(value.as_bytes()).ok());
    lines.flat_map(move |line| line.split(separator)).map(str::trim)
}
