//! End-to-end test suites that use real processes, real clients and a real Kubernetes cluster.
//!
//! The suites do not build or provision anything. The local suite takes the paths of the programs, and the Kubernetes
//! suite takes a KUBECONFIG. A writer runs during every scenario and verifies each acknowledged write.

mod acks;
mod admin;
mod application;
mod bench;
mod chaos;
mod diagnosis;
mod explore;
mod hosted;
mod kube_apiserver;
mod kubernetes;
mod limits;
mod lives;
mod local;
mod members;
mod migration;
mod monitoring;
mod poll;
mod probe;
mod processes;
mod scenario;
mod soak;
mod switchover_load;
mod transfers;
mod upgrade;
mod write_loop;
mod writer;

use clap::{Parser, Subcommand};

#[derive(Parser, Debug)]
#[command(name = "quorate-e2e", about = "Runs end-to-end suites against built programs or a Kubernetes cluster")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Tests the lifecycle of a cluster in local mode: writes, leader failure, scaling, stop and restart
    Local(local::LocalSuiteArgs),
    /// Scrapes a cluster in local mode with a real Prometheus, and checks that every dashboard query and alert rule
    /// finds its series
    Monitoring(monitoring::MonitoringArgs),
    /// Runs the operator scenarios on the Kubernetes cluster that KUBECONFIG names; the chart must be installed
    Kubernetes(kubernetes::KubernetesArgs),
    /// Writes until it is stopped, records each acknowledgement with fsync, and then verifies all acknowledged writes
    Writer(writer::WriterArgs),
    /// Uses the client library with a mounted Secret, and reports every error
    Application(application::ApplicationArgs),
    /// Checks that the cluster has every write that a running writer has recorded as acknowledged
    Check(writer::CheckArgs),
    /// Stops a running writer
    StopWriter { stop_file: std::path::PathBuf },
    /// Moves money between clusters in transactions until it is stopped, and checks that the total does not change
    Transfers(transfers::TransfersArgs),
    /// Writes to and watches a primary cluster and its replica until it is stopped, then checks that no write or event
    /// was lost or repeated
    SwitchoverLoad(switchover_load::SwitchoverLoadArgs),
    /// Migrates between a real etcd and Quorate with `quoratectl migrate`, under load and while processes are killed
    Migration(migration::MigrationArgs),
    /// Explores the life of a member: lost, outdated and misplaced data directories, new addresses, restarts, pauses
    /// and partitions
    Lives(lives::LivesArgs),
    /// Injects faults, and checks that `quoratectl status` names them and that its remedies repair them
    Diagnosis(diagnosis::DiagnosisArgs),
    /// Explores members under cgroup memory limits and on small ext4 volumes; needs root
    Limits(limits::LimitsArgs),
    /// Runs members, the operator, an archiver and a follower with a constant amount of data, and checks that none of
    /// them grows
    Soak(soak::SoakArgs),
    /// Runs a hundred clusters under one operator, on the Kubernetes cluster that KUBECONFIG names; their members share
    /// one pod
    Hosted(hosted::HostedArgs),
    /// Runs members as processes, controlled by JSON lines on standard input (used by `hosted`)
    Host(hosted::host::HostArgs),
    /// Upgrades and rolls back members between the previous release and the current build, under load
    Upgrade(upgrade::rolling::RollingArgs),
    /// Checks that the current build opens the data, backups and repositories of an earlier release, or records those
    /// files as a fixture
    Fixture(upgrade::fixtures::FixtureArgs),
    /// Checks that the public names of a release (such as flags, metrics and API fields) still exist, or records the
    /// list of names
    PublicNames(upgrade::names::PublicNamesArgs),
    /// Installs from release files and upgrades the previous chart, on the Kubernetes cluster that KUBECONFIG names
    Install(upgrade::kubernetes::InstallArgs),
    /// Runs a benchmark (used by `cargo xtask bench`)
    Bench(Box<bench::BenchmarkArgs>),
    /// Puts load on an etcd-compatible cluster and prints rate and latency as JSON (used by `cargo xtask bench`)
    Load(bench::load::LoadArgs),
    /// Chooses the leader and applies cluster settings before a measurement (used by `cargo xtask bench`)
    Prepare(bench::prepare::PrepareArgs),
    /// Measures the put rate of the Rust client or of a plain gRPC stub (used by `cargo xtask bench clients`)
    PutLoad(bench::put_load::PutLoadArgs),
    /// Injects faults into real processes and verifies the client history (used by `cargo xtask chaos`)
    Chaos(chaos::ChaosArgs),
    /// Measures how long writes are unavailable when the leader fails (used by `cargo xtask bench failover`)
    Probe(probe::ProbeArgs),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    quorate_process::restrict_name_services();
    match Cli::parse().command {
        Command::Local(args) => local::run(args).await,
        Command::Monitoring(args) => monitoring::run(args).await,
        Command::Kubernetes(args) => kubernetes::run(args).await,
        Command::Writer(args) => writer::run(args).await,
        Command::Application(args) => application::run(args).await,
        Command::Check(args) => writer::check_now(args).await,
        Command::StopWriter { stop_file } => Ok(std::fs::write(stop_file, b"stop")?),
        Command::Transfers(args) => transfers::run(args).await,
        Command::SwitchoverLoad(args) => switchover_load::run(args).await,
        Command::Migration(args) => migration::run(args).await,
        Command::Lives(args) => lives::run(args).await,
        Command::Diagnosis(args) => diagnosis::run(args).await,
        Command::Limits(args) => limits::run(args).await,
        Command::Soak(args) => soak::run(args).await,
        Command::Hosted(args) => hosted::run(args).await,
        Command::Host(args) => hosted::host::run(args).await,
        Command::Upgrade(args) => upgrade::rolling::run(args).await,
        Command::Fixture(args) => upgrade::fixtures::run(args).await,
        Command::PublicNames(args) => upgrade::names::run(args).await,
        Command::Install(args) => upgrade::kubernetes::run(args).await,
        Command::Bench(args) => bench::run(&args),
        Command::Load(args) => bench::load::run(args).await,
        Command::Prepare(args) => bench::prepare::run(args).await,
        Command::PutLoad(args) => bench::put_load::run(args).await,
        Command::Chaos(args) => chaos::run(args).await,
        Command::Probe(args) => probe::run(args).await,
    }
}
