//! Tests Quorate as the store of kubeadm, with the procedures of docs/operate/control-plane.md and moving-kubeadm.md.
//!
//! The kind cluster starts with one stacked member of etcd. Its workers join as control-plane nodes, and the cluster
//! moves to Quorate. It moves back after the procedures for Quorate. A ConfigMap is written after each step, and all of
//! them must exist at the end.

use anyhow::Result;

use super::InitialStore;
use crate::cmd::Programs;
use crate::tools::run::{step, wait_for};

mod lifecycle;
mod manual;
mod moves;
mod nodes;
mod recovery;
mod traffic;

use nodes::{KubeadmTest, LIMIT, SLOT};

type KubeadmStep = fn(&KubeadmTest) -> Result<()>;

const STEPS: [(&str, KubeadmStep); 12] = [
    ("joining two control-plane nodes", KubeadmTest::join),
    ("aborting a move to Quorate", KubeadmTest::abort_move),
    ("moving to Quorate", KubeadmTest::move_to_quorate),
    ("renewing the certificates", KubeadmTest::renew),
    ("upgrading the store", KubeadmTest::upgrade),
    ("rolling back a failed upgrade", KubeadmTest::roll_back),
    ("restoring a backup", KubeadmTest::restore),
    ("changing the address of a node", KubeadmTest::change_address),
    ("replacing a control-plane node", KubeadmTest::replace),
    ("moving back to etcd", KubeadmTest::move_to_etcd),
    ("removing a control-plane node", KubeadmTest::remove),
    ("starting a control plane on an external store", KubeadmTest::external),
];

pub fn suite(programs: &Programs) -> Result<()> {
    super::down(SLOT)?;
    let test = KubeadmTest(super::up_with(SLOT, InitialStore::Etcd)?);
    test.install(programs)?;
    for (number, (what, run)) in STEPS.iter().enumerate() {
        step("kubeadm", what, || run(&test))?;
        wait_for("a write", LIMIT, || test.write_config_map(&format!("step-{number}")))?;
    }
    let written = (0..STEPS.len()).map(|number| format!("step-{number}"));
    test.0.kubectl("reading the ConfigMaps").args(["get", "configmaps"]).args(written).run()?;
    super::down(SLOT)
}
