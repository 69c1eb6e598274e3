//! The command line of `quoratectl`.

use std::io::ErrorKind;
use std::process::ExitCode;

use anyhow::Result;
use clap::{CommandFactory, Parser, Subcommand};
use futures::future::LocalBoxFuture;
use quorate_client::Outcome;
use quorate_follower::FollowError;
use quorate_migration::MigrationFailed;
use quorate_undo::RemoteArchive;
use serde_json::json;

use crate::accounting::{DuArgs, TopArgs};
use crate::changes::ReadArchiveArgs;
use crate::check_certificates::CertificateArgs;
use crate::exit::{EXIT_APPLIED, EXIT_PARTLY_UNDONE, EXIT_UNKNOWN, EXIT_USAGE};
use crate::invocation::Invocation;
use crate::output::{FormatParser, OutputFailed};
use crate::replica::ReplicaSubcommand;
use crate::undo::PartlyUndone;
use crate::usage::UsageError;
use crate::{
    ConnectionArgs, KeyHistoryArgs, MigrateArgs, OutputFormat, UndoArgs, backup, check_history, cluster, diagnosis, kv,
    lease, lock, register, settings, tx, users, watch,
};

const HELP: &str = "\
Commands by task:
  Keys            get, put, del, txn, watch, lease, register, tx
  Coordination    lock, elect, locks
  Diagnosis       status, top, du, history, report, console, alarm
  Access          user, role, auth, quota, check-certificates
  Administration  member, move-leader, settings, compact
  Recovery        undo, backup, replica, migrate

Examples:
  quoratectl put orders/1 paid
  quoratectl get orders/ --prefix
  quoratectl status --cluster
  quoratectl lock jobs/nightly -- ./export.sh

Exit status:
  0  success
  1  the request was not applied, or a condition was false
  2  invalid usage
  3  the request may have been applied
  4  the request was applied, but its replication policy was not met, its result was lost,
     or a participant had not applied it when the wait ended
  5  undo wrote only some of the keys
backup, check-history, migrate, and lock or elect with a command have their own statuses.";

/// Read, write and manage a Quorate cluster
#[derive(Parser, Debug)]
#[command(name = "quoratectl", version, after_help = HELP)]
pub struct Quoratectl {
    /// Output format. JSON has one object per line, with keys and values in Base64
    #[arg(
        short = 'w',
        long,
        global = true,
        env = "ETCDCTL_WRITE_OUT",
        value_name = "FORMAT",
        default_value = "simple",
        value_parser = FormatParser
    )]
    write_out: OutputFormat,
    #[command(flatten)]
    pub connection: ConnectionArgs,
    #[command(subcommand)]
    command: CtlCommand,
    /// The source from which `history` and `undo` read the log archive if no repository is given.
    #[arg(skip)]
    pub remote_archive: Option<Box<dyn RemoteArchive>>,
}

#[derive(Subcommand, Debug)]
enum CtlCommand {
    /// Read a key or a range of keys
    Get(kv::GetArgs),
    /// Write a key
    Put(kv::PutArgs),
    /// Delete a key or a range of keys, and print the number of deleted keys
    Del(kv::DelArgs),
    /// Run conditions and operations atomically in one cluster
    Txn(kv::TxnArgs),
    /// Print changes as they happen
    Watch(watch::WatchArgs),
    /// Show who changed a key or prefix, and when
    History(Box<KeyHistoryArgs>),
    /// Undo a mistaken write without stopping the cluster
    Undo(Box<UndoArgs>),
    /// Show which prefixes take the most space
    Du(DuArgs),
    /// Rank prefixes, keys, users and clients by their recent requests
    Top(TopArgs),
    /// Read changes from the log archive on behalf of the kubectl plugin
    #[command(hide = true)]
    ReadArchive(Box<ReadArchiveArgs>),
    /// Manage leases
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    /// Hold a lock while a command runs, or until interrupted
    Lock(lock::LockArgs),
    /// Campaign in an election, or observe it
    Elect(lock::ElectArgs),
    /// List locks and elections with their holders and waiters
    Locks(diagnosis::LocksArgs),
    /// Read and write quorum registers, which need no leader
    #[command(subcommand)]
    Register(register::RegisterCommand),
    /// Run and resolve transactions across clusters
    #[command(subcommand)]
    Tx(tx::TxCommand),
    /// Set quotas for users and prefixes, and show their usage
    #[command(subcommand)]
    Quota(Box<crate::quota::QuotaCommand>),
    /// Show and change cluster settings
    Settings(settings::SettingsArgs),
    #[command(flatten)]
    Cluster(cluster::ClusterCommand),
    /// Write a support bundle with diagnostics, metrics and the last hour's history, but no keys, values or secrets
    Report(diagnosis::SupportBundleArgs),
    /// Manage users
    #[command(subcommand)]
    User(users::UserCommand),
    /// Manage roles and their permissions
    #[command(subcommand)]
    Role(users::RoleCommand),
    /// Enable or disable authentication
    #[command(subcommand)]
    Auth(users::AuthenticationCommand),
    /// Serve a read-only web console on loopback, with the credentials of this command
    Console(Box<crate::console::ConsoleArgs>),
    /// Create, verify and restore backups
    #[command(subcommand)]
    Backup(Box<backup::BackupCommand>),
    /// Keep a replica of a cluster, and switch over or fail over to it
    #[command(subcommand)]
    Replica(Box<ReplicaSubcommand>),
    /// Migrate from a running etcd cluster to this cluster, or back to etcd
    Migrate(Box<MigrateArgs>),
    /// Check certificate files, and the certificates of a running cluster
    CheckCertificates(Box<CertificateArgs>),
    /// Check a recorded history of client calls for consistency violations
    CheckHistory(check_history::HistoryArgs),
    /// Print a shell completion script
    Completion { shell: clap_complete::Shell },
}

