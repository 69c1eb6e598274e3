//! The `replica switchover` command.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use quorate_follower::{SwitchoverEnd, SwitchoverOptions, switch_over};
use serde_json::json;

use super::args::{ReplicaSourceArgs, replica_config};
use crate::invocation::Invocation;
use crate::output::hex;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args, Debug)]
pub struct SwitchoverArgs {
    /// Switch over even if the source has registers, which are not replicated
    #[arg(long)]
    pub leave_registers: bool,
    /// Cancel the switchover if the replica takes longer than this to catch up, or if writes are paused for longer than
    /// this
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = quorate_units::duration::parse)]
    pub timeout: Duration,
    /// Cancel an interrupted switchover, so that the source is the primary again
    #[arg(long, conflicts_with = "leave_registers")]
    pub cancel: bool,
    #[command(flatten)]
    pub source: ReplicaSourceArgs,
}

impl From<ReplicaSourceArgs> for SwitchoverArgs {
    fn from(source: ReplicaSourceArgs) -> SwitchoverArgs {
        SwitchoverArgs { leave_registers: false, timeout: DEFAULT_TIMEOUT, cancel: false, source }
    }
}

impl SwitchoverArgs {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result<()> {
        let source = self.source.config()?;
        let successor = replica_config(&invocation.connection, Some(&source))?;
        let SwitchoverArgs { leave_registers, timeout, cancel, .. } = *self;
        match switch_over(source, successor, SwitchoverOptions { leave_registers, timeout, cancel }).await? {
            SwitchoverEnd::Cancelled { primary } => {
                invocation.print([format!("cluster {primary:x} is the primary")], json!({"primary": hex(primary)}))
            }
            SwitchoverEnd::Completed { primary, replica, pause } => {
                let mut lines =
                    vec![format!("cluster {primary:x} is the primary, and cluster {replica:x} is its replica")];
                lines.extend(pause.map(|pause| format!("writes were paused for {} ms", pause.as_millis())));
                lines.push(format!("keep `quoratectl replica follow` running for cluster {replica:x}"));
                let seconds = pause.map(|pause| pause.as_secs_f64());
                invocation
                    .print(lines, json!({"primary": hex(primary), "replica": hex(replica), "pause_seconds": seconds}))
            }
        }
    }
}
