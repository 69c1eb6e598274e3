//! Installs a NetworkPolicy controller on the nodes, for the scenario that starts it.
//!
//! kind's published image enforces policies itself, with kube-network-policies. That needs a kernel with
//! `CONFIG_NFT_QUEUE`, so the locally built image uses kube-router, which needs only iptables and ipset.

use anyhow::{Context, Result};

use super::{KindCluster, LOAD_LIMIT_SECONDS, copy, copy_libraries, node_image};
use crate::cmd::root;
use crate::tools::{self, write};

impl KindCluster {
    pub fn install_network_policies(&self) -> Result<()> {
        if !node_image::ensure(&self.engine)?.local {
            return Ok(());
        }
        tools::apt(&[("ipset", "ipset")])?;
        let ipset = tools::found("ipset").context("ipset is not installed")?;
        let dir = tempfile::tempdir()?;
        let tree = dir.path().join("network-policies");
        copy(&tools::network_policies()?, &tree.join("controller"))?;
        copy(&ipset, &tree.join("host/ipset"))?;
        copy_libraries(&ipset, &tree.join("host"))?;
        for script in ["enforce", "ipset"] {
            copy(&root().join("e2e/rig/network-policies").join(script), &tree.join(script))?;
        }
        let kubeconfig = ["get", "kubeconfig", "--internal", "--name", self.slot.name()];
        write(&tree.join("kubeconfig"), self.kind("reading the kubeconfig").args(kubeconfig).output()?)?;
        self.slot.nodes().into_iter().try_for_each(|node| {
            let install = self.docker("installing the NetworkPolicy controller").arg("cp").arg(&tree);
            install.arg(format!("{node}:/opt")).limit(LOAD_LIMIT_SECONDS).run()
        })
    }
}
