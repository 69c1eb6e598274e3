//! The mistakes of a first start: members that start late and in any order, a member that has run alone, and an address
//! that a retired cluster still calls.

use std::time::Instant;

use anyhow::{Result, ensure};
use quorate_testbed::{LOOPBACK, MemberPorts, TestbedMember, initial_cluster};

use super::{LifeExplorer, MEMBERS, SETTLE_LIMIT, TWO_CLUSTERS};

impl LifeExplorer {
    /// Starts members that all list each other. A majority must have every feature before the last one starts.
    pub async fn start_initial_members(&mut self) -> Result<()> {
        let mut order = Vec::from_iter(0..MEMBERS);
        self.rng.shuffle(&mut order);
        let (last, has_run_alone) = (order[MEMBERS - 1], self.rng.u8(..3) == 0);
        self.history.push(format!("start in the order {order:?}; the last has run alone: {has_run_alone}"));
        if has_run_alone {
            self.rig.start(last, &initial_cluster([&self.rig.members[last]]), Vec::new())?;
            self.write_outside(last).await?;
            self.oracle.excused = Some(last);
            self.start(last)?;
        }
        for &at in &order[..MEMBERS - 1] {
            self.start(at)?;
            self.observe_for(0..1_500).await?;
        }
        if has_run_alone || self.rng.bool() {
            let end = Instant::now() + SETTLE_LIMIT;
            while !self.observe().await?[order[0]] {
                ensure!(Instant::now() < end, "a majority of the initial members does not serve");
            }
            let (_, output) = self.rig.quoratectl(order[0], "role add first").await?;
            ensure!(!output.contains("cluster version"), "a new cluster lacks a feature: {output}");
        }
        if !has_run_alone {
            return self.start(last);
        }
        self.await_two_clusters(last).await?;
        self.rig.replace_directory(last, None)?;
        self.oracle.excused = None;
        self.start_with(last, &["--initial-cluster-state=existing".to_owned()])
    }

    /// Runs and stops an earlier cluster that has a member at the first member's address. Returns its other member.
    pub async fn retire_cluster(&mut self) -> Result<TestbedMember> {
        self.history.push("retire a cluster that has the address of m0".to_owned());
        let mut retired = TestbedMember::new(&self.node, self.rig.dir.path(), "retired", LOOPBACK, MemberPorts::free());
        let initial = initial_cluster([&self.rig.members[0], &retired]);
        retired.set_flags(&initial, ["--log-segment-bytes=1048576"]);
        retired.spawn(|command| command)?;
        self.rig.start(0, &initial, Vec::new())?;
        self.write_outside(0).await?;
        retired.kill();
        self.rig.replace_directory(0, None)?;
        Ok(retired)
    }

    /// Lets the member of a retired cluster call the first member, which has data by now and must keep serving.
    pub async fn call_from(&mut self, mut retired: TestbedMember) -> Result<()> {
        retired.spawn(|command| command)?;
        self.await_two_clusters(0).await?;
        retired.kill();
        self.rig.mark_log(0);
        Ok(())
    }

    /// Writes a key that the oracle does not know, to a cluster that it does not observe.
    async fn write_outside(&mut self, at: usize) -> Result<()> {
        let end = Instant::now() + SETTLE_LIMIT;
        while !self.rig.quoratectl(at, "put outside v").await?.0 {
            ensure!(Instant::now() < end, "m{at} does not serve its earlier cluster");
        }
        Ok(())
    }

    async fn await_two_clusters(&mut self, at: usize) -> Result<()> {
        let end = Instant::now() + SETTLE_LIMIT;
        while !self.rig.log_since_mark(at).contains(TWO_CLUSTERS) {
            ensure!(Instant::now() < end, "m{at} does not report the other cluster");
            self.observe().await?;
        }
        Ok(())
    }
}
