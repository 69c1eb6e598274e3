//! The `backup create` command, which stores a backup in a repository.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use jiff::Timestamp;
use quorate_backup::Contents;
use quorate_client::{Connection, Reason};
use quorate_process::note;
use quorate_repository::FailureReason::{self, AccessDenied, ClusterUnavailable, InvalidConfiguration};
use quorate_repository::{
    ArchiveVerification, BackupManifest, BackupName, HistoryId, ReplayScope, Repository, RepositoryError,
    RestorePoints, RestoreSelector, RetentionPolicy, Scratch, SuccessionClaim, Verifier,
};
use quorate_restore::{SnapshotRefused, save_with_progress};

use super::job::{BackupJobArgs, progress};
use super::report::CommandReport;
use crate::ConnectionArgs;

/// The number of attempts to download a snapshot. It is enough to outlast an election or the restart of one member.
const SNAPSHOT_ATTEMPTS: usize = 3;
/// The number of attempts to connect. The pauses between them add up to 15 seconds.
const CONNECT_ATTEMPTS: u32 = 6;
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug)]
pub struct CreateBackupArgs {
    /// Name of the backup. It must not name a backup of another state of the cluster [default: the current time]
    #[arg(long)]
    name: Option<BackupName>,
    /// If a backup has this name, report that backup instead of failing, even if it is older. Use this for retries
    #[arg(long, requires = "name")]
    reuse: bool,
    #[command(flatten)]
    succession: SuccessionClaim,
    /// Skip verification, which restores the backup into a temporary member
    #[arg(long)]
    no_verify: bool,
    #[command(flatten)]
    retention: RetentionPolicy,
    #[command(flatten)]
    pub job: BackupJobArgs,
}

impl CreateBackupArgs {
    pub async fn create(&self, connection: &ConnectionArgs) -> Result<CommandReport> {
        quorate_process::lower_thread_priority();
        let repository = self.job.repository.open()?;
        let verifier = (!self.no_verify).then(|| Verifier::new(self.job.scratch_dir())).transpose()?;
        let inventory = repository.inventory_for_upload().await?;

        // Write the snapshot to a local file first. The member retains old state during the download, so the download
        // must not wait for slow object storage.
        let scratch = Scratch::create(&self.job.scratch_dir())?;
        let (file, cluster, started) = (scratch.join("backup.db"), connect(connection).await?, Timestamp::now());
        let name = self.name.clone().unwrap_or_else(|| BackupName::generate(started));
        let contents = snapshot(cluster, &file).await?;
        let manifest = BackupManifest::new(&name, &contents, started);
        let history = manifest.history;
        // Remove abandoned uploads first, because they may occupy the space that this backup needs.
        let cleaned = repository.prune(&inventory, history, &RetentionPolicy::default(), false).await;
        let existing = inventory
            .named(name.as_str(), Some(history))
            .ok()
            .filter(|backup| !backup.health.is_failed() && inventory.is_complete(backup));
        let mut warnings = Vec::new();
        if let Some(old) = existing.filter(|old| !self.reuse && !old.manifest.has_same_state(&manifest)) {
            return Err(name_in_use(&old.manifest).into());
        }
        repository.record_succession(history, contents.own_since(), &self.succession).await?;
        let mut backup = match existing {
            Some(backup) => backup.clone(),
            None => {
                repository
                    .upload_or_prune(&file, manifest, &self.retention, &mut warnings, progress("uploading"))
                    .await?
            }
        };
        drop(scratch);
        if let Some(verifier) = &verifier {
            verifier.verify(&repository, &mut backup, progress("verifying")).await?;
        }

        let mut report = CommandReport::of_backup(&backup);
        report.warnings.extend(warnings);
        report.warnings.extend(existing.map(|old| {
            format!(
                "no new backup was stored, because a backup with this name was created at {:.0}",
                old.manifest.created_at
            )
        }));
        match repository.survey(Some(history)).await {
            Ok(points) => {
                match points.ensure_one_writer(history) {
                    Ok(()) => {
                        let mut pruned = repository.prune_after(&backup, &points.inventory, &self.retention).await;
                        pruned.leftovers += cleaned.leftovers;
                        report.add_pruned(&pruned, "removed");
                    }
                    Err(error) => report.warnings.push(format!("retention was not applied: {error}")),
                }
                self.report_history(&repository, points, history, &mut report).await;
            }
            Err(error) => report.warnings.push(format!("retention was not applied: {error}")),
        }
        Ok(report)
    }

