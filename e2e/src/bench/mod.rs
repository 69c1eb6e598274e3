//! The benchmarks of `cargo xtask bench`, and the load generators and the relay that they start.

mod archive;
mod auth;
mod backup;
mod beside;
mod clients;
mod cluster;
mod contention;
mod control_plane;
mod costs;
mod du;
mod go_client;
mod large_store;
pub mod load;
mod measure;
pub mod prepare;
mod programs;
pub mod put_load;
mod quota;
pub mod relay;
mod replica;
mod request_records;
mod transactions;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};

use costs::{CostArgs, levels, policies};
use programs::BenchPrograms;

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BenchmarkArgs {
    #[command(subcommand)]
    what: Option<Subject>,
    /// Rounds for each row; the table shows medians
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Length of one round in seconds [default: 3, or 1 with --policies or --levels]
    #[arg(long)]
    seconds: Option<f64>,
    /// Numbers of concurrent clients; each number gives one table row
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 256])]
    clients: Vec<usize>,
    /// Operations to measure
    #[arg(long, value_delimiter = ',', default_values = beside::OPERATIONS, value_parser = beside::OPERATIONS)]
    operations: Vec<String>,
    #[command(flatten)]
    other: OtherServerArgs,
    /// Directory that contains the programs to measure [default: the directory of this program]
    #[arg(long, value_name = "DIR", global = true)]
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
    /// The put rate of the Rust and Go clients, compared with a plain stub and with etcd's client
    Clients(clients::ClientBenchOptions),
    /// The commit rate of transactions that compete for one key and one PostgreSQL row, compared with the same workload on two Quorate
    /// clusters
    Contention(contention::ContentionOptions),
    /// Large lists, sorted scans, many watchers and memory per key, compared with etcd
    ControlPlane(control_plane::ControlPlaneOptions),
    /// The duration of `quoratectl du` on stores with a million keys
    Du(du::DuBenchOptions),
    /// Puts, reads, watches and Kubernetes workloads through etcd's Go client with mutual TLS, compared with etcd
    GoClient(go_client::GoClientOptions),
    /// Put latency, elections and memory while a store of many gigabytes is checkpointed, restarted, replaced, backed up and restored
    LargeStore(large_store::LargeStoreOptions),
    /// The put rate with load accounting and limits, and with every write in the audit log, each compared with the rate without that
    /// feature
    RequestRecords(request_records::RecordBenchOptions),
    /// The cost of quotas, and the latency of one user while another exceeds its limits tenfold
    Quota(quota::QuotaBenchOptions),
    /// The lag of a replica behind a slow link, the replica's cost to the primary, and the write pause during a switchover
    Replica(replica::ReplicaBenchOptions),
    /// The latency of range reads while transactions across clusters write to their keys
    Transactions(transactions::TransactionBenchOptions),
}

/// The flags that select the server to compare against.
#[derive(Args, Debug)]
struct OtherServerArgs {
    /// Compare with this build of quorate-node instead of etcd; `cargo xtask bench` also accepts a release, such as 0.3
    #[arg(long, value_name = "PROGRAM")]
    against: Option<PathBuf>,
    /// The etcd to compare with; `cargo xtask bench` provides it
    #[arg(long, value_name = "PROGRAM", conflicts_with = "against")]
    etcd: Option<PathBuf>,
}

impl OtherServerArgs {
    fn program(&self) -> Result<&Path> {
        let program = self.against.as_deref().or(self.etcd.as_deref()).context("give --etcd or --against")?;
        ensure!(program.is_file(), "cannot compare with {}: no such file", program.display());
        Ok(program)
    }
}

pub fn run(args: &BenchmarkArgs) -> Result<()> {
    let programs = &BenchPrograms::new(args.programs.clone())?;
    match &args.what {
        Some(Subject::Archive(options)) => archive::run(options, programs),
        Some(Subject::Backup(options)) => backup::run(options, programs),
        Some(Subject::Auth(options)) => auth::run(options, programs),
        Some(Subject::Clients(options)) => clients::run(options, programs),
        Some(Subject::Contention(options)) => contention::run(options, programs),
        Some(Subject::ControlPlane(options)) => control_plane::run(options, programs),
        Some(Subject::Du(options)) => du::run(options, programs),
        Some(Subject::GoClient(options)) => go_client::run(options, programs),
        Some(Subject::LargeStore(options)) => large_store::run(options, programs),
        Some(Subject::RequestRecords(options)) => request_records::run(options, programs),
        Some(Subject::Quota(options)) => quota::run(options, programs),
        Some(Subject::Replica(options)) => replica::run(options, programs),
        Some(Subject::Transactions(options)) => transactions::run(options, programs),
        None if args.costs.redraw => costs::redraw(&args.costs),
        None if args.costs.policies || args.costs.levels => {
            if args.costs.policies {
                policies::run(args, programs)?;
            }
            if args.costs.levels {
                levels::run(args, programs)?;
            }
            Ok(())
        }
        None => beside::run(args, programs),
    }
}
