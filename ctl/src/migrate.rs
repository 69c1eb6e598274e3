//! The `migrate` command.

use anyhow::Result;
use clap::Args;
use quorate_migration::{MigrationOptions, MigrationResult, migrate};

use crate::OutputFormat;
use crate::invocation::Invocation;
use crate::replica::{ReplicaSourceArgs, replica_config};
use crate::usage::UsageError;

const HELP: &str = "\
The --source-* flags always name etcd, and the connection flags always name Quorate. Use an address of each cluster that the
switch does not change. Every action can be interrupted and run again.

Exit status:
  0  success
  1  failure; the cluster that the clients were using still serves them
  2  invalid usage
  3  recovery failed, so writes may be paused or etcd may be open: follow the message
  4  the move is committed, but a later step failed";

#[derive(Args, Clone, Debug)]
#[command(after_help = HELP)]
pub struct MigrateArgs {
    #[command(flatten)]
    options: MigrationOptions,
    #[command(flatten)]
    source: ReplicaSourceArgs,
}

impl MigrateArgs {
    pub(crate) async fn run(self, invocation: &Invocation) -> Result<()> {
        if let Some(problem) = self.options.problem() {
            return Err(UsageError::new(problem).into());
        }
        let etcd = self.source.config()?;
        let quorate = replica_config(&invocation.connection, Some(&etcd))?;
        let print = match invocation.format {
            OutputFormat::Simple => |result| print(OutputFormat::Simple, result),
            OutputFormat::Json => |result| print(OutputFormat::Json, result),
        };
        migrate(etcd, quorate, self.options, print).await
    }
}

fn print(format: OutputFormat, MigrationResult { text, mut fields }: MigrationResult) -> Result<()> {
    fields["message"] = text.as_str().into();
    format.print(text, &fields)
}
