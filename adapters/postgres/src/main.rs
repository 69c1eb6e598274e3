//! Makes a PostgreSQL database a participant in Quorate's two-phase commit.
//!
//! All state is in the database, so several adapters can serve it and any of them can be killed at any time.
//! [`ledger`] implements the protocol; `docs/develop/participants.md` specifies it.

mod config;
mod connector;
mod database;
mod error;
mod ledger;
mod parameters;
mod pool;
mod recovery;
mod server;
mod service;
mod statements;
mod text;
mod tls;
mod url;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Result;
use clap::{Parser, Subcommand, ValueEnum};
use quorate_commit::TransactionId;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use crate::config::AdapterConfig;
use crate::ledger::Ledger;

/// Lets a PostgreSQL database take part in Quorate transactions
#[derive(Parser, Debug)]
#[command(version)]
struct Cli {
    /// The YAML configuration file
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_POSTGRES_CONFIG")]
    #[arg(default_value = "/etc/quorate-postgres/config.yaml")]
    config: PathBuf,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Serve coordinators (the default)
    Serve,
    /// Check the configuration, certificates, database settings, statements and the connections to clusters
    Check,
    /// List the prepared transactions and their ages
    List,
    /// Finish a prepared transaction when no cluster has a record of its outcome
    Resolve {
        /// The transaction ID, as `list` prints it
        id: TransactionId,
        /// The outcome that the other participants applied
        decision: ForcedOutcome,
        /// Confirm that the coordinator was destroyed, and proceed without its response
        #[arg(long)]
        coordinator_is_gone: bool,
    },
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum ForcedOutcome {
    Commit,
    Abort,
}

#[tokio::main]
async fn main() -> ExitCode {
    let cli = Cli::parse();
    quorate_process::prepare();
    let log = quorate_process::log();
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_writer(log.clone()).init();
    let result = run(cli).await.inspect_err(|error| log.say(&format!("quorate-postgres: {error:#}")));
    log.finish();
    if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn run(cli: Cli) -> Result<()> {
    let config = Arc::new(AdapterConfig::load(&cli.config)?);
    let ledger = Arc::new(Ledger::new(&config));
    match cli.command.unwrap_or(Command::Serve) {
        Command::Serve => serve(config, ledger).await?,
        Command::Check => {
            config.tls.as_ref().map(tls::check_files).transpose()?;
            ledger.check_statements().await?;
            recovery::check_clusters(&config).await?;
            let names: Vec<&str> = config.statements.keys().map(String::as_str).collect();
            quorate_process::print(&format!("the configuration is valid; statements: {}\n", names.join(", ")))?;
        }
        Command::List => {
            for (id, age) in ledger.prepared().await? {
                quorate_process::print(&format!("{id}\t{}s\n", age.as_secs()))?;
            }
        }
        Command::Resolve { id, decision, coordinator_is_gone } => {
            let commit = decision == ForcedOutcome::Commit;
            recovery::resolve(&config, &ledger, id, commit, coordinator_is_gone).await?;
            quorate_process::print(&format!("{id} {}\n", ledger::outcome_name(commit)))?;
        }
    }
    Ok(())
}

async fn serve(config: Arc<AdapterConfig>, ledger: Arc<Ledger>) -> Result<()> {
    if let Err(error) = ledger.check_statements().await {
        // If any transaction is prepared, start even though a configured statement is invalid. The prepared transaction
        // may be blocking the schema migration that the statement needs, so the adapter must accept its commit or
        // abort.
        if !ledger.prepared().await.is_ok_and(|prepared| !prepared.is_empty()) {
            return Err(error.into());
        }
        tracing::error!("{error}; starting anyway to finish the prepared transactions");
    }
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = server::serve(config.clone(), ledger.clone()) => result?,
        () = recovery::run(&config, &ledger) => {}
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    Ok(())
}
