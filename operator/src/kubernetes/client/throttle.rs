//! Honors the API server's `Retry-After` header without resending a request.
//!
//! If a throttled request is repeated before the delay ends, a read waits until the end of the delay. A write fails
//! instead of waiting, because a write must be based on a recent observation.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use http::header::RETRY_AFTER;
use http::{Method, Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;

/// The maximum delay, which prevents a faulty proxy from suspending reconciliation for long.
const DELAY_MAX: Duration = Duration::from_secs(60);

/// When each throttled request may be sent again, by method and path.
type Deadlines = Mutex<HashMap<(Method, String), Instant>>;

pub(crate) fn honoring_retry_after(inner: Client) -> Client {
    let namespace = inner.default_namespace().to_owned();
    let deadlines = Arc::<Deadlines>::default();
    Client::new(tower::service_fn(move |request| send(inner.clone(), deadlines.clone(), request)), namespace)
}

async fn send(inner: Client, deadlines: Arc<Deadlines>, request: Request<Body>) -> Result<Response<Body>, kube::Error> {
    let lock = || deadlines.lock().expect("the lock is not poisoned");
    let key = (request.method().clone(), request.uri().path().to_owned());
    let left = lock().get(&key).and_then(|deadline| deadline.checked_duration_since(Instant::now()));
    if let Some(left) = left {
        if request.method() != Method::GET {
            let message =
                format!("the API server is throttling requests and asked to retry in {} s", left.as_secs() + 1);
            return Err(kube::Error::Service(message.into()));
        }
        tokio::time::sleep(left).await;
    }
    let response = inner.send(request).await?;
    if let Some(delay) = requested_delay(&response) {
        let (mut deadlines, now) = (lock(), Instant::now());
        deadlines.retain(|_, deadline| *deadline > now);
        deadlines.insert(key, now + delay);
    }
    Ok(response)
}

fn requested_delay(response: &Response<Body>) -> Option<Duration> {
    let seconds = response.headers().get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    let applies = response.status() == StatusCode::TOO_MANY_REQUESTS || response.status().is_server_error();
    applies.then(|| Duration::from_secs(seconds).min(DELAY_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a client whose server responds like API Priority and Fairness: with `Retry-After` and no Status object.
    fn overloaded(seconds: u32) -> Client {
        let respond = move |_: Request<Body>| async move {
            Response::builder().status(429).header(RETRY_AFTER, seconds).body(Body::empty())
        };
        honoring_retry_after(Client::new(tower::service_fn(respond), "default"))
    }

    #[tokio::test]
    async fn throttled_read_waits_for_the_retry_delay() {
        let (client, started) = (overloaded(1), Instant::now());
        for _ in 0..2 {
            assert_eq!(client.send(Request::get("/pods").body(Body::empty()).unwrap()).await.unwrap().status(), 429);
        }
        assert!(started.elapsed() >= Duration::from_secs(1));
    }

    #[tokio::test]
    async fn throttled_write_is_not_resent_and_does_not_block_other_requests() {
        let client = overloaded(60);
        let post = |path| client.send(Request::post(path).body(Body::empty()).unwrap());
        assert_eq!(post("/a").await.unwrap().status(), 429);
        assert!(post("/a").await.unwrap_err().to_string().contains("asked to retry"));
        assert_eq!(post("/b").await.unwrap().status(), 429);
    }
}
