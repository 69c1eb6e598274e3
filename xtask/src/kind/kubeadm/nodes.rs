//! Installs programs on the nodes, and runs commands there.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::manual;
use crate::cmd::{Programs, in_parallel, root};
use crate::kind::{KindCluster, KindSlot, STORE_REPOSITORY, STORE_TAG, copy_stripped};
use crate::tools::{self, run::wait_for};

pub const LIMIT: Duration = Duration::from_secs(240);
pub const SLOT: KindSlot = KindSlot::Test;
pub const NODES: [&str; 3] = SLOT.nodes();
pub const FIRST: &str = NODES[0];
pub const PKI: &str = "/etc/kubernetes/pki";
/// kubectl on a node, connected to that node's own API server.
pub const LOCAL_KUBECTL: &str =
    "kubectl --kubeconfig /etc/kubernetes/admin.conf --server https://localhost:6443 --request-timeout 30s";

pub struct KubeadmTest(pub KindCluster);

impl KubeadmTest {
    /// Gives every node the images of both stores, and the programs that the manual uses.
    pub fn install(&self, programs: &Programs) -> Result<()> {
        let work = tempfile::tempdir()?;
        let (image, ctl) = (work.path().join("quorate.tar"), work.path().join("quoratectl"));
        crate::release::kubeadm_image(programs, STORE_REPOSITORY, STORE_TAG, &image)?;
        self.0.load_archive(&image)?;
        self.0.load_archive(&SLOT.store_dir().join("image/store.tar"))?;
        copy_stripped(&programs.dir.join("quoratectl"), &ctl)?;
        let scripts = ["examples/kubeadm/move-store.sh", "e2e/rig/api-writer.sh"].map(|script| root().join(script));
        for program in [ctl, tools::etcdctl()?, tools::etcdutl()?].iter().chain(&scripts) {
            for node in NODES {
                let copy = self.0.docker("copying a program").args(["cp", "--follow-link"]).arg(program);
                copy.arg(format!("{node}:/usr/local/bin/")).run()?;
            }
        }
        Ok(())
    }

    pub fn sh(&self, node: &str, script: &str) -> Result<String> {
        let exec =
            self.0.docker(format!("{node}: {script}")).args(["exec", node, "bash", "-euo", "pipefail", "-c", script]);
        exec.limit(2 * LIMIT.as_secs()).output()
    }

    /// Runs a script on all nodes at the same time.
    pub fn on_all(&self, script: &str) -> Result<Vec<String>> {
        in_parallel(NODES.len(), NODES, |node| self.sh(node, script))
    }

    /// Requires that a script fails, and prints `message`.
    pub fn require_refusal(&self, node: &str, script: &str, message: &str) -> Result<()> {
        let output = self.sh(node, &format!("! {script} 2>&1")).context("the command was not refused")?;
        ensure!(output.contains(message), "`{script}` did not print {message:?}:\n{output}");
        Ok(())
    }

    /// Runs a script with the manual's variables, which connect quoratectl and etcdctl to the node's member.
    pub fn with_store(&self, node: &str, script: &str) -> Result<String> {
        let [variables, _] = manual::commands("Connect to a member")?;
        self.sh(node, &format!("{variables}\n{script}"))
    }

    pub fn address(&self, node: &str) -> Result<String> {
        let address = self.sh(node, "ip -4 -o address show dev eth0 | awk -F '[ /]+' '{ print $4 }'")?;
        Ok(address.trim().to_owned())
    }

    /// Waits until exactly these nodes have a member, each member is a ready voter on kubeadm's ports, and each API
    /// server is ready.
    pub fn await_members(&self, nodes: &[&str]) -> Result<()> {
        wait_for("the members", LIMIT, || {
            let members = self.with_store(FIRST, "quoratectl member list")?;
            ensure!(members.lines().count() == nodes.len(), "{members}");
            for node in nodes {
                let address = self.address(node)?;
                let line = format!(" {node} voter https://{address}:2380 https://{address}:2379\n");
                ensure!(members.contains(&line), "{members}");
                self.sh(
                    node,
                    &format!("curl -fsS -m 5 http://127.0.0.1:2381/readyz; {LOCAL_KUBECTL} get --raw /readyz"),
                )?;
            }
            Ok(())
        })
    }

    pub fn write_config_map(&self, name: &str) -> Result<()> {
        let manifest = format!(r#"{{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {{"name": "{name}"}}}}"#);
        self.0.kubectl("writing a ConfigMap").args(["apply", "-f", "-"]).input(manifest).run()
    }
}
