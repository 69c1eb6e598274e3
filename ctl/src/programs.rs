//! The entry points of the three programs. They are not generic or async, so that every command is compiled only once,
//! in this crate.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;

use crate::backup::{self, BackupCommand};
use crate::tx::program::QuorateTx;
use crate::{ConnectionArgs, OutputFormat, Quoratectl, etcdctl};

const BACKUP_HELP: &str = "\
Examples:
  quorate-backup create --repository s3://backups/orders --keep 7
  quorate-backup restore --repository s3://backups/orders
  quorate-backup save orders.db
  quorate-backup save /backups --keep 7
  quorate-backup save --data-dir /var/lib/quorate orders.db
  quorate-backup check orders.db
  quorate-backup --endpoints http://10.0.2.1:2379 restore orders.db

A backup is an etcd snapshot that also holds settings, registers and open transactions. etcd's tools save and read
the same file, and `restore` accepts snapshots of etcd. Older versions of keys are not restored.";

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

impl Quoratectl {
    /// Parses a command line, or prints the error or the help and exits. `is_set` reports which of etcdctl's
    /// environment variables apply.
    pub fn parse_or_exit(args: Vec<OsString>, is_set: fn(&str) -> bool) -> Quoratectl {
        let parsed = etcdctl::parse(args, is_set).unwrap_or_else(|error| error.exit());
        parsed.warning.as_deref().into_iter().for_each(quorate_process::note);
        parsed.command
    }
}

#[tokio::main(flavor = "current_thread")]
pub async fn ctl_main() -> ExitCode {
    quorate_process::restrict_name_services();
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    Quoratectl::parse_or_exit(std::env::args_os().collect(), is_set).run().await
}