impl Quoratectl {
    pub fn history(args: KeyHistoryArgs, connection: ConnectionArgs, write_out: OutputFormat) -> Quoratectl {
        Quoratectl { write_out, connection, command: CtlCommand::History(Box::new(args)), remote_archive: None }
    }

    pub fn undo(args: UndoArgs, connection: ConnectionArgs, write_out: OutputFormat) -> Quoratectl {
        Quoratectl { write_out, connection, command: CtlCommand::Undo(Box::new(args)), remote_archive: None }
    }

    pub fn du(args: DuArgs, connection: ConnectionArgs, write_out: OutputFormat) -> Quoratectl {
        Quoratectl { write_out, connection, command: CtlCommand::Du(args), remote_archive: None }
    }

    pub fn top(args: TopArgs, connection: ConnectionArgs, write_out: OutputFormat) -> Quoratectl {
        Quoratectl { write_out, connection, command: CtlCommand::Top(args), remote_archive: None }
    }

    pub fn replica(command: ReplicaSubcommand, connection: ConnectionArgs, write_out: OutputFormat) -> Quoratectl {
        Quoratectl { write_out, connection, command: CtlCommand::Replica(Box::new(command)), remote_archive: None }
    }

    pub fn migrate(args: MigrateArgs, connection: ConnectionArgs, write_out: OutputFormat) -> Quoratectl {
        Quoratectl { write_out, connection, command: CtlCommand::Migrate(Box::new(args)), remote_archive: None }
    }

    pub fn tx(command: tx::TxCommand) -> Quoratectl {
        let (write_out, connection) = Default::default();
        Quoratectl { write_out, connection, command: CtlCommand::Tx(command), remote_archive: None }
    }

    /// Runs the command and reports any error on standard error.
    // An `async fn` would be compiled again in each crate that awaits it, together with every command.
    #[inline(never)]
    pub fn run(mut self) -> LocalBoxFuture<'static, ExitCode> {
        Box::pin(async move {
            if let Err(error) = self.connection.ask_for_password() {
                return report(&error, self.write_out);
            }
            let invocation = Invocation::new(self.connection, self.write_out);
            let result = Box::pin(self.command.run(&invocation, self.remote_archive.as_deref())).await;
            invocation.close().await;
            result.unwrap_or_else(|error| report(&error, self.write_out))
        })
    }
}

