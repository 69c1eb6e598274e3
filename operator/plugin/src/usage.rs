//! `kubectl quorate du` and `top`, which run the `quoratectl` commands of the same names.

use anyhow::Result;
use clap::Args;
use quorate_ctl::{DuArgs, Quoratectl, TopArgs};

use crate::undo::CallerArgs;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  kubectl quorate du orders                           the largest prefixes, and what else counts towards the quota
  kubectl quorate du orders shop/ --sort history      where history accumulates under a prefix
  kubectl quorate du orders --kubernetes --depth 2    Kubernetes objects by resource and namespace")]
pub struct DuCommand {
    /// Name of the cluster
    pub cluster: String,
    #[command(flatten)]
    caller: CallerArgs,
    #[command(flatten)]
    args: DuArgs,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  kubectl quorate top orders                            the last minute, by number of requests
  kubectl quorate top orders --sort keys --window 5m    the clients that visit the most keys")]
pub struct TopCommand {
    /// Name of the cluster
    pub cluster: String,
    #[command(flatten)]
    caller: CallerArgs,
    #[command(flatten)]
    args: TopArgs,
}

impl DuCommand {
    pub fn command(&self) -> Result<Quoratectl> {
        let (connection, format) = self.caller.clone().settings()?;
        Ok(Quoratectl::du(self.args.clone(), connection, format))
    }
}

impl TopCommand {
    pub fn command(&self) -> Result<Quoratectl> {
        let (connection, format) = self.caller.clone().settings()?;
        Ok(Quoratectl::top(self.args.clone(), connection, format))
    }
}
