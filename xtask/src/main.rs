//! The entry point for developers and CI: `cargo xtask …`.
//!
//! xtask only decides what to run and reports the results. Cargo, the workspace's programs and third-party tools do the work. xtask
//! must stay quick to compile, so it uses no async runtime and no Kubernetes client.

mod baseline;
mod bench;
mod build;
mod chaos;
mod chores;
mod clients;
mod cmd;
mod compatibility;
mod conformance;
mod console;
mod ecosystem;
mod fuzz;
mod guard_mutants;
mod kind;
mod linearizability;
mod mutants;
mod release;
mod suite;
mod test;
mod tools;
mod up;

use clap::{Args, CommandFactory, Parser, Subcommand};

#[derive(Parser, Debug)]
#[command(
    name = "cargo xtask",
    bin_name = "cargo xtask",
    about = "Build, run, test and measure Quorate",
    long_about = "Build, run, test and measure Quorate.\n\nThe two to know:\n  cargo xtask up     a live three-member cluster on this machine\n  cargo xtask test   everything a change must pass"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Builds both programs and runs examples/orders.yaml as a live cluster: local processes, or kind with --kubernetes
    Up(up::UpArgs),
    /// Removes the cluster that `up --kubernetes` created
    Down,
    /// Builds `kubectl-quorate`, the kubectl plugin, and prints where it is
    Plugin(chores::PluginArgs),
    /// Runs every check that a change must pass: formatting, lints, unit and script tests, simulations, and tests with real processes
    /// and on kind
    Test(test::TestArgs),
    /// Runs only the end-to-end suites
    E2e(suite::E2eArgs),
    /// Runs the whole-cluster simulation with a range of seeds; further flags are passed to quorate-sim (`cargo xtask sim -- --help`)
    Sim(PassArgs),
    /// Applies each known bug in e2e/mutants.txt to a copy of the source and checks that a test detects it
    Mutants(mutants::MutantsArgs),
    /// Runs coverage-guided fuzzing on the code that decodes data from peers and disks
    Fuzz(fuzz::FuzzArgs),
    /// Injects process, network, power and disk faults into real members, and checks the history of client operations; needs root
    Chaos(chaos::ChaosCommandArgs),
    /// Benchmarks three members against etcd, or against another build of quorate-node (--against), and prints ratios
    Bench(bench::BenchArgs),
    /// Runs third-party suites and kube-apiserver against etcd and Quorate, and explains every difference
    Conformance(conformance::ConformanceArgs),
    /// Rewrites generated files: protobuf code, CRDs, golden objects and reference pages
    #[command(alias = "crds")]
    Generate,
    /// Builds the release files: programs, image, chart, manifests, client packages, SBOM and signed checksums
    Release(release::ReleaseArgs),
    /// Regenerates the fixtures of an earlier version by building and running it
    Fixtures {
        /// The version, such as 0.4, or its short commit
        release: String,
    },
    /// Regenerates docs/console.png, the screenshot of the web console in the README
    Screenshot,
    /// Checks formatting and lints without building
    Verify,
    /// Formats the code and applies automatic lint fixes
    Fix,
    /// Installs third-party tools into the cache and prints their paths
    Tools(tools::command::ToolsArgs),
    /// Starts only the kind cluster, without installing Quorate
    #[command(hide = true)]
    Kind,
    /// Prints a completion script for a shell
    Completions { shell: clap_complete::Shell },
}

#[derive(Args, Debug)]
struct PassArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

fn main() -> anyhow::Result<()> {
    match Cli::parse().command {
        Command::Up(args) => up::up(&args),
        Command::Down => kind::down(),
        Command::Plugin(args) => chores::plugin(&args),
        Command::Test(args) => test::test(&args),
        Command::E2e(args) => suite::e2e(&args),
        Command::Sim(pass) => chores::sim(&pass.args),
        Command::Mutants(args) => mutants::mutants(&args),
        Command::Fuzz(args) => fuzz::fuzz(&args),
        Command::Chaos(args) => chaos::chaos(&args),
        Command::Bench(args) => bench::bench(&args),
        Command::Conformance(args) => conformance::conformance(&args),
        Command::Generate => chores::generate(),
        Command::Release(args) => release::release(&args),
        Command::Fixtures { release } => compatibility::record_fixtures(&release),
        Command::Screenshot => console::screenshot(),
        Command::Verify => chores::verify(),
        Command::Fix => chores::fix(),
        Command::Tools(args) => tools::command::install(&args),
        Command::Kind => suite::kind_cluster().map(|cluster| println!("KUBECONFIG={}", cluster.kubeconfig.display())),
        Command::Completions { shell } => {
            clap_complete::generate(shell, &mut Cli::command(), "cargo-xtask", &mut std::io::stdout());
            Ok(())
        }
    }
}