    /// Adds what else can be restored, after replaying the latest state of the log archive.
    async fn report_history(
        &self,
        repository: &Repository,
        mut points: RestorePoints,
        history: HistoryId,
        report: &mut CommandReport,
    ) {
        let verified = if self.no_verify {
            Ok(ArchiveVerification::default())
        } else {
            repository.verify_archive(&mut points, history, ReplayScope::LatestState).await
        };
        report.warnings.extend(points.foreign_data_warning(history));
        report.add_history(&points, history);
        match verified {
            Ok(verified) => {
                report.add_verified_window(verified.window);
                report.warnings.extend(verified.warnings.into_iter().chain(points.archive_warnings(Some(history))));
            }
            Err(error) => {
                report.window = None;
                report
                    .warnings
                    .insert(0, format!("the backup is verified, but the log archive cannot be replayed: {error}"));
            }
        }
        let refusal = repository.select(&points, &RestoreSelector::default()).await.err();
        report.warnings.extend(refusal.map(|error| format!("a restore cannot select a backup automatically: {error}")));
    }
}

pub(super) fn name_in_use(old: &BackupManifest) -> RepositoryError {
    InvalidConfiguration.error(format!(
        "--name {}: a backup from {:.0} has this name, so nothing was stored: choose another name, or add --reuse to accept \
         that backup",
        old.name, old.created_at
    ))
}

/// Connects with retries, because a network plugin may admit a new pod to the members only seconds after its start.
pub(crate) async fn connect(connection: &ConnectionArgs) -> Result<Connection> {
    let config = connection.config().map_err(|error| InvalidConfiguration.error(format!("{error:#}")))?;
    let mut attempt = 1;
    loop {
        match Connection::open(config.clone()).await {
            Err(error) if attempt < CONNECT_ATTEMPTS && failure_reason(&error) == ClusterUnavailable => {
                note(&format!("retrying: {error}"));
            }
            result => return Ok(result.map_err(|error| failure_reason(&error).error(error.to_string()))?),
        }
        tokio::time::sleep(RETRY_DELAY * attempt).await;
        attempt += 1;
    }
}

fn failure_reason(error: &quorate_client::Error) -> FailureReason {
    match error.reason() {
        Reason::Unauthenticated | Reason::PermissionDenied => AccessDenied,
        Reason::Configuration => InvalidConfiguration,
        _ => ClusterUnavailable,
    }
}

async fn snapshot(connection: Connection, file: &Path) -> Result<Contents> {
    let mut attempt = 1;
    loop {
        let error = match save_with_progress(connection.clone(), file, "linearizable", progress("reading")).await {
            Ok(contents) => return Ok(contents),
            Err(error) if error.is::<std::io::Error>() => return Err(error.context("check the space in --scratch-dir")),
            Err(error) => error,
        };
        // Skip the outermost context, which only names the scratch file.
        let cause = error.chain().skip(1).map(ToString::to_string).collect::<Vec<_>>().join(": ");
        if error.downcast().is_ok_and(|SnapshotRefused(status)| failure_reason(&status.into()) == AccessDenied) {
            return Err(AccessDenied.error(format!("{cause}: use --user with a user that has the role root")).into());
        }
        if attempt == SNAPSHOT_ATTEMPTS {
            return Err(ClusterUnavailable.error(format!("cannot read a snapshot from the cluster: {cause}")).into());
        }
        note(&format!("retrying: {cause}"));
        connection.fail_over();
        tokio::time::sleep(RETRY_DELAY).await;
        attempt += 1;
    }
}
