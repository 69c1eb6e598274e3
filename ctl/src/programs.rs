//! The entry points of the three programs. They are not generic or async, so that every command is compiled only once, in this crate.

use std::process::ExitCode;

use clap::Parser;
use clap::error::{ContextKind, ContextValue};

use crate::backup::{self, BackupCommand};
use crate::tx::program::QuorateTx;
use crate::{ConnectionArgs, OutputFormat, Quoratectl};

const BACKUP_HELP: &str = "\
Examples:
  quorate-backup create --repository s3://backups/orders --keep 7
  quorate-backup restore --repository s3://backups/orders
  quorate-backup save orders.db
  quorate-backup save /backups --keep 7
  quorate-backup save --data-dir /var/lib/quorate orders.db
  quorate-backup check orders.db
  quorate-backup --endpoints http://10.0.2.1:2379 restore orders.db

A backup is an etcd snapshot that also holds settings, registers and open transactions. `etcdctl snapshot save` writes
the same file, `etcdutl` reads it, and `restore` accepts snapshots of etcd. Older versions of keys are not restored.";

/// Saves and restores the keys of a cluster.
#[derive(Parser, Debug)]
#[command(name = "quorate-backup", version, after_help = BACKUP_HELP)]
struct BackupArgs {
    /// Output format
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "simple")]
    write_out: OutputFormat,
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    command: BackupCommand,
}

#[tokio::main(flavor = "current_thread")]
pub async fn backup_main() -> ExitCode {
    quorate_process::restrict_name_services();
    let args = BackupArgs::parse();
    match backup::run(&args.command, &args.connection, args.write_out).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quorate-backup: {error:#}");
            ExitCode::FAILURE
        }
    }
}

#[tokio::main(flavor = "current_thread")]
pub async fn tx_main() -> ExitCode {
    quorate_process::restrict_name_services();
    QuorateTx::parse().run().await
}

#[tokio::main(flavor = "current_thread")]
pub async fn ctl_main() -> ExitCode {
    quorate_process::restrict_name_services();
    Quoratectl::try_parse().unwrap_or_else(|error| with_equivalent(error).exit()).run().await
}

/// Commands of etcdctl that have another name here.
const EQUIVALENTS: [(&str, &str); 4] =
    [("endpoint", "status"), ("snapshot", "backup"), ("version", "--version"), ("make-mirror", "replica")];

fn with_equivalent(mut error: clap::Error) -> clap::Error {
    let given = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
    if let Some((_, ours)) = EQUIVALENTS.iter().find(|(theirs, _)| given.as_deref() == Some(theirs)) {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::String((*ours).to_owned()));
    }
    error
}
