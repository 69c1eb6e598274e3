//! The steps that kubeadm itself performs: joining, renewing certificates, upgrading and removing.

use anyhow::{Context, Result, ensure};

use super::nodes::{FIRST, KubeadmTest, LIMIT, NODES, PKI};
use crate::kind::{BUSYBOX, STORE_REPOSITORY, STORE_TAG, rig_file};
use crate::tools::run::wait_for;

const NEWER_TAG: &str = "99.0.0";
/// The tag of an image that has no `etcd` command.
const BROKEN_TAG: &str = "99.0.1";

impl KubeadmTest {
    fn reset(&self, node: &str) -> Result<()> {
        self.sh(node, "cp -r /etc/cni/net.d /root/; cp /var/lib/kubelet/config.yaml /root/kubelet.yaml; kubeadm reset --force; cp -r /root/net.d /etc/cni/")?;
        self.0.kubectl("deleting a node").args(["delete", "node", node]).run()
    }

    pub fn join(&self) -> Result<()> {
        NODES[1..].iter().try_for_each(|node| self.reset(node))?;
        self.join_nodes(&NODES[1..])
    }

    fn join_nodes(&self, nodes: &[&str]) -> Result<()> {
        let key =
            self.sh(FIRST, "kubeadm init phase upload-certs --upload-certs --config /kind/kubeadm.conf | tail -1")?;
        let join = self.sh(FIRST, "kubeadm token create --print-join-command")?;
        for node in nodes {
            // The API server's manifest mounts the audit policy, and a locally built node imports these images only on
            // a control plane.
            self.sh(
                node,
                "mkdir -p /etc/kubernetes/audit
                 printf 'apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: None}]' > /etc/kubernetes/audit/policy.yaml
                 [ ! -e /kind/images/control-plane.tar ] || ctr -n k8s.io images import /kind/images/control-plane.tar",
            )?;
            let (join, key) = (join.trim(), key.trim());
            self.sh(node, &format!("{join} --control-plane --certificate-key {key} --skip-phases preflight"))?;
        }
        self.await_members(&NODES)
    }

    pub fn renew(&self) -> Result<()> {
        let served = "openssl s_client -connect 127.0.0.1:2379 < /dev/null 2> /dev/null || true";
        let is_current = format!(
            "diff <(({served}) | openssl x509 -noout -serial) <(openssl x509 -noout -serial -in {PKI}/etcd/server.crt)"
        );
        for node in NODES {
            let process = self.sh(node, "pgrep -x etcd")?;
            self.sh(node, "for name in etcd-server etcd-peer etcd-healthcheck-client apiserver-etcd-client; do kubeadm certs renew $name; done")?;
            wait_for("the new certificate", LIMIT, || self.sh(node, &is_current))?;
            ensure!(self.sh(node, "pgrep -x etcd")? == process, "the member on {node} restarted");
        }
        self.await_members(&NODES)
    }

    /// Sets `imageTag` in the cluster's configuration, and gives that tag to `image` on every node.
    fn select_image(&self, image: &str, tag: &str) -> Result<()> {
        for node in NODES {
            self.sh(node, &format!("ctr -n k8s.io images tag --force {image} {STORE_REPOSITORY}/etcd:{tag}"))?;
        }
        let kubectl = "kubectl --kubeconfig /etc/kubernetes/admin.conf -n kube-system";
        let edit = format!(
            "{kubectl} get configmap kubeadm-config -o yaml | sed 's/imageTag: .*/imageTag: {tag}/' | {kubectl} replace -f -"
        );
        self.sh(FIRST, &edit).map(drop)
    }

    fn upgrade_node(&self, node: &str, timeout: &str) -> Result<String> {
        let config = format!(
            "apiVersion: kubeadm.k8s.io/v1beta4\nkind: UpgradeConfiguration\ntimeouts: {{upgradeManifests: {timeout}}}"
        );
        let upgrade =
            "kubeadm upgrade node phase control-plane --certificate-renewal=false --config /root/upgrade.yaml";
        self.sh(node, &format!("echo '{config}' > /root/upgrade.yaml; {upgrade} 2>&1"))
    }

    fn require_tag(&self, node: &str, tag: &str) -> Result<()> {
        self.sh(node, &format!("grep 'image: {STORE_REPOSITORY}/etcd:{tag}' /etc/kubernetes/manifests/etcd.yaml"))
            .map(drop)
    }

    pub fn upgrade(&self) -> Result<()> {
        self.select_image(&format!("{STORE_REPOSITORY}/etcd:{STORE_TAG}"), NEWER_TAG)?;
        for node in NODES {
            self.upgrade_node(node, "4m")?;
            self.require_tag(node, NEWER_TAG)?;
        }
        self.await_members(&NODES)
    }

    pub fn roll_back(&self) -> Result<()> {
        let node = NODES[1];
        self.select_image(BUSYBOX, BROKEN_TAG)?;
        let failure = self.upgrade_node(node, "40s").err().context("the upgrade to a broken image succeeded")?;
        ensure!(format!("{failure:#}").contains("rolled the state back"), "{failure:#}");
        self.require_tag(node, NEWER_TAG)?;
        self.select_image(&format!("{STORE_REPOSITORY}/etcd:{STORE_TAG}"), NEWER_TAG)?;
        self.await_members(&NODES)?;
        // If the cluster stays unavailable, kubeadm up to 1.36 also runs this copy. It must not replace the member's
        // newer files.
        self.sh(
            node,
            "cp -r $(ls -d /etc/kubernetes/tmp/kubeadm-backup-etcd-* | tail -1) /var/lib/etcd; pkill -x etcd; sleep 3",
        )?;
        self.await_members(&NODES)
    }

    pub fn remove(&self) -> Result<()> {
        self.reset(NODES[2])?;
        self.await_members(&NODES[..2])
    }

    pub fn replace(&self) -> Result<()> {
        self.remove()?;
        self.join_nodes(&NODES[2..])
    }

    /// Makes the removed node a cluster of its own, whose store is a member that kubeadm does not manage.
    pub fn external(&self) -> Result<()> {
        let script = rig_file("external-store.sh")?.replace("@IMAGE@", &format!("{STORE_REPOSITORY}/etcd:{STORE_TAG}"));
        self.sh(NODES[2], &script).map(drop)
    }
}
