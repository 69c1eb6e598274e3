//! Turns a point in the archive into a backup file.

use std::path::Path;

use futures::{StreamExt, TryStreamExt, stream};
use quorate_archive::{
    ArchiveListing, ArchiveName, ArchiveObjectKind, BaseLoader, BasePart, LogReplay, ReplayPlan, ReplayedState,
    RestoreTarget, UNCERTAINTY_MAX_US, UNCERTAINTY_WARNING_US, ambiguity, backup_of, timestamp,
};
use quorate_backup::{Backup, Contents};
use quorate_proto::quorate::v1::{ArchivedRegister, ReadRegistersResponse};

use super::folder::ArchiveFolder;
use crate::error::FailureReason::{Corrupt, Failed, TargetOutsideWindow};
use crate::error::Result;
use crate::history::HistoryId;
use crate::manifest::BackupManifest;
use crate::store::{CONCURRENCY, Repository};

/// The default of `--registers-every`. The archiver checks the registers this often and stores a copy if they have
/// changed. Even an old copy is therefore normally out of date by at most this much.
const REGISTER_LAG_US: u64 = 60_000_000;

#[derive(Debug)]
pub struct ReplayedBackup {
    pub contents: Contents,
    /// The point in time that the file represents, in Unix microseconds.
    pub time_us: u64,
}

impl Repository {
    /// Replays the archive to `target` and writes an ordinary backup file. The whole state is held in memory. The
    /// registers are taken from `last_backup` if its values are more recent than the archived copy.
    pub async fn replay(
        &self,
        history: HistoryId,
        target: RestoreTarget,
        last_backup: Option<&BackupManifest>,
        path: &Path,
    ) -> Result<ReplayedBackup> {
        let folder = ArchiveFolder { repository: self.clone(), history };
        let listing = folder.list().await?;
        let (mut warnings, mut reason) = (Vec::new(), None);
        let expected = folder.expected_revision(&listing, target, &mut warnings).await?;
        let mut plans = listing.plans(target)?.peekable();
        while let Some(plan) = plans.next() {
            // A base that was dated by a slow clock contains writes from after its time.
            if expected.is_some_and(|(revision, is_exact)| is_exact && plan.base.revision > revision)
                && plans.peek().is_some()
            {
                continue;
            }
            let replay = match folder.load_base(plan.base, target).await {
                Err(error) if error.is_unreadable_object() => {
                    reason.get_or_insert(error.reason);
                    warnings.push(format!("a base snapshot in the archive is unusable: {error}"));
                    continue;
                }
                loaded => loaded?.at_least_to(expected.map_or(0, |(revision, _)| revision)),
            };
            let ReplayedState { view, time_us, warnings: of_replay } = folder.apply_segments(replay, plan).await?;
            warnings.extend(of_replay);
            if let Some((revision, true)) = expected.filter(|(revision, _)| *revision != view.revision()) {
                warnings.push(format!(
                    "{target}: the result has revision {}, but by another clock this time is revision {revision}",
                    view.revision()
                ));
            }
            let (mut registers, path) = (folder.registers(listing, time_us, target).await?, path.to_owned());
            if let Some(backup) = last_backup.filter(|backup| has_later_registers(backup, &registers, time_us)) {
                match self.registers_of(backup, &path).await {
                    Err(error) if error.is_unreadable_object() => {
                        warnings.push(format!(
                            "backup {} has a newer copy of the registers, but that copy is unusable: {error}",
                            backup.name
                        ));
                    }
                    read => registers = read?,
                }
            }
            let write = move || write_backup(&backup_of(&view, history.cluster_id, registers, warnings), &path);
            return Ok(ReplayedBackup { contents: crate::system::blocking(write).await?, time_us });
        }
        Err(reason.unwrap_or(Corrupt).error(warnings.join("; ")))
    }

    /// Verifies the archive by replaying it to its end. If the archive is damaged, this stores a failure record in the
    /// repository, which makes the archiver begin a new restore window.
    pub(crate) async fn check_replay(&self, history: HistoryId, path: &Path) -> Result<()> {
        let folder = ArchiveFolder { repository: self.clone(), history };
        let listing = folder.list().await?;
        let failure = listing.plans(RestoreTarget::Latest)?.next().map(|plan| plan.failure());
        let Err(error) = self.replay(history, RestoreTarget::Latest, None, path).await else { return Ok(()) };
        if let Some(name) = failure.filter(|_| error.reason == Corrupt)
            && let Err(unrecorded) = self.put(&folder.path(name), error.message.clone().into()).await
        {
            return Err(
                Corrupt.error(format!("{error}; this failure cannot be recorded in the repository: {unrecorded}"))
            );
        }
        Err(error)
    }

    async fn registers_of(&self, backup: &BackupManifest, scratch_file: &Path) -> Result<ReadRegistersResponse> {
        let downloaded = self.download(backup, scratch_file, |_, _| ()).await;
        std::fs::remove_file(scratch_file)?;
        let registers = downloaded?.extension().registers.clone();
        Ok(ReadRegistersResponse {
            registers: registers.into_iter().map(|(key, value)| ArchivedRegister { key, value }).collect(),
            warnings: vec![format!(
                "the log does not include registers, so their values are taken from backup {}",
                backup.name
            )],
            ..Default::default()
        })
    }
}

/// Whether the backup has more recent register values than the archived `copy`. A backup with warnings is not used,
/// because it may have read its registers without a quorum.
fn has_later_registers(backup: &BackupManifest, copy: &ReadRegistersResponse, time_us: u64) -> bool {
    let copied_us = copy.time_us.max(time_us.saturating_sub(REGISTER_LAG_US));
    backup.registers + copy.registers.len() > 0
        && backup.warnings.is_empty()
        && (timestamp(copied_us)..=timestamp(time_us)).contains(&backup.created_at)
}

