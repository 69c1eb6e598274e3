//! Runs the manual's commands for a backup, a restore and a change of address.

use anyhow::{Context, Result, ensure};

use super::manual;
use super::nodes::{FIRST, KubeadmTest, LIMIT, LOCAL_KUBECTL, NODES};
use crate::tools::run::wait_for;

const SNAPSHOT: &str = "/root/snapshot.db";

impl KubeadmTest {
    pub fn restore(&self) -> Result<()> {
        let [back_up] = manual::commands("Back up")?;
        let [stop, _example, restore, start] = manual::commands("Restore")?;
        self.write_config_map("in-backup")?;
        self.with_store(FIRST, &back_up)?;
        self.0.kubectl("deleting a ConfigMap").args(["delete", "configmap", "in-backup"]).run()?;
        self.write_config_map("after-backup")?;
        let revision = self.revision()?;
        self.distribute_snapshot()?;

        let peers = NODES.iter().map(|node| Ok(format!("{node}=https://{}:2380", self.address(node)?)));
        let cluster = peers.collect::<Result<Vec<_>>>()?.join(",");
        self.on_all(&stop)?;
        for node in NODES {
            self.sh(node, &format!("name={node} address={} cluster={cluster}\n{restore}", self.address(node)?))?;
        }
        self.on_all(&start)?;
        self.await_members(&NODES)?;

        ensure!(self.revision()? > revision, "the restore has lowered the revision, so clients could miss changes");
        self.write_config_map("after-restore")?;
        let list =
            format!("{LOCAL_KUBECTL} get configmap in-backup after-backup after-restore --ignore-not-found -o name");
        for found in self.on_all(&list)? {
            ensure!(found == "configmap/in-backup\nconfigmap/after-restore\n", "an API server has {found:?}");
        }
        self.run_pods("restored")
    }

    fn revision(&self) -> Result<u64> {
        Ok(self.with_store(FIRST, "etcdctl get / -w json | jq .header.revision")?.trim().parse()?)
    }

    fn distribute_snapshot(&self) -> Result<()> {
        let work = tempfile::tempdir()?;
        let file = work.path().join("snapshot.db");
        self.0.docker("fetching the snapshot").args(["cp", &format!("{FIRST}:{SNAPSHOT}")]).arg(&file).run()?;
        NODES[1..].iter().try_for_each(|node| {
            self.0.docker("copying the snapshot").arg("cp").arg(&file).arg(format!("{node}:{SNAPSHOT}")).run()
        })
    }

    pub fn change_address(&self) -> Result<()> {
        let original = self.address(NODES[2])?;
        // Docker assigns addresses from the start of its network.
        let unused = format!("{}.200", original.rsplit_once('.').context("the node has no IPv4 address")?.0);
        self.set_address(NODES[2], &unused)?;
        // Docker's DNS and the routes to the node's pods still have the original address.
        self.set_address(NODES[2], &original)
    }

    fn set_address(&self, name: &str, new: &str) -> Result<()> {
        let [_example, update] = manual::commands("Change the address of a node")?;
        let (old, other) = (self.address(name)?, self.address(FIRST)?);
        let readdress = format!(
            "network=$(ip -4 -o address show dev eth0 | awk '{{ print $4 }}') routes=$(ip -4 route show | grep via)
             ip address delete $network dev eth0
             ip address add {new}/${{network#*/}} dev eth0
             sed 's/^/route replace /' <<< \"$routes\" | ip -batch -"
        );
        self.sh(name, &readdress)?;
        self.with_store(name, &format!("name={name} old={old} new={new} other={other}\n{update}"))?;
        self.await_members(&NODES)?;
        self.sh(name, &format!("{LOCAL_KUBECTL} create configmap at-{new}"))?;
        // kubeadm finds the members by this annotation.
        let annotation = r"-o=jsonpath={.metadata.annotations.kubeadm\.kubernetes\.io/etcd\.advertise-client-urls}";
        wait_for("the annotation of the member's pod", LIMIT, || {
            let get = ["-n", "kube-system", "get", "pod", &format!("etcd-{name}"), annotation];
            let url = self.0.kubectl("reading the annotation").args(get).output()?;
            ensure!(url == format!("https://{new}:2379"), "it is {url}");
            Ok(())
        })
    }
}
