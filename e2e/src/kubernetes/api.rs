//! Sends frequent requests directly to the API server, because starting kubectl costs more than the request itself.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::AsyncBufRead;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use serde_json::Value;

/// A query parameter that lets the API server answer a list from its cache, without a request to etcd.
pub const FROM_CACHE: &str = "resourceVersion=0";
/// The timeout of a read request. A healthy API server responds much sooner.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// How long reads are retried, because a busy API server can be briefly unresponsive.
const TIME_ALLOWED: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);
/// Writes have a longer timeout, because the API server retries an eviction internally while its disruption budget
/// changes.
const WRITE_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct KubeApi {
    client: Client,
}

impl KubeApi {
    /// Connects to the cluster that KUBECONFIG names.
    pub async fn connect() -> Result<KubeApi> {
        KubeApi::with_config(Config::infer().await.context("cannot load a kubeconfig")?)
    }

    pub async fn from_file(kubeconfig: &Path) -> Result<KubeApi> {
        let kubeconfig = Kubeconfig::read_from(kubeconfig)?;
        KubeApi::with_config(Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?)
    }

    fn with_config(mut config: Config) -> Result<KubeApi> {
        // Disable automatic retries, because tests check the API server's rejections.
        config.default_retry = false;
        let client = Client::try_from(config).context("cannot create a client from KUBECONFIG")?;
        Ok(KubeApi { client })
    }

    /// Sends a GET request, retrying after timeouts, throttling and server errors.
    pub async fn get(&self, path: &str) -> Result<Value> {
        let started = Instant::now();
        loop {
            match self.get_once(path).await {
                Err(error) if is_unanswered(&error) && started.elapsed() < TIME_ALLOWED => {
                    tokio::time::sleep(PAUSE).await
                }
                answer => return answer,
            }
        }
    }

    pub async fn get_once(&self, path: &str) -> Result<Value> {
        let request = self.client.request::<Value>(request(path)?);
        let answer = tokio::time::timeout(ANSWER_LIMIT, request).await;
        answer.with_context(|| format!("no answer to GET {path}"))?.with_context(|| format!("GET {path}"))
    }

    /// Like `get`, but returns `None` if the object does not exist.
    pub async fn get_opt(&self, path: &str) -> Result<Option<Value>> {
        match self.get(path).await {
            Ok(value) => Ok(Some(value)),
            Err(error) if is_code(&error, 404) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sends a list request and returns its items.
    pub async fn items(&self, path: &str) -> Result<Vec<Value>> {
        match self.get(path).await?["items"].take() {
            Value::Array(items) => Ok(items),
            _ => Ok(Vec::new()),
        }
    }

    /// Creates the object in `body`. An error carries the API server's status code.
    pub async fn post(&self, path: &str, body: &Value) -> Result<Value> {
        let request = http::Request::post(path).header("content-type", "application/json");
        let request = request.body(serde_json::to_vec(body)?).with_context(|| format!("invalid path: {path:?}"))?;
        let answer = tokio::time::timeout(WRITE_LIMIT, self.client.request::<Value>(request)).await;
        answer.with_context(|| format!("no answer to POST {path}"))?.with_context(|| format!("POST {path}"))
    }

    /// Merges `body` into an object.
    pub async fn merge(&self, path: &str, body: &Value) -> Result<Value> {
        let request = http::Request::patch(path).header("content-type", "application/merge-patch+json");
        let request = request.body(serde_json::to_vec(body)?).with_context(|| format!("invalid path: {path:?}"))?;
        let answer = tokio::time::timeout(WRITE_LIMIT, self.client.request::<Value>(request)).await;
        answer.with_context(|| format!("no answer to PATCH {path}"))?.with_context(|| format!("PATCH {path}"))
    }

    /// Deletes an object, with `body` as the DeleteOptions.
    pub async fn delete(&self, path: &str, body: &Value) -> Result<Value> {
        let request = http::Request::delete(path).header("content-type", "application/json");
        let request = request.body(serde_json::to_vec(body)?).with_context(|| format!("invalid path: {path:?}"))?;
        let answer = tokio::time::timeout(WRITE_LIMIT, self.client.request::<Value>(request)).await;
        answer.with_context(|| format!("no answer to DELETE {path}"))?.with_context(|| format!("DELETE {path}"))
    }

    /// Returns a typed client for one kind of object.
    pub fn namespaced<K>(&self, namespace: &str) -> kube::Api<K>
    where
        K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>,
    {
        kube::Api::namespaced(self.client.clone(), namespace)
    }

    pub async fn stream(&self, path: &str) -> Result<impl AsyncBufRead + use<>> {
        self.client.request_stream(request(path)?).await.with_context(|| format!("GET {path}"))
    }
}

fn request(path: &str) -> Result<http::Request<Vec<u8>>> {
    http::Request::get(path).body(Vec::new()).with_context(|| format!("no path: {path:?}"))
}

/// Whether the request got no response, or a 429 or 5xx status.
fn is_unanswered(error: &anyhow::Error) -> bool {
    code(error).is_none_or(|code| code == 429 || code >= 500)
}

/// Whether the API server responded with this status code.
pub fn is_code(error: &anyhow::Error, wanted: u16) -> bool {
    code(error) == Some(wanted)
}

fn code(error: &anyhow::Error) -> Option<u16> {
    error.chain().find_map(|cause| match cause.downcast_ref::<kube::Error>() {
        Some(kube::Error::Api(status)) => Some(status.code),
        _ => None,
    })
}
