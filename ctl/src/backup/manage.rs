//! `backup list`, `verify`, `prune` and `delete`. They need no cluster.

use anyhow::Result;
use quorate_repository::{BackupName, HistoryId, HistoryWindow, RetentionPolicy, StoredBackup, Verifier};

use super::job::{BackupJobArgs, progress, size};
use super::report::{CommandReport, ReportedBackup};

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
    #[arg(long, value_name = "NAME")]
    backup: BackupName,
    /// Consider only this history
    #[arg(long)]
    history: Option<HistoryId>,
    /// Remove it even if it is the last verified backup of its history
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub job: BackupJobArgs,
}

impl ListBackupsArgs {
    pub async fn list(&self) -> Result<CommandReport> {
        let (points, mut report) = (self.job.repository.open()?.restore_points().await?, CommandReport::default());
        match points.history(self.history) {
            Ok(Some(history)) => report.add_history(&points, history),
            Err(error) if self.history.is_some() => return Err(error.into()),
            other => {
                report.warnings.extend(points.inventory.warnings().into_iter().chain(other.err().map(|e| e.message)))
            }
        }
        let is_listed = |history| self.history.is_none_or(|chosen| chosen == history);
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
        Ok(CommandReport { backups: Some(backups), windows: Some(windows), ..report })
    }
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
    let widths: [usize; 7] = std::array::from_fn(|column| rows.iter().map(|row| row[column].len()).fold(0, usize::max));
    let line =
        |row: &[String; 7]| row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}  ")).collect::<String>();
    rows.iter().map(|row| line(row).trim_end().to_owned()).collect::<Vec<_>>().join("\n")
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
            // Unlike a restore, this does not pass over a backup that has failed before.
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
        report.add_history(&repository.restore_points().await?, backup.manifest.history);
        Ok(report)
    }
}

impl PruneBackupsArgs {
    pub async fn prune(&self) -> Result<CommandReport> {
        let repository = self.job.repository.open()?;
        let (points, mut report) = (repository.restore_points().await?, CommandReport::default());
        let history = points.history(self.history)?.unwrap_or_default();
        let pruned = repository.prune(&points.inventory, history, self.retention, self.dry_run).await;
        report.add_pruned(&pruned, if self.dry_run { "would remove" } else { "removed" });
        report.add_history(&points, history);
        if let Some(first) = pruned.failures.first() {
            let (removed, failed) = (pruned.backups.len(), pruned.failures.len());
            report.failure =
                Some(first.reason.error(format!("removed {removed} backups, and {failed} removals failed")));
        } else if report.text.is_empty() {
            report.add_line("nothing to remove");
        }
        Ok(report)
    }
}

impl DeleteBackupArgs {
    pub async fn delete(&self) -> Result<CommandReport> {
        let name = self.backup.as_str();
        let found = self.job.repository.open()?.delete_backup(name, self.history, self.force).await?;
        let text = if found { format!("removed {name}") } else { format!("there is no backup named {name}") };
        Ok(CommandReport { text, found: Some(found), ..CommandReport::default() })
    }
}
