//! The entry point for developers and CI: `cargo xtask …`.
//!
//! xtask only decides what to run and reports the results. Cargo, the workspace's programs and third-party tools do the
//! work. xtask must stay quick to compile, so it uses no async runtime and no Kubernetes client.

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
mod site;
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
    long_about = "Build, run, test and measure Quorate.\n\nThe two to know:\n  cargo xtask up     a live three-member cluster on this machine\n  cargo xtask test   the tests that need only Rust, a C compiler and make"
)]
struct Cli {
    /// Allow changes that need root, without asking: installing Debian packages, and running a private Docker engine
    /// for kind
    #[arg(long, global = true)]
    install: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Builds the programs and runs examples/orders.yaml as a live cluster: local processes, or kind with --kubernetes
    Up(up::UpArgs),
    /// Waits until `quoratectl` is built, and prints the variables that select it and the local cluster of `up`. Run it
    /// as `eval "$(cargo xtask env)"`
    Env,
    /// Removes the kind clusters that `up --kubernetes` and the tests have left running
    Down,
    /// Builds `kubectl-quorate`, the kubectl plugin, and prints where it is
    Plugin(chores::PluginArgs),
    /// Checks formatting and lints, and runs the unit tests, the simulator and real clusters. `--system` runs the tests
    /// that need other software
    Test(test::TestArgs),
    /// Runs only the end-to-end suites
    E2e(suite::E2eArgs),
    /// Runs the whole-cluster simulation with a range of seeds; further flags are passed to quorate-sim
    /// (`cargo xtask sim -- --help`)
    Sim(PassArgs),
    /// Applies each known bug in e2e/mutants.txt to a copy of the source and checks that a test detects it
    Mutants(mutants::MutantsArgs),
    /// Runs coverage-guided fuzzing on the code that decodes data from peers and disks
    Fuzz(fuzz::FuzzArgs),
    /// Injects process, network, power and disk faults into real members, and checks the history of client operations;
    /// needs root
    Chaos(chaos::ChaosCommandArgs),
    /// Benchmarks three members against etcd, or against another build of quorate-node (--against), and prints ratios
    Bench(bench::BenchArgs),
    /// Runs third-party suites and kube-apiserver against etcd and Quorate, and explains every difference
    Conformance(conformance::ConformanceArgs),
    /// Rewrites generated files: protobuf code, CRDs, golden objects and reference pages
    #[command(alias = "crds")]
    Generate,
    /// Builds the release files: programs, image, chart, manifests, client packages, manual, SBOM and signed checksums
    Release(release::ReleaseArgs),
    /// Renders the manual as a site with search in target/site
    Site,
    /// Regenerates the fixtures of the previous release by building and running it
    Fixtures,
    /// Regenerates docs/console.png, the screenshot of the web console in the README
    Screenshot,
    /// Checks formatting and lints without building
    Verify,
    /// Formats the code and applies automatic lint fixes
    Fix,
    /// Installs third-party tools into the cache and prints their paths
    Tools(tools::command::ToolsArgs),
    /// Starts only the kind cluster of the tests, without installing Quorate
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
    // Move the flag to the front, because some commands pass everything after their first argument on to another
    // program.
    let mut words: Vec<_> = std::env::args_os().collect();
    if words.extract_if(1.., |word| word == "--install").count() > 0 {
        words.insert(1, "--install".into());
    }
    let cli = Cli::parse_from(words);
    if cli.install {
        tools::host::grant_consent();
    }
    match cli.command {
        Command::Up(args) => up::up(&args),
        Command::Env => up::print_environment(),
        Command::Down => kind::KindSlot::ALL.into_iter().try_for_each(kind::down),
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
        Command::Site => site::site(),
        Command::Fixtures => compatibility::record_fixtures(),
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
