//! Checks that a request reaches the API server as one merge patch of annotations, conditional on the resource version.

#![allow(clippy::unwrap_used, reason = "a missing file or response should fail the test")]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::{Method, Request, Response};
use kube::Client;
use kube::client::Body;
use quorate_kubectl::args::WaitArgs;
use quorate_kubectl::connect::Connection;
use quorate_kubectl::user_request::UserRequest;
use quorate_kubectl::wait;
use serde_json::{Value, json};

const MEMBER: &str = "orders-d9wpt";

/// The patches received, in order.
type Changes = Arc<Mutex<Vec<Value>>>;

fn cluster() -> Value {
    let path = format!("{}/tests/situations/healthy.yaml", env!("CARGO_MANIFEST_DIR"));
    let mut object: Value = yaml_serde::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
    object["metadata"]["resourceVersion"] = json!("17");
    object
}

/// Returns a mock API server with one ConsistentCluster. It rejects the first `conflicts` patches with a conflict.
fn server(conflicts: usize) -> (Connection, Changes) {
    let changes = Changes::default();
    let seen = changes.clone();
    let service = tower::service_fn(move |request: Request<Body>| {
        let seen = seen.clone();
        async move {
            let (method, path) = (request.method().clone(), request.uri().path().to_owned());
            let body = request.into_body().collect_bytes().await.unwrap();
            let (code, answer) = match (method, path.rsplit('/').next().unwrap()) {
                (Method::PATCH, "orders") => {
                    let mut seen = seen.lock().unwrap();
                    seen.push(serde_json::from_slice(&body).unwrap());
                    let conflict = json!({
                        "kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "Conflict",
                        "message": "changed", "code": 409,
                    });
                    if seen.len() <= conflicts { (409, conflict) } else { (200, cluster()) }
                }
                (Method::GET, "orders") => (200, cluster()),
                (Method::GET, _) => (200, json!({"kind": "List", "apiVersion": "v1", "metadata": {}, "items": []})),
                other => panic!("unexpected request {other:?}"),
            };
            let body = Body::from(serde_json::to_vec(&answer).unwrap());
            Ok::<_, std::convert::Infallible>(Response::builder().status(code).body(body).unwrap())
        }
    });
    let connection = Connection { client: Client::new(service, "shop"), namespace: "shop".to_owned() };
    (connection, changes)
}

fn at_once() -> WaitArgs {
    WaitArgs { no_wait: true, timeout: Duration::from_secs(1) }
}

fn fence() -> UserRequest {
    UserRequest::Fence { member: MEMBER.to_owned() }
}

#[tokio::test]
async fn request_is_one_patch_conditional_on_the_resource_version() {
    let (connection, changes) = server(0);
    wait::ask(&connection, "orders", &fence(), &at_once()).await.unwrap();
    let changes = changes.lock().unwrap();
    assert_eq!(changes.len(), 1);
    let meta = &changes[0]["metadata"];
    assert_eq!((&meta["uid"], &meta["resourceVersion"]), (&json!("4f5a"), &json!("17")));
    assert_eq!(meta["annotations"]["quorate.dev/fence"], MEMBER);
    assert_eq!(changes[0].as_object().unwrap().len(), 1, "nothing but metadata is touched: {}", changes[0]);
}

#[tokio::test]
async fn conflicts_are_retried_a_limited_number_of_times() {
    let (connection, changes) = server(1);
    wait::ask(&connection, "orders", &fence(), &at_once()).await.unwrap();
    assert_eq!(changes.lock().unwrap().len(), 2);
    let (connection, _) = server(100);
    let error = wait::ask(&connection, "orders", &fence(), &at_once()).await.unwrap_err();
    assert!(error.to_string().contains("try again"), "{error:#}");
}

#[tokio::test]
async fn timeout_error_says_that_the_request_remains_active() {
    let (connection, _) = server(0);
    let wait_args = WaitArgs { no_wait: false, timeout: Duration::ZERO };
    let error = wait::ask(&connection, "orders", &fence(), &wait_args).await.unwrap_err();
    assert!(error.to_string().contains("The request remains"), "{error:#}");
}
