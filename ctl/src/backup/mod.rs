//! `quoratectl backup`, which is also the program `quorate-backup`.

mod archive;
mod create;
mod cut;
mod fetch;
mod files;
mod job;
mod manage;
mod report;
mod scan;

use anyhow::Result;
use clap::Subcommand;

use crate::{ConnectionArgs, OutputFormat};

pub(crate) use manage::list_repository;

#[derive(Subcommand, Debug)]
pub enum BackupCommand {
    /// Store a backup in a repository, verify it, and apply retention
    Create(create::CreateBackupArgs),
    /// Take mutually consistent backups of clusters that share transactions
    Cut(cut::CutBackupArgs),
    /// Archive the log continuously, for point-in-time restore
    Archive(archive::ArchiveLogArgs),
    /// List the backups and restorable windows of a repository
    List(manage::ListBackupsArgs),
    /// Verify a backup by restoring it into a scratch member, and the log archive by replaying it
    Verify(manage::VerifyBackupArgs),
    /// Find out whether backups are still complete, without downloading them
    Scan(scan::ScanBackupsArgs),
    /// Remove expired backups and abandoned uploads from a repository
    Prune(manage::PruneBackupsArgs),
    /// Remove a backup, a history or a timeline from a repository
    Delete(manage::DeleteBackupArgs),
    /// Record that a restored cluster has replaced an earlier one, and is not just a copy
    Confirm(manage::ConfirmSuccessionArgs),
    /// Write a backup or a point in time from a repository to a file
    Fetch(fetch::FetchBackupArgs),
    /// Install a backup in a running cluster, from a file or a repository
    Restore(fetch::RestoreBackupArgs),
    /// Write a backup to a file. The file appears only when it is complete and checked
    Save(files::SaveArgs),
    /// Check a backup file and summarize it
    Check(files::FileArgs),
    /// Show what a stopped member's data directory, or a backup file, would restore
    Inspect(files::InspectArgs),
}

/// Runs a command. A failed repository command reports its reason and exits the process.
pub(crate) async fn run(command: &BackupCommand, connection: &ConnectionArgs, format: OutputFormat) -> Result<()> {
    quorate_process::prepare();
    match command {
        BackupCommand::Create(args) => args.job.run(format, args.create(connection)).await,
        BackupCommand::Cut(args) => args.job.run(format, args.cut(connection)).await,
        BackupCommand::Archive(args) => args.run(connection, format).await,
        BackupCommand::List(args) => args.job.run(format, args.list()).await,
        BackupCommand::Verify(args) => args.job.run(format, args.verify()).await,
        BackupCommand::Scan(args) => args.job.run(format, args.scan()).await,
        BackupCommand::Prune(args) => args.job.run(format, args.prune()).await,
        BackupCommand::Delete(args) => args.job.run(format, args.delete()).await,
        BackupCommand::Confirm(args) => args.job.run(format, args.confirm()).await,
        BackupCommand::Fetch(args) => args.job.run(format, args.fetch()).await,
        BackupCommand::Restore(args) => args.job.run(format, args.restore(connection)).await,
        BackupCommand::Save(args) => args.save(connection, format).await,
        BackupCommand::Check(args) => args.check(format),
        BackupCommand::Inspect(args) => args.inspect(format),
    }
}
