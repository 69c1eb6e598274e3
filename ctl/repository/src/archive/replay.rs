//! Turns a point in the archive into a backup file.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_archive::{
    ArchiveEvidence, ArchiveListing, ArchiveObjectKind, LogReplay, REGISTERS_PERIOD_US, ReplayPlan, ReplayedState,
    RestoreTarget, UNCERTAINTY_MAX_US, UNCERTAINTY_WARNING_US, ambiguity, backup_of, timestamp,
};
use quorate_backup::{Backup, Contents};
use quorate_proto::quorate::v1::{ArchivedRegister, ReadRegistersResponse};

use super::folder::ArchiveFolder;
use super::plan::PlannedSegments;
use crate::error::FailureReason::{Corrupt, Failed, TargetOutsideWindow};
use crate::error::Result;
use crate::manifest::BackupManifest;

/// The default of `--registers-every`. The archiver checks the registers this often and stores a copy if they have
/// changed. Even an old copy is therefore normally out of date by at most this much.
const REGISTER_LAG_US: u64 = 60_000_000;

impl ArchiveFolder {
    /// Replays the archive to `target` and writes an ordinary backup file. Returns its contents, and the time that it
    /// represents. The whole state is held in memory. The registers are taken from `last_backup` if its values are more
    /// recent than the archived copy.
    pub(crate) async fn replay(
        &self,
        archive: &ArchiveEvidence,
        target: RestoreTarget,
        last_backup: Option<&BackupManifest>,
        path: &Path,
    ) -> Result<(Contents, u64)> {
        let ReplayedState { view, time_us, mut warnings } = self.replay_any_plan(archive, target).await?;
        let (mut registers, path) = (self.registers(&archive.listing, time_us, target).await?, path.to_owned());
        if let Some(backup) = last_backup.filter(|backup| has_later_registers(backup, &registers, time_us)) {
            match self.registers_of(backup, &path).await {
                Err(error) if error.is_unreadable_object() => warnings.push(format!(
                    "backup {} has a newer copy of the registers, but that copy is unusable: {error}",
                    backup.name
                )),
                read => registers = read?,
            }
        }
        let cluster_id = self.history.cluster_id;
        let write = move || write_backup(&backup_of(&view, cluster_id, registers, warnings), &path);
        Ok((crate::system::blocking(write).await?, time_us))
    }

    async fn replay_any_plan(&self, archive: &ArchiveEvidence, target: RestoreTarget) -> Result<ReplayedState> {
        let (listing, mut warnings, mut reason, mut broken) = (&archive.listing, Vec::new(), None, None);
        let expected = self.expected_revision(listing, target, &mut warnings).await?;
        let mut plans = archive.assess().plans(target)?.peekable();
        while let Some(plan) = plans.next() {
            // A base that was dated by a slow clock contains writes from after its time.
            let is_too_late = expected.is_some_and(|(revision, is_exact)| is_exact && plan.base.revision > revision);
            // An earlier base of the same window needs the same segments.
            if broken == Some(plan.end) || (is_too_late && plans.peek().is_some()) {
                continue;
            }
            let replayed = match self.load_base(listing, plan.base).await {
                Ok((machine, mark)) => {
                    broken = Some(plan.end);
                    let replay =
                        LogReplay::new(machine, mark, target).at_least_to(expected.map_or(0, |(revision, _)| revision));
                    self.apply_segments(listing, replay, &plan).await
                }
                Err(error) => Err(error.about("a base snapshot in the archive is unusable")),
            };
            let state = match replayed {
                Err(error) if error.is_unreadable_object() => {
                    reason.get_or_insert(error.reason);
                    warnings.push(error.message);
                    continue;
                }
                replayed => replayed?,
            };
            warnings.extend(state.warnings);
            if let Some((revision, true)) = expected.filter(|(revision, _)| *revision != state.view.revision()) {
                warnings.push(format!(
                    "{target}: the result has revision {}, but by another clock this time is revision {revision}",
                    state.view.revision()
                ));
            }
            return Ok(ReplayedState { warnings, ..state });
        }
        Err(reason.unwrap_or(Corrupt).error(warnings.join("; ")))
    }

    async fn registers_of(&self, backup: &BackupManifest, scratch_file: &Path) -> Result<ReadRegistersResponse> {
        let downloaded = self.repository.download(backup, scratch_file, |_, _| ()).await;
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

    async fn apply_segments(
        &self,
        listing: &ArchiveListing,
        replay: LogReplay,
        plan: &ReplayPlan,
    ) -> Result<ReplayedState> {
        let mut segments = PlannedSegments::new(self, plan);
        let mut replay = segments.apply(listing, replay).await?;
        if !segments.unusable.is_empty() {
            // A plan omits the segments that add nothing to its base, but they extend the window before the damage.
            listing.links().filter(|name| name.timeline == plan.base.timeline).for_each(|name| replay.note_end(name));
        }
        segments.finish(if replay.has_reached_target() { 0 } else { plan.end.index }).await?;
        let mut state = replay.finish(&plan.end)?;
        let unneeded = segments.unusable.first();
        state.warnings.extend(
            unneeded.map(|(_, error)| format!("a log segment that this restore did not need is unreadable: {error}")),
        );
        Ok(state)
    }

    /// Returns the newest readable copy of the registers that belongs to a state at `time_us`.
    async fn registers(
        &self,
        summary: &ArchiveListing,
        time_us: u64,
        target: RestoreTarget,
    ) -> Result<ReadRegistersResponse> {
        let mut listing = summary.clone();
        listing.names.retain(|name| name.kind == ArchiveObjectKind::Registers);
        // The summary may have merged the wanted copy into a later one of the same period.
        let later = listing.names.iter().filter(|name| name.time_us > time_us);
        let merged = later.filter(|name| name.time_us / REGISTERS_PERIOD_US == time_us / REGISTERS_PERIOD_US);
        for last in BTreeMap::from_iter(merged.map(|name| (name.timeline, *name))).into_values() {
            listing.names.extend(self.expand_copies(last).await?);
        }
        let time_us = listing.registers_for(time_us).map_or(time_us, |copy| copy.time_us);
        let mut warnings = Vec::new();
        while let Some(name) = listing.registers_at(time_us) {
            match self.get::<ReadRegistersResponse>(name).await {
                Ok(mut copy) => {
                    self.note_success(summary, name).await;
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
