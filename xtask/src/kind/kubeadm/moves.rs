//! Moves the cluster between etcd and Quorate with examples/kubeadm/move-store.sh, including wrong and interrupted
//! commands.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::manual;
use super::nodes::{FIRST, KubeadmTest, LIMIT, LOCAL_KUBECTL, NODES};
use super::traffic::ApiTraffic;
use crate::kind::{STORE_REPOSITORY, STORE_TAG};
use crate::tools::run::wait_for;

/// The longest time for which no API server may accept writes.
const PAUSE_MAX: Duration = Duration::from_secs(30);
const COMMITTED: &str = "the move is already committed";

fn prepare_quorate() -> String {
    format!("move-store.sh prepare quorate {STORE_REPOSITORY}/etcd:{STORE_TAG}")
}

impl KubeadmTest {
    pub fn abort_move(&self) -> Result<()> {
        let (prepare, node) = (prepare_quorate(), NODES[1]);
        let files = "ls /var/lib/etcd; cat /etc/kubernetes/manifests/*";
        let before = self.sh(node, files)?;
        self.require_refusal(node, "move-store.sh switch", "not prepared")?;
        self.require_refusal(node, "move-store.sh prepare etcd", "already etcd")?;
        // The copy is incomplete, because the kubelet would restart the member for a valid one.
        self.sh(node, "cd /etc/kubernetes/manifests; grep component: etcd.yaml > etcd.yaml.backup")?;
        self.require_refusal(node, &prepare, "etcd.yaml.backup")?;
        self.sh(node, &format!("rm /etc/kubernetes/manifests/etcd.yaml.backup; {prepare}; {prepare}"))?;
        self.require_refusal(node, "move-store.sh switch", "only 1 of 3 nodes")?;
        self.on_all(&prepare)?;
        // Nothing may be committed until the command runs on every node.
        self.require_refusal(FIRST, "timeout 8 move-store.sh switch", "Waiting until switch runs on all 3 nodes")?;
        self.require_refusal(FIRST, "move-store.sh finish", "has not switched")?;
        self.sh(node, "move-store.sh abort")?;
        self.require_refusal(node, &prepare, "run abort on every node")?;
        self.on_all("move-store.sh abort; move-store.sh abort")?;
        ensure!(self.sh(node, files)? == before, "the aborted move has changed files on {node}");
        self.require_store("etcd")
    }

    pub fn move_to_quorate(&self) -> Result<()> {
        let traffic = ApiTraffic::start(self, "to-quorate")?;
        for node in NODES.iter().rev() {
            self.show(node, &prepare_quorate())?;
        }
        self.switch(&traffic)?;
        self.require_refusal(FIRST, "move-store.sh abort", COMMITTED)?;
        self.require_refusal(FIRST, &prepare_quorate(), COMMITTED)?;
        self.sh(FIRST, "move-store.sh switch")?;

        let rebooted = NODES[2];
        self.0.docker("rebooting a node").args(["restart", rebooted]).run()?;
        wait_for("the rebooted node", LIMIT, || self.sh(rebooted, &format!("{LOCAL_KUBECTL} get --raw /readyz")))?;
        traffic.start_writer(rebooted)?;
        self.sh(rebooted, "for seconds in 1 2 3 4; do timeout -s KILL $seconds move-store.sh finish || true; done")?;
        self.finish(traffic, "Quorate")?;
        let [_, in_pod] = manual::commands("Connect to a member")?;
        let script = format!("export KUBECONFIG=/etc/kubernetes/admin.conf\n{}", in_pod.replace("NODE", FIRST));
        wait_for("quoratectl in the pod", LIMIT, || self.with_store(FIRST, &script)).map(drop)
    }

    pub fn move_to_etcd(&self) -> Result<()> {
        let traffic = ApiTraffic::start(self, "to-etcd")?;
        for node in NODES {
            self.show(node, "move-store.sh prepare etcd")?;
        }
        self.switch(&traffic)?;
        self.finish(traffic, "etcd")
    }

    fn show(&self, node: &str, command: &str) -> Result<()> {
        eprint!("{node}# {command}\n{}", self.sh(node, &format!("{command} 2>&1"))?);
        Ok(())
    }

    fn switch(&self, traffic: &ApiTraffic<'_>) -> Result<()> {
        let (outputs, pause) = traffic.measure(|| self.on_all("move-store.sh switch 2>&1"))?;
        eprintln!("{}[kubeadm] during switch, {pause}", outputs.join("\n"));
        ensure!(pause.of_all <= PAUSE_MAX, "{pause}");
        Ok(())
    }

    fn finish(&self, traffic: ApiTraffic<'_>, store: &str) -> Result<()> {
        let (outputs, pause) = traffic.measure(|| self.on_all("move-store.sh finish 2>&1"))?;
        eprintln!("{}[kubeadm] during finish, {pause}", outputs.join("\n"));
        ensure!(pause.of_all <= PAUSE_MAX, "{pause}");
        self.on_all("move-store.sh finish")?;
        self.require_store(store)?;
        traffic.verify()?;
        // The preflight check runs the pause image as a Job, which the pause image of a locally built node does not
        // support.
        let upgrade = "kubeadm upgrade apply $(kubeadm version -o short) --yes --certificate-renewal=false \
                       --skip-phases preflight,kubelet-config,addon";
        self.sh(FIRST, upgrade)?;
        self.require_store(store)?;
        self.run_pods(&format!("on-{}", store.to_lowercase()))
    }

    /// Requires that every node runs only this store, and that the script has left no pod, unit, key or subdirectory.
    fn require_store(&self, store: &str) -> Result<()> {
        self.await_members(&NODES)?;
        let leftovers = "ls /etc/kubernetes/manifests /etc/systemd/system /var/lib/etcd | grep -E 'next|replaced|move-store' || true
                         ss -Hltn 'sport >= :12379 and sport <= :12382'
                         quoratectl get --prefix /move-store/ --keys-only";
        for node in NODES {
            let found = self.with_store(node, "quoratectl replica status > /dev/null && echo Quorate || echo etcd")?;
            ensure!(found.trim() == store, "{node} runs {found}");
            let found = self.with_store(node, leftovers)?;
            ensure!(found.is_empty(), "{node} still has:\n{found}");
        }
        Ok(())
    }
}
