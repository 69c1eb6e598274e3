//! The HTTP interface. Assets are public, and everything under `/api/` needs a session.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use serde_json::json;
use tonic::Status;

use crate::access::{BrowserAccess, check_host_and_origin};
use crate::assets;
use crate::relay::{MemberRelay, SilentEndpoints};
use crate::source::{ConsoleSource, Document};

/// The headers that are sent with every response. The content security policy allows only the console's own files and
/// forbids the DOM functions that parse HTML. Stored data therefore cannot become markup or script, even if the page
/// has a bug.
const SECURITY_HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

const JSON: &str = "application/json";
/// The size limit for a request body. It is sufficient because a request holds at most two keys, and members limit the
/// size of a key.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The time limit for producing a JSON document. It is long enough to list a large backup repository.
const DOCUMENT_TIME_LIMIT: Duration = Duration::from_secs(30);

pub(crate) struct ConsoleServer {
    pub access: BrowserAccess,
    pub source: Arc<dyn ConsoleSource>,
    pub silent: SilentEndpoints,
}

pub(crate) fn router(server: ConsoleServer) -> Router {
    Router::new().fallback(handle).with_state(Arc::new(server))
}

async fn handle(State(server): State<Arc<ConsoleServer>>, request: Request) -> Response {
    server.respond(request).await
}

impl ConsoleServer {
    pub async fn respond(&self, request: Request) -> Response {
        let (head, body) = request.into_parts();
        let mut response = self.route(&head, body).await;
        for (name, value) in SECURITY_HEADERS {
            response.headers_mut().insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        response
    }

    async fn route(&self, head: &Parts, body: Body) -> Response {
        if let Err(reason) = check_host_and_origin(&head.headers) {
            return failure(StatusCode::FORBIDDEN, &Status::permission_denied(reason));
        }
        let Some(name) = head.uri.path().strip_prefix("/api/") else {
            let asset = assets::find(head.uri.path()).filter(|_| head.method == Method::GET);
            return asset.map_or_else(not_found, |(kind, text)| content(kind, Bytes::from_static(text.as_bytes())));
        };
        let credential = text_of(head, "authorization").strip_prefix("Bearer ").unwrap_or_default();
        if name == "session" && head.method == Method::POST {
            return self.open_session(credential);
        }
        if !self.access.is_session(credential) {
            return unauthorized("this browser has no session: open the newest link that the console printed");
        }
        let (cluster, endpoint) = (text_of(head, "quorate-cluster"), text_of(head, "quorate-endpoint"));
        let member = MemberRelay { source: &*self.source, cluster, endpoint };
        let result = match (&head.method, name) {
            (&Method::GET, "clusters") => self.document(Document::Clusters, "").await,
            (&Method::GET, "cluster") => self.document(Document::Cluster, cluster).await,
            (&Method::GET, "events") => self.document(Document::Events, cluster).await,
            (&Method::GET, "backups") => self.document(Document::Backups, cluster).await,
            (&Method::GET, "metrics") => {
                member.metrics(&self.silent).await.map(|text| content("text/plain; charset=utf-8", text))
            }
            (&Method::POST, _) if let Some(method) = name.strip_prefix("call/") => call(&member, method, body).await,
            _ => return not_found(),
        };
        // Report an error from a member or the API server as an HTTP response, from which the page reads the gRPC
        // status code.
        result.unwrap_or_else(|status| failure(StatusCode::BAD_GATEWAY, &status))
    }

    fn open_session(&self, token: &str) -> Response {
        match self.access.redeem(token) {
            Ok(Some(session)) => content(JSON, json!({"session": session}).to_string().into()),
            Ok(None) => unauthorized("this link was already used: open the newest link that the console printed"),
            Err(error) => failure(StatusCode::INTERNAL_SERVER_ERROR, &Status::internal(error.to_string())),
        }
    }

    async fn document(&self, document: Document, cluster: &str) -> Result<Response, Status> {
        match tokio::time::timeout(DOCUMENT_TIME_LIMIT, self.source.document(document, cluster)).await {
            Ok(Ok(value)) => Ok(content(JSON, value.to_string().into())),
            Ok(Err(message)) => Err(Status::unavailable(message)),
            Err(_) => Err(Status::deadline_exceeded(format!("no response within {} s", DOCUMENT_TIME_LIMIT.as_secs()))),
        }
    }
}

async fn call(member: &MemberRelay<'_>, method: &str, body: Body) -> Result<Response, Status> {
    let unreadable = |error: axum::Error| Status::invalid_argument(format!("cannot read the request: {error}"));
    let message = to_bytes(body, REQUEST_BYTES_MAX).await.map_err(unreadable)?;
    Ok(content("application/octet-stream", member.call(method, &message).await?))
}

/// The value of a header, or an empty string if it is missing or not text.
fn text_of<'a>(head: &'a Parts, name: &str) -> &'a str {
    head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn content(kind: &'static str, body: Bytes) -> Response {
    let mut response = Response::new(Body::from(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

fn failure(code: StatusCode, status: &Status) -> Response {
    let json = json!({"code": i32::from(status.code()), "message": status.message()});
    let mut response = content(JSON, json.to_string().into());
    *response.status_mut() = code;
    response
}

fn unauthorized(message: &str) -> Response {
    failure(StatusCode::UNAUTHORIZED, &Status::unauthenticated(message))
}

fn not_found() -> Response {
    failure(StatusCode::NOT_FOUND, &Status::not_found("the console has no route for this path and HTTP method"))
}
