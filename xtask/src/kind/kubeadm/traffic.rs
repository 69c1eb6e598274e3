//! Keeps a workload and writers of API objects running during a move, and checks that the move has disturbed neither.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::nodes::{FIRST, KubeadmTest, LIMIT, LOCAL_KUBECTL, NODES};
use crate::kind::{BUSYBOX, rig_file};
use crate::tools::run::wait_for;

/// The prefixes of keys that expire, and of the stores' own mirror pods.
const TRANSIENT_KEYS: [&str; 3] = ["/registry/events/", "/registry/masterleases/", "/registry/pods/kube-system/etcd-"];

pub struct ApiTraffic<'a> {
    test: &'a KubeadmTest,
    namespace: &'static str,
    /// The keys of the store, and the workload's containers, before the move.
    keys: BTreeSet<String>,
    containers: String,
}

/// The longest times without an acknowledged write.
pub struct WritePause {
    /// Through any API server, as behind a load balancer.
    pub of_all: Duration,
    pub of_one: Duration,
}

impl fmt::Display for WritePause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (all, one) = (self.of_all.as_secs_f64(), self.of_one.as_secs_f64());
        write!(out, "writes paused for {all:.1} s on all API servers, and for {one:.1} s on the slowest")
    }
}

struct CreatedObject {
    time_ms: u64,
    name: String,
    uid: String,
}

impl<'a> ApiTraffic<'a> {
    pub fn start(test: &'a KubeadmTest, namespace: &'static str) -> Result<ApiTraffic<'a>> {
        test.start_workload(namespace)?;
        let mut traffic = ApiTraffic { test, namespace, keys: BTreeSet::new(), containers: String::new() };
        traffic.keys = traffic.stored_keys()?;
        traffic.containers = traffic.running_containers()?;
        NODES.iter().try_for_each(|node| traffic.start_writer(node))?;
        Ok(traffic)
    }

    pub fn start_writer(&self, node: &str) -> Result<()> {
        self.test
            .sh(node, &format!("systemd-run --collect --unit api-writer api-writer.sh {}", self.namespace))
            .map(drop)
    }

    /// Returns the result of `work`, and the pause of writes while it ran.
    pub fn measure<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<(T, WritePause)> {
        let start = self.await_writes()?;
        let result = work()?;
        self.await_writes()?;
        let mut times = Vec::new();
        for node in NODES {
            times.push(self.created(node)?.iter().map(|object| object.time_ms).filter(|time| *time >= start).collect());
        }
        Ok((result, longest_pause(times)))
    }

    /// Waits until every API server has acknowledged another write. Returns the time at which it began to wait.
    fn await_writes(&self) -> Result<u64> {
        let now = self.test.sh(FIRST, "date +%s%3N")?.trim().parse()?;
        for node in NODES {
            wait_for(&format!("a write on {node}"), LIMIT, || {
                self.created(node)?.pop().filter(|object| object.time_ms > now).context("none was acknowledged")
            })?;
        }
        Ok(now)
    }

    fn created(&self, node: &str) -> Result<Vec<CreatedObject>> {
        let parse = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
            [time, name, uid] => {
                Some(CreatedObject { time_ms: time.parse().ok()?, name: name.into(), uid: uid.into() })
            }
            _ => None,
        };
        let log = self.test.sh(node, &format!("cat /var/log/{}.log", self.namespace))?;
        log.lines().map(|line| parse(line).with_context(|| format!("the writer logged {line:?}"))).collect()
    }

    /// Reads the store directly, because an API server's cache could hide a loss.
    fn stored_keys(&self) -> Result<BTreeSet<String>> {
        let keys = self.test.with_store(FIRST, "quoratectl get --prefix /registry/ --keys-only")?;
        let is_lasting = |key: &&str| !TRANSIENT_KEYS.iter().any(|prefix| key.starts_with(prefix));
        Ok(keys.lines().filter(is_lasting).map(str::to_owned).collect())
    }

    fn running_containers(&self) -> Result<String> {
        let columns = "custom-columns=NAME:.metadata.name,ID:.status.containerStatuses[0].containerID,\
                       SINCE:.status.containerStatuses[0].state.running.startedAt,DELETED:.metadata.deletionTimestamp";
        self.test.0.kubectl("listing the workload").args(["-n", self.namespace, "get", "pods", "-o", columns]).output()
    }

    /// Stops the traffic. Fails if an object is missing, or if the workload was restarted or has failed a request.
    pub fn verify(self) -> Result<()> {
        let (test, namespace) = (self.test, self.namespace);
        test.on_all("systemctl stop api-writer")?;
        let created: Vec<_> = NODES.iter().map(|node| self.created(node)).collect::<Result<_>>()?;
        let created: Vec<_> = created.into_iter().flatten().collect();

        let mut expected = self.keys.clone();
        expected.extend(created.iter().map(|object| format!("/registry/configmaps/{namespace}/{}", object.name)));
        let lost = &expected - &self.stored_keys()?;
        ensure!(lost.is_empty(), "the store has lost {lost:?}");
        let template = r#"{range .items[*]}{.metadata.uid}{"\n"}{end}"#;
        for listed in test.on_all(&format!("{LOCAL_KUBECTL} -n {namespace} get configmaps -o 'jsonpath={template}'"))? {
            let uids: BTreeSet<&str> = listed.lines().collect();
            for CreatedObject { name, uid, .. } in &created {
                ensure!(uids.contains(uid.as_str()), "an API server does not list the ConfigMap {name}");
            }
        }

        let containers = self.running_containers()?;
        ensure!(containers == self.containers, "the workload has changed from\n{}to\n{containers}", self.containers);
        let log = test.0.kubectl("reading the workload's log").args(["-n", namespace, "logs", "client"]).output()?;
        let (requests, failed) = (log.lines().count(), log.lines().filter(|line| *line != "served").count());
        ensure!(requests > 0 && failed == 0, "{failed} of the workload's {requests} requests failed");
        eprintln!(
            "[kubeadm] {} earlier objects and {} acknowledged writes exist, and all {requests} requests of the workload succeeded",
            self.keys.len(),
            created.len()
        );
        test.delete_workload(namespace)
    }
}

