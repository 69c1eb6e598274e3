//! The processes and objects of the benchmark's control plane.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use quorate_testbed::{LOOPBACK, OwnedProcess, TempCa, free_port};
use serde_json::{Value, json};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use super::KwokOptions;
use crate::bench::cluster::BenchCluster;
use crate::bench::setup::{BenchSetup, wait_for};
use crate::kubernetes::api::KubeApi;
use crate::{kube_apiserver, poll};

pub const REPLICAS: usize = 50;
pub const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const STAGES: [&str; 4] = [
    "node/fast/node-initialize.yaml",
    "node/heartbeat-with-lease/node-heartbeat-with-lease.yaml",
    "pod/fast/pod-ready.yaml",
    "pod/fast/pod-delete.yaml",
];
/// On a busy machine, kwok can renew a node's lease late. The node controller then marks the node's pods as not ready,
/// and kwok never makes them ready again. These periods are as long as [`POPULATE_LIMIT`].
const NODE_GRACE_PERIODS: [&str; 2] = ["--node-monitor-grace-period=20m", "--node-startup-grace-period=20m"];
const POPULATE_LIMIT: Duration = Duration::from_secs(1_200);

pub struct KwokCluster {
    pub api: KubeApi,
    _components: Vec<OwnedProcess>,
    pub store: BenchCluster,
    ca: TempCa,
}

impl KwokCluster {
    pub async fn start(options: &KwokOptions, setup: &BenchSetup, store: &Path) -> Result<KwokCluster> {
        let (ca, port) = (TempCa::generate(), free_port());
        let (store, client) = (BenchCluster::with_mutual_tls(setup, store, &ca, None)?, ca.issue("client"));
        let spawn = |name: &str, command: &mut Command| {
            let log = File::create(setup.dir.join(format!("{name}-{port}.log")))?;
            OwnedProcess::spawn(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log))
        };
        let mut server =
            kube_apiserver::command(&options.kubernetes.join("kube-apiserver"), &store.endpoints(), port, &client);
        kube_apiserver::use_mutual_tls(&mut server, &ca, &client);
        let mut components = vec![spawn("kube-apiserver", &mut server)?];

        let kubeconfig = setup.dir.join(format!("kubeconfig-{port}"));
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "bench",
            "clusters": [{"name": "bench", "cluster": {"server": format!("https://{LOOPBACK}:{port}"), "certificate-authority": ca.ca()}}],
            "users": [{"name": "bench", "user": {"client-certificate": client.cert, "client-key": client.key}}],
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
        });
        std::fs::write(&kubeconfig, config.to_string())?;
        let api = KubeApi::from_file(&kubeconfig).await?;
        wait_for("kube-apiserver", async || api.get_once("/api/v1/namespaces/default").await).await?;

        for (name, flags) in [("kube-controller-manager", &NODE_GRACE_PERIODS[..]), ("kube-scheduler", &[])] {
            let mut command = Command::new(options.kubernetes.join(name));
            command.args(["--leader-elect=false", "--secure-port=0", "--kube-api-qps=200", "--kube-api-burst=200"]);
            components.push(spawn(name, command.args(flags).arg("--kubeconfig").arg(&kubeconfig))?);
        }
        let mut kwok = Command::new(&options.kwok);
        kwok.args(["--manage-all-nodes", "--node-lease-duration-seconds=40", "--cidr=10.128.0.0/10"]);
        kwok.args(STAGES.map(|stage| format!("--config={}", options.stages.join(stage).display())));
        components.push(spawn("kwok", kwok.arg("--kubeconfig").arg(&kubeconfig))?);
        Ok(KwokCluster { api, _components: components, store, ca })
    }

    /// Creates the nodes and Deployments, and waits until every pod runs.
    pub async fn populate(&self, options: &KwokOptions) -> Result<()> {
        self.create("/api/v1/nodes", (0..options.nodes).map(node)).await?;
        self.create(DEPLOYMENTS, (0..options.deployments).map(deployment)).await?;
        self.await_pods().await
    }

    /// Takes the pods of one further Deployment through their whole life.
    pub async fn create_and_delete_deployment(&self, number: usize) -> Result<()> {
        self.api.post(DEPLOYMENTS, &deployment(number)).await?;
        self.await_pods().await?;
        self.api.delete(&format!("{DEPLOYMENTS}/app-{number}"), &json!({})).await?;
        let pods = format!("/api/v1/pods?labelSelector=app%3Dapp-{number}");
        poll::until("the pods to be deleted", POPULATE_LIMIT, Duration::from_secs(1), async || {
            ensure!(self.api.items(&pods).await?.is_empty(), "app-{number} still has pods");
            Ok(())
        })
        .await
    }

    pub async fn store_channel(&self) -> Result<Channel> {
        let client = self.ca.issue("observer");
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(std::fs::read(self.ca.ca())?))
            .identity(Identity::from_pem(std::fs::read(&client.cert)?, std::fs::read(&client.key)?));
        Ok(Endpoint::from_shared(self.store.url(0).to_owned())?.tls_config(tls)?.connect().await?)
    }

    async fn await_pods(&self) -> Result<()> {
        poll::until("all pods to run", POPULATE_LIMIT, Duration::from_secs(1), async || {
            let all = self.api.items(DEPLOYMENTS).await?;
            let waiting = all.iter().filter(|one| one["status"]["readyReplicas"] != one["spec"]["replicas"]).count();
            ensure!(waiting == 0, "{waiting} Deployments are not ready");
            Ok(())
        })
        .await
    }

    async fn create(&self, path: &str, objects: impl Iterator<Item = Value>) -> Result<()> {
        let post = async |object: Value| self.api.post(path, &object).await.map(drop);
        stream::iter(objects).map(post).buffer_unordered(8).try_collect().await
    }

    pub async fn restart_members(&mut self, pause: Duration) -> Result<()> {
        for member in &mut self.store.members {
            tokio::task::block_in_place(|| member.stop())?;
            member.spawn(|command| command)?;
            tokio::time::sleep(pause).await;
        }
        Ok(())
    }
}

fn node(number: usize) -> Value {
    let resources = json!({"cpu": "32", "memory": "256Gi", "pods": "110"});
    json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("node-{number}")},
        "status": {"allocatable": resources, "capacity": resources},
    })
}

fn deployment(number: usize) -> Value {
    let name = format!("app-{number}");
    let labels = json!({"app": name});
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {
            "replicas": REPLICAS, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "app", "image": "simulated"}]}},
        },
    })
}