impl CtlCommand {
    async fn run(self, invocation: &Invocation, remote: Option<&dyn RemoteArchive>) -> Result<ExitCode> {
        match self {
            CtlCommand::Get(args) => args.run(invocation).await?,
            CtlCommand::Put(args) => args.run(invocation).await?,
            CtlCommand::Del(args) => args.run(invocation).await?,
            CtlCommand::Txn(args) => return args.run(invocation).await,
            CtlCommand::Watch(args) => args.run(invocation).await?,
            CtlCommand::History(args) => Box::pin(args.run(invocation, remote)).await?,
            CtlCommand::Undo(args) => Box::pin(args.run(invocation, remote)).await?,
            CtlCommand::Du(args) => args.run(invocation).await?,
            CtlCommand::Top(args) => args.run(invocation).await?,
            CtlCommand::ReadArchive(args) => Box::pin(args.run()).await?,
            CtlCommand::Lease(command) => command.run(invocation).await?,
            CtlCommand::Lock(args) => return args.run(invocation).await,
            CtlCommand::Elect(args) => return args.run(invocation).await,
            CtlCommand::Register(command) => command.run(invocation).await?,
            CtlCommand::Tx(command) => command.run(invocation).await?,
            CtlCommand::Quota(command) => Box::pin(command.run(invocation)).await?,
            CtlCommand::Settings(args) => args.run(invocation).await?,
            CtlCommand::Cluster(command) => command.run(invocation).await?,
            CtlCommand::Locks(args) => args.run(invocation).await?,
            CtlCommand::Report(args) => args.run(invocation).await?,
            CtlCommand::User(command) => Box::pin(command.run(invocation)).await?,
            CtlCommand::Role(command) => Box::pin(command.run(invocation)).await?,
            CtlCommand::Auth(command) => Box::pin(command.run(invocation)).await?,
            CtlCommand::Console(args) => Box::pin(args.run(invocation)).await?,
            CtlCommand::Backup(command) => backup::run(&command, &invocation.connection, invocation.format).await?,
            CtlCommand::Replica(command) => Box::pin(command.run(invocation)).await?,
            CtlCommand::Migrate(args) => Box::pin(args.run(invocation)).await?,
            CtlCommand::CheckCertificates(args) => Box::pin(args.run(invocation)).await?,
            CtlCommand::CheckHistory(args) => return args.run(invocation.format),
            CtlCommand::Completion { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut Quoratectl::command(), "quoratectl", &mut script);
                OutputFormat::Simple.print_lines([script], &json!(null))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn report(error: &anyhow::Error, format: OutputFormat) -> ExitCode {
    let failed_call = error.downcast_ref::<quorate_client::Error>();
    let succeeded = failed_call.and_then(quorate_client::Error::succeeded);
    let is_usage = error.downcast_ref::<UsageError>().is_some();
    let (reason, outcome) = match (failed_call, error.downcast_ref()) {
        (Some(error), _) => (error.reason().as_str(), error.outcome()),
        // A closed pipe is not an error: a reader such as `head` has read all that it needs.
        (_, Some(OutputFailed(cause))) if cause.kind() == ErrorKind::BrokenPipe => return ExitCode::SUCCESS,
        (_, Some(_)) => ("RESPONSE_LOST", Outcome::Applied),
        (None, None) if let Some(failed) = error.downcast_ref::<MigrationFailed>() => ("OTHER", failed.outcome),
        (None, None) => (if is_usage { "USAGE" } else { "OTHER" }, Outcome::NotApplied),
    };
    let member_hint = failed_call.and_then(|error| error.status().metadata().get("quorate-hint")?.to_str().ok());
    let hint = match member_hint {
        // The error of the client library shows the hint by itself.
        Some(hint) if format!("{error:#}").contains(hint) => String::new(),
        Some(hint) => format!(": {hint}"),
        None if error.to_string().contains("user name is empty") => "; log in with --user".to_owned(),
        None => String::new(),
    };
    let is_partial = error.downcast_ref::<PartlyUndone>().is_some();
    quorate_process::note(&match format {
        OutputFormat::Simple => format!("quoratectl: {error:#}{hint}"),
        OutputFormat::Json => {
            let outcome = if is_partial { "PARTLY_APPLIED" } else { outcome.as_str() };
            let mut json = json!({"error": format!("{error:#}"), "reason": reason, "outcome": outcome});
            if let Some(failure) = error.downcast_ref::<FollowError>() {
                json["reason"] = json!(failure.reason);
            }
            if let Some(hint) = member_hint {
                json["hint"] = hint.into();
            }
            if let Some(succeeded) = succeeded {
                json["succeeded"] = succeeded.into();
            }
            if let Some(revision) = failed_call.and_then(quorate_client::Error::revision) {
                json["revision"] = revision.into();
            }
            if let Some(cause) = failed_call.and_then(quorate_client::Error::abort_cause) {
                json["abort_cause"] = tx::abort_cause_json(cause);
            }
            json.to_string()
        }
    });
    match outcome {
        _ if is_usage => EXIT_USAGE.into(),
        _ if is_partial => EXIT_PARTLY_UNDONE.into(),
        // Exit with a failure status if a condition was false, so that a script does not mistake the `else` branch for
        // success.
        _ if succeeded == Some(false) => ExitCode::FAILURE,
        Outcome::NotApplied => ExitCode::FAILURE,
        Outcome::Unknown => EXIT_UNKNOWN.into(),
        Outcome::Applied => EXIT_APPLIED.into(),
    }
}