/// `times` has the times of the acknowledgements of each API server, in milliseconds.
fn longest_pause(times: Vec<Vec<u64>>) -> WritePause {
    let longest = |mut times: Vec<u64>| {
        times.sort_unstable();
        Duration::from_millis(times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default())
    };
    WritePause { of_all: longest(times.concat()), of_one: times.into_iter().map(longest).max().unwrap_or_default() }
}

impl KubeadmTest {
    /// Shows that the controllers, the scheduler and the kubelets act on new objects.
    pub fn run_pods(&self, namespace: &str) -> Result<()> {
        self.start_workload(namespace)?;
        self.delete_workload(namespace)
    }

    fn start_workload(&self, namespace: &str) -> Result<()> {
        let manifest = rig_file("workload.yaml")?.replace("@BUSYBOX@", BUSYBOX).replace("@NAMESPACE@", namespace);
        let manifest = manifest.replace("@SERVER_NODE@", NODES[1]).replace("@CLIENT_NODE@", FIRST);
        // A pod is refused until a controller has created the namespace's service account.
        wait_for("the workload", LIMIT, || {
            self.0.kubectl("creating the workload").args(["apply", "-f", "-"]).input(manifest.as_str()).run()?;
            let log =
                self.0.kubectl("reading the workload's log").args(["-n", namespace, "logs", "client"]).output()?;
            ensure!(log.contains("served"), "its client has not reached the server");
            Ok(())
        })
    }

    /// Keeps the namespace, because deleting its ConfigMaps would add load to the following steps.
    fn delete_workload(&self, namespace: &str) -> Result<()> {
        self.0.kubectl("deleting the workload").args(["-n", namespace, "delete", "pods", "--all"]).run()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_of_all_servers_ends_with_the_first_write_through_any_of_them() {
        let pause = longest_pause(vec![vec![0, 100, 9_100], vec![50, 200, 4_200, 7_000]]);
        assert_eq!([pause.of_all, pause.of_one], [4_000, 9_000].map(Duration::from_millis));
    }
}