pub fn write_backup(backup: &Backup, path: &Path) -> Result<Contents> {
    quorate_backup::write(backup, path).map_err(|error| Failed.error(format!("{error:#}")))
}

impl ArchiveFolder {
    /// If the target is a time, returns its revision according to the log marks, and whether the marks are precise.
    /// Fails if the revision depends on the choice between clocks that are far apart.
    async fn expected_revision(
        &self,
        listing: &ArchiveListing,
        target: RestoreTarget,
        warnings: &mut Vec<String>,
    ) -> Result<Option<(i64, bool)>> {
        let RestoreTarget::Time(time_us) = target else { return Ok(None) };
        let resolved = self.resolve_time(listing, time_us).await?;
        let Some(at) = resolved.at else { return Ok(None) };
        let doubt = ambiguity(&at);
        if let Some(why) = doubt.as_ref().filter(|_| at.uncertainty_us > UNCERTAINTY_MAX_US) {
            let remedy = "find the revision with `quoratectl history`, and use --to-revision";
            return Err(TargetOutsideWindow.error(format!("{target}: {why}: {remedy}")));
        }
        warnings.extend(doubt.or(resolved.warning).map(|why| format!("{target}: {why}")));
        Ok(Some((at.revision, at.uncertainty_us <= UNCERTAINTY_WARNING_US)))
    }

    async fn load_base(&self, name: ArchiveName, target: RestoreTarget) -> Result<LogReplay> {
        let (manifest, mut loader) = (self.base(name).await?, BaseLoader::default());
        let mut parts = stream::iter(0..manifest.parts).map(|number| self.get(name.part(number))).buffered(2);
        while let Some(BasePart { chunks }) = parts.try_next().await? {
            chunks.iter().try_for_each(|chunk| loader.push(chunk))?;
        }
        crate::system::blocking(move || Ok(LogReplay::new(loader.finish(&manifest.mark)?, manifest.mark, target))).await
    }

    async fn apply_segments(&self, mut replay: LogReplay, plan: ReplayPlan) -> Result<ReplayedState> {
        // Download in separate tasks, so that requests do not time out while a segment is being applied.
        let download = |name| {
            let folder = self.clone();
            let task = tokio::spawn(async move { folder.segment(name).await });
            async move { (name, task.await.unwrap_or_else(|error| Err(Failed.error(error.to_string())))) }
        };
        let mut segments = stream::iter(plan.segments).map(download).buffered(CONCURRENCY);
        // Collect the unreadable segments instead of failing. Such a segment matters only if the target needs its
        // entries and no other segment has them.
        let mut unreadable = Vec::new();
        while !replay.is_done()
            && let Some((name, segment)) = segments.next().await
        {
            match segment {
                Ok(segment) if !unreadable.is_empty() && segment.start.index > replay.position().index => break,
                Ok(segment) => {
                    replay = crate::system::blocking(move || Ok(replay.push(&segment).map(|()| replay)?)).await?
                }
                Err(error) if error.is_unreadable_object() => unreadable.push((name, error)),
                Err(error) => return Err(error),
            }
        }
        let reached = replay.position();
        if !replay.has_reached_target()
            && let Some((_, error)) = unreadable.iter().find(|(name, _)| name.index > reached.index)
        {
            return Err(error
                .clone()
                .about(format_args!("the archive is readable only up to revision {}", reached.revision)));
        }
        let mut state = replay.finish(&plan.end)?;
        state.warnings.extend(
            unreadable
                .first()
                .map(|(_, error)| format!("a log segment that this restore did not need is unreadable: {error}")),
        );
        Ok(state)
    }

    /// Returns the newest readable copy of the registers that was made at or before `time_us`. The oldest copy is
    /// accepted even if its time is later, because the members' clocks can differ.
    async fn registers(
        &self,
        mut listing: ArchiveListing,
        time_us: u64,
        target: RestoreTarget,
    ) -> Result<ReadRegistersResponse> {
        listing.names.retain(|name| name.kind == ArchiveObjectKind::Registers);
        let time_us = listing.names.first().map_or(time_us, |first| first.time_us.max(time_us));
        let mut warnings = Vec::new();
        while let Some(name) = listing.registers_at(time_us) {
            match self.get::<ReadRegistersResponse>(name).await {
                Ok(mut copy) => {
                    let time = timestamp(name.time_us);
                    let age = format!(
                        "the log does not include registers, so their values are taken from a copy made at {time:.0}"
                    );
                    copy.warnings.extend(warnings.into_iter().chain((!copy.registers.is_empty()).then_some(age)));
                    return Ok(copy);
                }
                Err(error) if error.reason == Corrupt && target == RestoreTarget::Latest => break,
                Err(error) if error.is_unreadable_object() && target != RestoreTarget::Latest => {
                    warnings.push(error.message)
                }
                Err(error) => return Err(error),
            }
            listing.names.remove(&name);
        }
        // Fail instead of warning, because the latest state is restored unattended and a warning would go unread.
        if target == RestoreTarget::Latest {
            return Err(Corrupt.error(
                "the archive's copy of the registers is missing or damaged: use --backup latest, or --to-revision to skip the registers",
            ));
        }
        warnings.push("registers are not included, as the archive has no readable copy of them".to_owned());
        Ok(ReadRegistersResponse { warnings, ..Default::default() })
    }
}
