//! Samples every writer pod of the suite together with the status of the cluster that it writes to.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::AsyncReadExt;
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;
use tokio::task::JoinSet;

use super::KubernetesArgs;
use super::api::{FROM_CACHE, KubeApi};
use super::cluster::{condition, text};
use super::false_status::WriteSample;

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
const LOG_TIMEOUT: Duration = Duration::from_secs(2);
/// An operator that has not renewed its Lease for this long is not running.
const LEASE_AGE_MAX_SECONDS: i64 = 8;

#[derive(Debug)]
pub struct WriteWatch {
    samples: Arc<Mutex<Vec<WriteSample>>>,
    /// The sampling task, which is aborted when this handle is dropped.
    _task: JoinSet<()>,
}

impl WriteWatch {
    pub fn start(api: KubeApi, args: &KubernetesArgs) -> WriteWatch {
        let (samples, args, origin) = (Arc::<Mutex<Vec<_>>>::default(), args.clone(), Instant::now());
        let recorded = samples.clone();
        let task = async move {
            loop {
                tokio::time::sleep(SAMPLE_EVERY).await;
                let found = sample_all(&api, &args, origin).await.unwrap_or_default();
                recorded.lock().expect("the lock is not poisoned").extend(found);
            }
        };
        WriteWatch { samples, _task: JoinSet::from_iter([task]) }
    }

    /// Returns the samples recorded since the previous call.
    pub fn take(&self) -> Vec<WriteSample> {
        std::mem::take(&mut *self.samples.lock().expect("the lock is not poisoned"))
    }
}

async fn sample_all(api: &KubeApi, args: &KubernetesArgs, origin: Instant) -> Result<Vec<WriteSample>> {
    let leases =
        api.items(&format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases", args.operator_namespace)).await?;
    let mut renewals = leases.iter().filter_map(|lease| text(lease, "/spec/renewTime").parse::<Timestamp>().ok());
    let has_operator = renewals.any(|time| Timestamp::now().duration_since(time).as_secs() < LEASE_AGE_MAX_SECONDS);
    let mut samples = Vec::new();
    for pod in api.items(&format!("/api/v1/pods?labelSelector=app&{FROM_CACHE}")).await? {
        // Scenarios that have their own namespace derive its name from the suite's namespace.
        if text(&pod, "/metadata/namespace").starts_with(&args.namespace)
            && let Ok(sample) = sample(api, &pod, origin, has_operator).await
        {
            samples.push(sample);
        }
    }
    Ok(samples)
}

/// Samples a writer's progress and the status of its cluster. Fails unless the pod is a running writer whose cluster
/// exists.
async fn sample(api: &KubeApi, pod: &Value, origin: Instant, has_operator: bool) -> Result<WriteSample> {
    let (namespace, name) = (text(pod, "/metadata/namespace"), text(pod, "/metadata/name"));
    let cluster = written_cluster(&pod["spec"]["containers"][0]["command"]).context("not a writer")?;
    let mut line = String::new();
    let read = async {
        let log = api.stream(&format!("/api/v1/namespaces/{namespace}/pods/{name}/log?tailLines=1")).await?;
        anyhow::Ok(std::pin::pin!(log).read_to_string(&mut line).await?)
    };
    tokio::time::timeout(LOG_TIMEOUT, read).await??;
    let progress: Value = serde_json::from_str(&line)?;
    let count = |field: &str| progress[field].as_u64().context("the writer's log line is not a progress report");
    let path = format!("/apis/quorate.dev/v1alpha1/namespaces/{namespace}/consistentclusters/{cluster}");
    let status = api.get_once(&path).await?["status"].take();
    Ok(WriteSample {
        at_ms: u64::try_from(origin.elapsed().as_millis())?,
        writer: format!("{namespace}/{name}"),
        acknowledged: count("progress")?,
        failed: count("unknown")? + count("unconnected")?,
        is_reported_writable: ["Writable", "Ready"].iter().any(|kind| condition(&status, kind) == "True"),
        has_operator,
    })
}

/// Returns the name of the cluster whose Service appears in a writer's command line.
fn written_cluster(command: &Value) -> Option<&str> {
    let words = command.as_array().filter(|words| words.get(1).is_some_and(|verb| verb == "writer"))?;
    let url = words.iter().find_map(|word| word.as_str()?.strip_prefix("--endpoints="))?;
    let (service, _) = url.split_once("://")?.1.split_once(':')?;
    Some(service.trim_end_matches("-leader"))
}
