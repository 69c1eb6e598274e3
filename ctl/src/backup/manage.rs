//! `backup list`, `verify`, `prune` and `delete`. They need no cluster.

use anyhow::{Context, Result};
use quorate_process::size;
use quorate_repository::{
    BackupName, HistoryId, HistoryWindow, Repository, RepositoryOptions, RetentionPolicy, StoredBackup, Verifier,
};
use quorate_units::counted;

use super::job::{BackupJobArgs, progress};
use super::report::{CommandReport, ReportedBackup};
use crate::output::left_aligned;

#[derive(clap::Args, Debug)]
pub struct ListBackupsArgs {
    /// List only this history
    #[arg(long)]
    history: Option<HistoryId>,
    #[command(flatten)]
    pub job: BackupJobArgs,
}

#[derive(clap::Args, Debug)]
pub struct VerifyBackupArgs {
    /// The backup to verify
    #[arg(long, value_name = "NAME", default_value = BackupName::LATEST)]
    backup: String,
    /// Consider only this history
    #[arg(long)]
    history: Option<HistoryId>,
    #[command(flatten)]
    pub job: BackupJobArgs,
}

#[derive(clap::Args, Debug)]
pub struct PruneBackupsArgs {
    #[command(flatten)]
    retention: RetentionPolicy,
    /// The history to prune [default: the newest]
    #[arg(long)]
    history: Option<HistoryId>,
    /// Only print what would be removed
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub job: BackupJobArgs,
}

#[derive(clap::Args, Debug)]
pub struct DeleteBackupArgs {
    /// The backup to remove
    #[arg(long, value_name = "NAME", required_unless_present = "all")]
    backup: Option<BackupName>,
    /// Remove all backups and the log archive of --history
    #[arg(long, requires = "history", conflicts_with = "backup")]
    all: bool,
    /// Consider only this history
    #[arg(long)]
    history: Option<HistoryId>,
    /// Allow removing an unreadable backup, the last verified backup of a history, or a history that no later history
    /// supersedes
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub job: BackupJobArgs,
}

impl ListBackupsArgs {
    pub async fn list(&self) -> Result<CommandReport> {
        list_repository(&self.job.repository, self.history).await
    }
}

/// Lists the backups and restorable windows of the selected history, or of all histories.
pub(crate) async fn list_repository(options: &RepositoryOptions, selected: Option<HistoryId>) -> Result<CommandReport> {
    let (repository, mut report) = (options.open()?, CommandReport::default());
    let mut points = repository.restore_points().await?;
    report.warnings = repository.exclude_unreadable(&mut points, selected).await?;
    match points.history(selected) {
        Ok(Some(history)) => report.add_history(&points, history),
        Err(error) if selected.is_some() => return Err(error.into()),
        other => report.warnings.extend(points.inventory.warnings().into_iter().chain(other.err().map(|e| e.message))),
    }
    let is_listed = |history| selected.is_none_or(|chosen| chosen == history);
    let reported = |backup: &StoredBackup| {
        if points.inventory.is_complete(backup) || backup.health.is_failed() {
            ReportedBackup::from(backup)
        } else {
            ReportedBackup { status: "damaged", verified_at: None, ..backup.into() }
        }
    };
    let backups: Vec<_> = points.inventory.backups.iter().map(reported).filter(|b| is_listed(b.history)).collect();
    let windows: Vec<_> = points.intact_windows().into_iter().filter(|window| is_listed(window.history)).collect();
    report.text = if backups.is_empty() { "no backups".to_owned() } else { table(&backups) };
    for HistoryWindow { history, from_revision, from_time, to_revision, to_time } in &windows {
        report.add_line(&format!(
            "log archive of {history}: revisions {from_revision} to {to_revision}, {from_time} to {to_time}"
        ));
    }
    if selected.is_none() {
        report.unused_keys = repository.unused_keys(&points).await;
        for position in report.unused_keys.clone() {
            report.add_line(&format!("key {position} of the key file is no longer needed for this prefix"));
        }
    }
    report.failure = points.inventory.access_failure().filter(|_| windows.is_empty());
    Ok(CommandReport { backups: Some(backups), windows: Some(windows), ..report })
}

