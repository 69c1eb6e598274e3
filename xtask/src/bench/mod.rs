//! `cargo xtask bench`: how fast the members are, beside others and by what is asked of them.

mod archive;
mod auth;
mod backup;
mod beside;
mod clients;
mod cluster;
mod control_plane;
mod costs;
mod load;

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::{Args, Subcommand};

use crate::suite::PROGRAMS;
use crate::{chaos, cmd};
use costs::{CostArgs, levels, policies};

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BenchArgs {
    #[command(subcommand)]
    what: Option<Subject>,
    /// Rounds of each row; medians are told
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Length of one round [default: 3, with --policies and --levels 1]
    #[arg(long)]
    seconds: Option<f64>,
    /// Concurrent clients, one row each
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 256])]
    clients: Vec<usize>,
    /// Compare with this build of quorate-node, such as one of an older commit, instead of with etcd
    #[arg(long, value_name = "PROGRAM")]
    against: Option<PathBuf>,
    /// Take quorate-node and quorate-e2e from this directory instead of building them
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Also write the table to this file
    #[arg(long)]
    out: Option<PathBuf>,
    #[command(flatten)]
    costs: CostArgs,
}

#[derive(Subcommand, Debug)]
enum Subject {
    /// The cost and lag of log archiving under load, and the speed of replay
    Archive(archive::ArchiveBenchOptions),
    /// Put latency and member memory during a backup, compared with the same load alone
    Backup(backup::BackupBenchOptions),
    /// Put throughput with and without authentication, and put latency during concurrent logins
    Auth(auth::AuthBenchOptions),
    /// How long nothing can be written when a leader is killed, moved or stopped, beside etcd; needs root
    Failover(chaos::FailoverArgs),
    /// The put rate of the Rust and Go clients, compared with a plain stub and with etcd's client
    Clients(clients::ClientBenchOptions),
    /// Large lists, sorted scans, many watchers and memory per key, compared with etcd
    ControlPlane(control_plane::ControlPlaneOptions),
}

impl BenchArgs {
    fn programs(&self) -> Result<cmd::Programs> {
        programs_in(self.programs.as_deref())
    }
}

fn programs_in(dir: Option<&Path>) -> Result<cmd::Programs> {
    match dir {
        Some(dir) => Ok(cmd::Programs { dir: dir.to_owned(), is_static: false }),
        None => cmd::release_programs(&PROGRAMS),
    }
}

pub fn bench(args: &BenchArgs) -> Result<()> {
    match &args.what {
        Some(Subject::Archive(options)) => return archive::run(options),
        Some(Subject::Backup(options)) => return backup::run(options),
        Some(Subject::Auth(options)) => return auth::run(options),
        Some(Subject::Failover(args)) => return chaos::failover(args),
        Some(Subject::Clients(options)) => return clients::run(options),
        Some(Subject::ControlPlane(options)) => return control_plane::run(options),
        None => {}
    }
    if args.costs.redraw {
        return costs::redraw();
    }
    if !args.costs.is_asked() {
        return beside::run(args);
    }
    if args.costs.policies {
        policies::run(args)?;
    }
    if args.costs.levels {
        levels::run(args)?;
    }
    Ok(())
}
