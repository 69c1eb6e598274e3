//! API requests at a fixed rate. Each is timed from the moment at which it was due, so a stalled server cannot slow the
//! load down.

use std::time::Duration;

use anyhow::Result;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::interval;

use super::KwokOptions;
use super::components::{DEPLOYMENTS, REPLICAS};
use crate::kubernetes::api::KubeApi;

#[derive(Default)]
pub struct RequestResults {
    pub latencies: Vec<Duration>,
    pub failures: f64,
}

/// Sends requests for as long as `work` takes. No request is repeated.
pub async fn send_during(
    api: &KubeApi,
    options: &KwokOptions,
    work: impl Future<Output = Result<()>>,
) -> Result<RequestResults> {
    let (running, stop) = oneshot::channel::<()>();
    let (api, sizes, mut ticks) =
        (api.clone(), (options.nodes, options.deployments), interval(Duration::from_secs(1) / options.rate));
    let sending = tokio::spawn(async move {
        let mut requests = JoinSet::new();
        while !running.is_closed() {
            let (due, api, number) = (ticks.tick().await, api.clone(), requests.len());
            requests.spawn(async move { (send(&api, number, sizes).await, due.elapsed()) });
        }
        requests.join_all().await
    });
    work.await?;
    drop(stop);
    let mut results = RequestResults::default();
    for (result, latency) in sending.await? {
        results.latencies.push(latency);
        if let Err(error) = result {
            eprintln!("{error:#}");
            results.failures += 1.0;
        }
    }
    Ok(results)
}

/// Of 50 requests, one scales a Deployment by one pod, 5 list a node's pods, 10 create a ConfigMap, 14 change a node
/// and 20 read one.
async fn send(api: &KubeApi, number: usize, (nodes, deployments): (usize, usize)) -> Result<()> {
    let node = format!("node-{}", number * 37 % nodes);
    match number * 21 % 50 {
        0 => {
            let path = format!("{DEPLOYMENTS}/app-{}/scale", number / 100 % deployments);
            api.merge(&path, &json!({"spec": {"replicas": REPLICAS + 1 - number / 50 % 2}})).await
        }
        1..=5 => api.get_once(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}")).await,
        6..=15 => {
            let object = json!({"metadata": {"generateName": "load-"}, "data": {"value": "v".repeat(1_024)}});
            api.post("/api/v1/namespaces/default/configmaps", &object).await
        }
        16..=29 => {
            let change = json!({"metadata": {"annotations": {"load": number.to_string()}}});
            api.merge(&format!("/api/v1/nodes/{node}"), &change).await
        }
        _ => api.get_once(&format!("/api/v1/nodes/{node}")).await,
    }
    .map(drop)
}
