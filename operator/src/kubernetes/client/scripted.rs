//! A client for tests that gives prepared replies in order.

use http::{Request, Response};
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};

pub(crate) fn answering(replies: Vec<Value>) -> Client {
    let mut replies = replies.into_iter();
    let respond = move |_: Request<Body>| {
        let reply = replies.next().expect("a reply is left");
        let code = u16::try_from(reply["code"].as_u64().unwrap_or(200)).expect("the code is an HTTP status");
        std::future::ready(Response::builder().status(code).body(Body::from(reply.to_string().into_bytes())))
    };
    Client::new(tower::service_fn(respond), "default")
}

pub(crate) fn failure(code: u16, reason: &str, message: &str) -> Value {
    json!({"status": "Failure", "code": code, "reason": reason, "message": message})
}
