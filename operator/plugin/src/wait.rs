//! Writes a user's request to the cluster's annotations and waits for the operator to complete it.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use kube::api::{Patch, PatchParams};
use quorate_api::printable;
use serde_json::{Map, Value, json};

use crate::args::WaitArgs;
use crate::connect::{Connection, causes, explain};
use crate::user_request::{self, ClusterObjects, Goal, RequestProgress, UserRequest};

pub const MANAGER: &str = "kubectl-quorate";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of attempts when the write conflicts with concurrent updates.
const TRIES: u32 = 5;

/// # Errors
/// Fails if the request is rejected, cannot be written, or does not complete in time.
pub async fn ask(connection: &Connection, cluster: &str, ask: &UserRequest, wait: &WaitArgs) -> Result<()> {
    let goal = write(connection, cluster, ask).await?;
    if wait.no_wait {
        quorate_process::print(&format!("requested; `kubectl quorate status {cluster}` shows the progress\n"))?;
        return Ok(());
    }
    until_done(connection, cluster, &goal, wait.timeout).await
}

async fn write(connection: &Connection, name: &str, ask: &UserRequest) -> Result<Goal> {
    for _ in 0..TRIES {
        let found = connection.found(name).await?;
        let seen = ClusterObjects { cluster: &found.cluster, records: &found.records, pods: &found.pods };
        let request = user_request::request(seen, ask).map_err(|text| anyhow!(text))?;
        let annotations: Map<String, Value> =
            request.requests.annotations().into_iter().map(|(key, text)| (key.to_owned(), json!(text))).collect();
        let change = json!({"metadata": {
            "uid": found.cluster.metadata.uid,
            // Fail if the object has changed since the request was validated.
            "resourceVersion": found.cluster.metadata.resource_version,
            "annotations": annotations,
        }});
        let params = PatchParams { field_manager: Some(MANAGER.to_owned()), ..PatchParams::default() };
        match connection.clusters().patch(name, &params, &Patch::Merge(&change)).await {
            Ok(_) => return Ok(request.goal),
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(error) => return Err(explain(&error, "annotate the ConsistentCluster")),
        }
    }
    bail!("{name} keeps being modified concurrently; try again")
}

async fn until_done(connection: &Connection, name: &str, goal: &Goal, timeout: Duration) -> Result<()> {
    let started = Instant::now();
    let mut last_printed = String::new();
    loop {
        let progress = match connection.found(name).await {
            Ok(found) => {
                let seen = ClusterObjects { cluster: &found.cluster, records: &found.records, pods: &found.pods };
                user_request::progress(seen, goal)
            }
            Err(_) if matches!(connection.clusters().get_opt(name).await, Ok(None)) => {
                RequestProgress::Missed(format!("{name} was deleted meanwhile"))
            }
            // A failed read does not affect the request, so keep waiting.
            Err(error) => RequestProgress::Waiting(causes(error.as_ref())),
        };
        match progress {
            RequestProgress::Done(text) => {
                quorate_process::print(&format!("{}\n", printable(&text)))?;
                return Ok(());
            }
            RequestProgress::Missed(text) => bail!(printable(&text)),
            RequestProgress::Waiting(text) => {
                if text != last_printed {
                    quorate_process::note(&printable(&text));
                    last_printed = text;
                }
            }
        }
        if started.elapsed() >= timeout {
            bail!(
                "not done after {} s: {last_printed}. The request remains; `kubectl quorate status {name}` shows the progress",
                timeout.as_secs()
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