fn table(backups: &[ReportedBackup]) -> String {
    let mut rows = vec![["NAME", "CREATED", "REVISION", "KEYS", "SIZE", "STATUS", "HISTORY"].map(str::to_owned)];
    rows.extend(backups.iter().map(|backup| {
        [
            backup.name.clone(),
            format!("{:.0}", backup.created_at),
            backup.revision.to_string(),
            backup.keys.to_string(),
            size(backup.size_bytes),
            backup.status.to_owned(),
            backup.history.to_string(),
        ]
    }));
    left_aligned(&rows).join("\n")
}

impl VerifyBackupArgs {
    pub async fn verify(&self) -> Result<CommandReport> {
        quorate_process::lower_thread_priority();
        let (repository, verifier) = (self.job.repository.open()?, Verifier::new(self.job.scratch_dir())?);
        let points = repository.restore_points().await?;
        let mut backup = if self.backup == BackupName::LATEST {
            let Some(history) = points.history(self.history)? else {
                return Err(repository.explain_absence().await.into());
            };
            // Choose the newest backup even if it has failed an earlier verification. A restore would skip such a
            // backup.
            let newest = points
                .inventory
                .of_history(history)
                .next_back()
                .map_or_else(|| points.inventory.newest(history), Ok)?;
            points.inventory.ensure_readable_since(newest.manifest.created_at, self.history)?;
            newest.clone()
        } else {
            points.inventory.named(&self.backup, self.history)?.clone()
        };
        verifier.verify(&repository, &mut backup, progress("verifying")).await?;
        if self.backup == BackupName::LATEST {
            verifier.verify_archive(&repository, &points, backup.manifest.history).await?;
        }
        let mut report = CommandReport::of_backup(&backup);
        let (mut points, history) = (repository.restore_points().await?, backup.manifest.history);
        report.warnings.extend(repository.exclude_unreadable(&mut points, Some(history)).await?);
        report.add_history(&points, history);
        Ok(report)
    }
}

impl PruneBackupsArgs {
    pub async fn prune(&self) -> Result<CommandReport> {
        let repository = self.job.repository.open()?;
        let (mut points, mut report) = (repository.restore_points().await?, CommandReport::default());
        repository.check_key(&points.inventory).await?;
        let history = points.history(self.history)?.unwrap_or_default();
        report.warnings = repository.exclude_unreadable(&mut points, Some(history)).await?;
        let pruned = repository.prune(&points.inventory, history, self.retention, self.dry_run).await;
        report.add_pruned(&pruned, if self.dry_run { "would remove" } else { "removed" });
        report.add_history(&points, history);
        if !self.dry_run {
            report.warnings.extend(versioning_warning(&repository, &pruned.folders).await);
        }
        if let Some(first) = pruned.failures.first() {
            let (removed, failed) = (pruned.backups.len(), pruned.failures.len());
            report.failure = Some(first.reason.error(format!(
                "removed {}, and {} failed",
                counted(removed, "backup"),
                counted(failed, "removal")
            )));
        } else if report.text.is_empty() {
            report.add_line("nothing to remove");
        }
        Ok(report)
    }
}

impl DeleteBackupArgs {
    pub async fn delete(&self) -> Result<CommandReport> {
        let repository = self.job.repository.open()?;
        let (folders, subject, absent) = if let Some(name) = self.backup.as_ref().map(BackupName::as_str) {
            let folders = repository.delete_backup(name, self.history, self.force).await?;
            (folders, name.to_owned(), format!("there is no backup named {name}"))
        } else {
            let history = self.history.context("--all requires --history")?;
            let folder = repository.delete_history(history, self.force).await?.then(|| history.to_string());
            (Vec::from_iter(folder), format!("history {history}"), format!("there is no history {history}"))
        };
        let text = if folders.is_empty() { absent } else { format!("removed {subject}") };
        let warnings = Vec::from_iter(versioning_warning(&repository, &folders).await);
        Ok(CommandReport { text, found: Some(!folders.is_empty()), warnings, ..CommandReport::default() })
    }
}

/// Returns a warning if the bucket keeps versions of the objects in the folders that were just removed.
async fn versioning_warning(repository: &Repository, removed: &[String]) -> Option<String> {
    let warning =
        "the bucket keeps versions of the removed objects, so no space is freed until a lifecycle rule expires them";
    repository.keeps_deleted_objects(removed.first()?).await.then(|| warning.to_owned())
}
