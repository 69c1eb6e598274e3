//! Runs the example of a Deployment under `quoratectl elect`.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::super::backups;
use super::super::common::up;
use super::UserFixture;
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL};
use crate::poll;

const NAME: &str = "electing";
/// Stands in for the application. It holds a shared lock while it runs, and prints the lock's fence.
const PROGRAM: &str = "quoratectl, lock, --shared, scheduler/running";

/// Checks that one pod runs the program, and that another one takes over when the first is deleted or deposed.
pub async fn run(cluster: &Cluster) -> Result<String> {
    let fixture = UserFixture { cluster, name: NAME };
    fixture.create(json!({"authentication": {"enabled": true}})).await?;
    up(cluster, NAME).await?;
    let members = format!("quorate.dev/cluster={NAME}");
    let image =
        cluster.mine(&["get", "pods", "-l", &members, "-o=jsonpath={.items[0].spec.containers[0].image}"]).await?;
    let example = std::fs::read_to_string(cluster.args.manifest.with_file_name("scheduler.yaml"))?;
    let manifest =
        example.replace("orders", NAME).replace("YOUR-IMAGE", &image).replace("/scheduler]", &format!("{PROGRAM}]"));
    backups::apply(cluster, &manifest).await?;

    let first = wait_for_sole_active_pod(cluster, "").await?;
    cluster.mine(&["delete", "pod", &first.pod]).await?;
    let second = wait_for_sole_active_pod(cluster, &first.pod).await?;
    cluster.plugin(&["ctl", NAME, "--", "del", &second.key]).await?;
    wait_for_sole_active_pod(cluster, &second.pod).await?;
    let status = "-o=jsonpath={.status.containerStatuses[0].lastState.terminated.exitCode}";
    // The restarted container can be a candidate again before the kubelet has reported the exit.
    let exit_code = poll::until("the deposed pod's exit status", LIMIT, POLL, async || {
        let exit_code = cluster.mine(&["get", "pod", &second.pod, status]).await?;
        ensure!(!exit_code.is_empty(), "the pod's status has none");
        Ok(exit_code)
    })
    .await?;
    ensure!(exit_code == "3", "the deposed pod's container ended with {exit_code:?}");

    cluster.mine(&["delete", "deployment", "scheduler", "--cascade=foreground"]).await?;
    fixture.remove(&[]).await?;
    Ok("one pod was active after a deletion and after a lost leadership".to_owned())
}

struct ActivePod {
    pod: String,
    /// The leader's key in the election's queue.
    key: String,
}

/// Waits until both pods are candidates, a pod other than `previous` leads, and only that pod runs the program.
async fn wait_for_sole_active_pod(cluster: &Cluster, previous: &str) -> Result<ActivePod> {
    let read = async |prefix| cluster.plugin(&["ctl", NAME, "--", "get", "--prefix", prefix, "--sort-by=CREATE"]).await;
    poll::until("one active pod", LIMIT, POLL, async || {
        let queue = read("scheduler/leader/").await?;
        let [key, pod, _, _] = queue.lines().collect::<Vec<_>>().try_into().ok().context(queue.clone())?;
        ensure!(pod != previous, "{pod} still leads");
        let running = read("scheduler/running/").await?;
        let [running] = running.split_whitespace().collect::<Vec<_>>().try_into().ok().context(running.clone())?;
        let log = cluster.mine(&["logs", pod]).await?;
        ensure!(log.contains(running), "{pod} does not run the program that holds {running}: {log}");
        Ok(ActivePod { pod: pod.to_owned(), key: key.to_owned() })
    })
    .await
}
