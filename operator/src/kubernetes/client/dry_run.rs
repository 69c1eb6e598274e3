//! A client that changes nothing, because it turns every write into a dry run.

use http::{Method, Request};
use kube::Client;
use kube::client::Body;

pub(crate) fn dry_running(inner: Client) -> Client {
    let namespace = inner.default_namespace().to_owned();
    let send = move |request| {
        let inner = inner.clone();
        async move { inner.send(as_dry_run(request).await?).await }
    };
    Client::new(tower::service_fn(send), namespace)
}

async fn as_dry_run(request: Request<Body>) -> Result<Request<Body>, kube::Error> {
    let (mut parts, mut body) = request.into_parts();
    if parts.method == Method::DELETE {
        // The API server ignores the query of a deletion that has a body.
        let options = serde_json::from_slice(&body.collect_bytes().await?);
        let mut options: serde_json::Value = options.map_err(kube::Error::SerdeError)?;
        options["dryRun"] = ["All"].into();
        body = options.to_string().into_bytes().into();
    }
    let query = parts.uri.query().unwrap_or_default();
    if parts.method != Method::GET && !query.contains("dryRun=All") {
        let uri = format!("{}?{query}&dryRun=All", parts.uri.path());
        parts.uri = uri.parse().map_err(|error| kube::Error::Service(Box::new(error)))?;
    }
    Ok(Request::from_parts(parts, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_write_becomes_a_dry_run() {
        for method in [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE] {
            let request = Request::builder().method(&method).uri("/pods/a?b=c").body(b"{}".to_vec().into()).unwrap();
            let (parts, body) = as_dry_run(request).await.unwrap().into_parts();
            assert_eq!(parts.uri, if method == Method::GET { "/pods/a?b=c" } else { "/pods/a?b=c&dryRun=All" });
            let expected = if method == Method::DELETE { r#"{"dryRun":["All"]}"# } else { "{}" };
            assert_eq!(body.collect_bytes().await.unwrap(), expected);
        }
    }
}
