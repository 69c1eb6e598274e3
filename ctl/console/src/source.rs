//! The interface through which a program supplies its clusters to the console.

use axum::http::{Request, Response};
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tonic::body::Body;

/// An HTTP/2 request for a member. Its URI has only a path.
pub type MemberRequest = Request<Body>;
pub type MemberResponse = Response<Body>;
/// The result of a [`ConsoleSource`] method. The page displays the error text, so that text must not contain
/// credentials.
pub type SourceResult<'a, T> = BoxFuture<'a, Result<T, String>>;

/// A JSON document that the page reads. `web/data/documents.d.ts` defines the contents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Document {
    /// All clusters, with the operator's status of each.
    Clusters,
    /// The endpoints of one cluster, and the operator's status.
    Cluster,
    /// The operator's Events for one cluster.
    Events,
    /// The backups and restorable windows of one cluster.
    Backups,
}

/// Supplies the clusters that a console shows. The arguments `cluster` and `endpoint` come from the browser, so an
/// implementation must accept only values that it has itself listed in a [`Document`].
pub trait ConsoleSource: Send + Sync {
    /// Returns a JSON document for `cluster`. For [`Document::Clusters`], `cluster` is empty.
    fn document<'a>(&'a self, document: Document, cluster: &'a str) -> SourceResult<'a, Value>;

    /// Sends a gRPC call (POST) or a request for metrics (GET) to one member, with the caller's credentials.
    fn send<'a>(
        &'a self,
        cluster: &'a str,
        endpoint: &'a str,
        request: MemberRequest,
    ) -> SourceResult<'a, MemberResponse>;
}

/// A way to reach one member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsoleEndpoint {
    /// The member's name or URL.
    pub id: String,
    /// The ID of the member that is expected at this endpoint, in hexadecimal.
    pub member_id: Option<String>,
    /// False if the console only reads metrics from this endpoint.
    pub accepts_calls: bool,
}

impl ConsoleEndpoint {
    pub fn json(&self) -> Value {
        json!({"id": self.id, "memberId": self.member_id, "acceptsCalls": self.accepts_calls})
    }
}

/// A Kubernetes Event that the operator emitted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsoleEvent {
    /// Milliseconds since the Unix epoch.
    pub time_ms: i64,
    pub reason: String,
    pub message: String,
    pub is_warning: bool,
}

impl ConsoleEvent {
    pub fn json(&self) -> Value {
        json!({"timeMs": self.time_ms, "reason": self.reason, "message": self.message, "isWarning": self.is_warning})
    }
}
