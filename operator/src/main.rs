//! The `quorate-operator` executable.

#[cfg(feature = "jemalloc")]
mod allocator;

use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{CommandFactory, Parser};
use quorate_operator::args::{Cli, Command, RunArgs};
use quorate_operator::local::{self, LocalArgs};
use quorate_process::Log;
use tracing_subscriber::EnvFilter;

fn main() -> ExitCode {
    quorate_process::prepare();
    // The libraries that connect to members and to the API server take their key exchange groups from this provider.
    let _ = quorate_trust::provider().install_default();
    let command = Cli::parse().command;
    let log = quorate_process::log();
    let code = match run_command(command, &log) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log.say(&format!("quorate-operator: {error:#}"));
            ExitCode::FAILURE
        }
    };
    log.finish();
    code
}

fn run_command(command: Command, log: &Log) -> Result<()> {
    match command {
        Command::Run(args) => run(args, log),
        Command::Local(args) => run_local(args, log),
        Command::Crd => {
            let documents: Vec<String> = quorate_api::definitions().into_iter().map(|crd| crd.yaml).collect();
            Ok(quorate_process::print(&documents.join("---\n"))?)
        }
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "quorate-operator", &mut script);
            Ok(quorate_process::print(&String::from_utf8(script)?)?)
        }
    }
}

#[cfg(not(feature = "kubernetes"))]
fn run(_: RunArgs, _: &Log) -> Result<()> {
    anyhow::bail!(
        "this build supports only local mode; build quorate-operator with its default features to run on Kubernetes"
    )
}

#[cfg(feature = "kubernetes")]
fn run(args: RunArgs, log: &Log) -> Result<()> {
    let is_terminal = std::io::stderr().is_terminal();
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter("info")?).with_writer(log.clone());
    let subscriber = subscriber.with_ansi(is_terminal).log_internal_errors(false);
    if args.log_json {
        subscriber.json().init()
    } else {
        subscriber.init()
    }
    quorate_operator::kubernetes::run(args)
}

fn run_local(args: LocalArgs, log: &Log) -> Result<()> {
    if std::io::stdout().is_terminal() {
        // Log to a file, because the status table occupies the terminal.
        std::fs::create_dir_all(&args.data_dir)
            .with_context(|| format!("--data-dir {}: cannot create the directory", args.data_dir.display()))?;
        let file = std::fs::File::options().create(true).append(true).open(args.data_dir.join("operator.log"))?;
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter("info")?).with_ansi(false);
        subscriber.with_writer(Log::to(file)).log_internal_errors(false).init();
    } else {
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter("warn")?);
        subscriber.with_writer(log.clone()).log_internal_errors(false).init();
    }
    local::run(args)
}

fn filter(default: &str) -> Result<EnvFilter> {
    match std::env::var("QUORATE_LOG") {
        Ok(text) => EnvFilter::try_new(&text).with_context(|| format!("QUORATE_LOG is {text:?}")),
        Err(_) => Ok(EnvFilter::new(default)),
    }
}
