//! Lists the restore points in backups and in the log archive, and selects one.
//!
//! The latest state takes its registers from the newest backup instead of the archiver's copy, if
//! that backup has no warnings, and began after the copy and within the archive's last minute.

use std::collections::BTreeMap;

use jiff::Timestamp;
use quorate_archive::{ArchiveError, ArchiveEvidence, ArchiveObjectKind, ArchiveWindow, RestoreTarget, timestamp};

use crate::clock;
use crate::common_cut::common_cut;
use crate::error::FailureReason::{AmbiguousHistory, BackupNotFound, LogGap, TargetOutsideWindow};
use crate::error::{RepositoryError, Result};
use crate::history::{HistoryId, HistoryWindow};
use crate::inventory::{Inventory, StoredBackup};
use crate::manifest::{BackupManifest, BackupName};
use crate::selection::{HistoryEnd, ensure_not_rolled_back, newest_history};
use crate::store::Repository;

#[derive(clap::Args, Clone, Default, Debug)]
pub struct RestoreSelector {
    /// Use this backup, or `latest` for the newest backup, without replaying the log archive. The default is the newest
    /// state in the backups and the log archive
    #[arg(long, value_name = "NAME", conflicts_with_all = ["to_revision", "to_time"])]
    pub backup: Option<String>,
    /// The state at this revision
    #[arg(long, value_name = "REVISION", conflicts_with = "to_time", value_parser = clap::value_parser!(i64).range(1..))]
    pub to_revision: Option<i64>,
    /// The state at this time, with a time zone offset, such as 2027-01-31T12:00:00Z
    #[arg(long, value_name = "TIME")]
    pub to_time: Option<Timestamp>,
    /// Consider only this backup history. Required if the repository has data of unrelated clusters
    #[arg(long)]
    pub history: Option<HistoryId>,
    /// Consider only this timeline of the log archive. Required if a copy of the cluster's volumes has archived beside
    /// the original
    #[arg(long, value_name = "NUMBER", conflicts_with = "backup")]
    pub timeline: Option<u64>,
    /// Restore the users exactly as they were. By default, deletions, password changes and revoked roles that the
    /// repository has recorded since then stay in effect
    #[arg(long)]
    pub revive_users: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestorePoint<'a> {
    Backup(&'a StoredBackup),
    Archive(HistoryId, RestoreTarget),
}

#[derive(Clone, Default, Debug)]
pub struct RestorePoints {
    pub inventory: Inventory,
    /// The listed ranges of the log archive, which a restore tries even if they are damaged, oldest first within each
    /// history.
    windows: Vec<HistoryWindow>,
    pub(crate) archives: BTreeMap<HistoryId, ArchiveEvidence>,
    /// Why a part of each archive cannot be read.
    unreadable: BTreeMap<HistoryId, String>,
    /// The first damage that was found in each archive while these points were collected.
    damage: BTreeMap<HistoryId, RepositoryError>,
}

impl RestorePoint<'_> {
    fn history(self) -> HistoryId {
        match self {
            RestorePoint::Backup(backup) => backup.manifest.history,
            RestorePoint::Archive(history, _) => history,
        }
    }
}

impl RestoreSelector {
    pub(crate) fn target(&self) -> Option<RestoreTarget> {
        let time = self.to_time.map(|time| RestoreTarget::Time(time.as_microsecond().try_into().unwrap_or(0)));
        self.to_revision.map(RestoreTarget::Revision).or(time)
    }

    pub(crate) fn named_backup(&self) -> Option<&str> {
        self.backup.as_deref().filter(|name| *name != BackupName::LATEST)
    }

    fn is_within(&self, window: &HistoryWindow) -> bool {
        self.history.is_none_or(|history| history == window.history)
            && self.to_revision.is_none_or(|revision| (window.from_revision..=window.to_revision).contains(&revision))
            && self.to_time.is_none_or(|time| (window.from_time..=window.to_time).contains(&time))
    }
}

impl RestorePoints {
    fn ends(&self) -> Vec<HistoryEnd> {
        let archived = self.windows.iter().map(|w| HistoryEnd {
            history: w.history,
            revision: w.to_revision,
            since: w.from_time,
            time: w.to_time,
            has_registers: false,
        });
        let mut ends: Vec<_> = self.inventory.ends().into_iter().chain(archived).collect();
        // Segments outside every window still show that their cluster was alive. They cannot make a history the newest
        // one to restore if it has nothing else.
        let last_restorable = ends.iter().map(|end| end.history.incarnation).max();
        for (&history, archive) in &self.archives {
            let counts = Some(history.incarnation) < last_restorable || ends.iter().any(|end| end.history == history);
            ends.extend(archive.listing.last_change_and_end().into_iter().flatten().filter(|_| counts).map(|last| {
                let time = timestamp(last.time_us);
                HistoryEnd { history, revision: last.revision, since: time, time, has_registers: false }
            }));
        }
        ends
    }

    fn add_archive(&mut self, history: HistoryId, archive: ArchiveEvidence) {
        self.windows.extend(windows_of(history, archive.listing.windows()));
        self.archives.insert(history, archive);
    }

    /// Fails if two copies of the cluster have written to this history. Its backups may then be of either copy.
    pub fn ensure_one_writer(&self, history: HistoryId) -> Result<()> {
        self.archives
            .get(&history)
            .and_then(|archive| archive.assess().conflict)
            .map_or(Ok(()), |error| Err(error.into()))
    }

    /// Returns a warning if a cluster that is unrelated to `own` has stored data in this folder.
    pub fn foreign_data_warning(&self, own: HistoryId) -> Option<String> {
        crate::selection::foreign_data_warning(&self.ends(), own)
    }

    /// Returns warnings about everything that limits the log archive of `only`, or of any history.
    pub fn archive_warnings(&self, only: Option<HistoryId>) -> Vec<String> {
        let mut warnings = Vec::new();
        for (history, archive) in self.archives.iter().filter(|(id, _)| only.is_none_or(|only| only == **id)) {
            let assessment = archive.assess();
            warnings.extend(self.unreadable.get(history).cloned());
            warnings.extend(assessment.damaged.last().map(|name| {
                let parts = if name.kind == ArchiveObjectKind::Base { " or one of its parts" } else { "" };
                format!("in the log archive of {history}, {name}{parts} was found damaged: if it has been recovered, run `quoratectl backup verify`")
            }));
            // Comparing timelines and backups reads objects that no replay needs. Their damage may have no record.
            if let Some(error) = self.damage.get(history).filter(|_| assessment.damaged.is_empty()) {
                warnings.push(format!("the log archive of {history} has a damaged object: {error}"));
            }
            warnings.extend(assessment.blocker_to_latest().map(|error| {
                format!("the latest state cannot be restored from the log archive of {history}: {error}")
            }));
        }
        warnings
    }

    /// Returns the other backups that have exactly the revision or time for which `point` was selected.
    pub(crate) fn other_copies(&self, point: RestorePoint<'_>, selector: &RestoreSelector) -> Vec<RestorePoint<'_>> {
        // Without a target, an older backup of the same revision can lack users, leases and registers.
        let matches = |backup: &&StoredBackup| {
            selector.target().is_some() && !backup.health.is_failed() && selector.is_within(&backup.window())
        };
        let backups = self.inventory.of_history(point.history()).rev().filter(matches).map(RestorePoint::Backup);
        backups.filter(|other| *other != point).collect()
    }

    /// Returns the backup history `chosen`, or the newest history if none is chosen. Returns `None` if the repository
    /// has nothing to restore.
    pub fn history(&self, chosen: Option<HistoryId>) -> Result<Option<HistoryId>> {
        let ends = self.ends();
        match chosen {
            None => newest_history(&ends, &self.inventory.successions),
            Some(history) if ends.iter().any(|end| end.history == history) => Ok(chosen),
            Some(history) => {
                Err(BackupNotFound.error(format!("--history {history} has no backup: see `quoratectl backup list`")))
            }
        }
    }

    /// The ranges of the log archive in which no damage is known, oldest first within each history.
    pub fn intact_windows(&self) -> Vec<HistoryWindow> {
        self.archives.iter().flat_map(|(history, archive)| windows_of(*history, archive.assess().windows)).collect()
    }

    /// Returns the newest intact restore window of the log archive. If there is none, returns a window that contains
    /// only the newest backup.
    pub fn window(&self, history: HistoryId) -> Option<HistoryWindow> {
        let intact = self.intact_windows().into_iter().rfind(|window| window.history == history);
        intact.or_else(|| self.inventory.with_incomplete_failed().newest(history).ok().map(StoredBackup::window))
    }

    /// Returns the warnings for restoring a backup. A warning is given if the backup is not verified, or if newer data
    /// was skipped.
    pub(crate) fn warnings(
        &self,
        StoredBackup { manifest, health }: &StoredBackup,
        selector: &RestoreSelector,
    ) -> Vec<String> {
        let status = || format!("the status of backup {} is {}", manifest.name, health.label());
        let mut cautions = Vec::from_iter((!health.is_verified()).then(status));
        if selector.target().is_some() || selector.backup.as_ref() == Some(&manifest.name) {
            return cautions;
        }
        if let Some(newer) =
            self.inventory.of_history(manifest.history).next_back().filter(|last| last.manifest != *manifest)
        {
            let why = if newer.health.is_failed() {
                "it failed verification"
            } else {
                "it is empty or belongs to an incomplete consistent cut"
            };
            cautions.push(format!("the newer backup {} was not used, because {why}", newer.manifest.name));
        }
        if let Some(window) = self.archived(manifest.history).filter(|window| window.to_revision > manifest.revision) {
            cautions.push(format!(
                "the log archive has writes that are newer than this backup: use --to-revision {} to include them",
                window.to_revision
            ));
        }
        cautions
    }

    /// Returns a warning if the log archive has writes after `revision` that are outside every restore window.
    pub(crate) fn stranded_writes(&self, history: HistoryId, revision: i64) -> Option<String> {
        let reachable = self.archived(history).map_or(revision, |window| window.to_revision.max(revision));
        let last = self.archives.get(&history)?.listing.last_revision().filter(|last| *last > reachable)?;
        Some(format!(
            "the archived writes after revision {reachable}, up to revision {last}, cannot be restored, because a base snapshot or a log segment is missing"
        ))
    }

    /// Returns a warning if a history that is later than `restored` has archived writes, but no restore point.
    pub(crate) fn stranded_history(&self, restored: HistoryId) -> Option<String> {
        let mut later = self.archives.iter().filter(|(history, _)| history.incarnation > restored.incarnation);
        let (history, _) =
            later.rfind(|(id, archive)| archive.listing.last_revision() > Some(1) && self.archived(**id).is_none())?;
        Some(format!(
            "the archived writes of the later history {history} cannot be restored, because a base snapshot is missing"
        ))
    }

    /// Fails if the log archive has writes that are later than this backup but cannot be restored because of a gap.
    /// Restoring the backup would otherwise lose those writes silently.
    fn ensure_no_gap_hides_writes(&self, manifest: &BackupManifest) -> Result<()> {
        let has_gap = |archive: &ArchiveEvidence| {
            matches!(archive.assess().plans(RestoreTarget::Latest), Err(ArchiveError::Gap { .. }))
        };
        match self.stranded_writes(manifest.history, manifest.revision) {
            Some(why) if self.archives.get(&manifest.history).is_some_and(has_gap) => {
                Err(LogGap.error(format!("{why}: use --backup latest to restore without those writes")))
            }
            _ => Ok(()),
        }
    }

    /// The newest listed range of the log archive, whether or not it is damaged.
    pub fn archived(&self, history: HistoryId) -> Option<HistoryWindow> {
        self.windows.iter().rfind(|window| window.history == history).copied()
    }

    fn newest(&self, selector: &RestoreSelector) -> Result<Option<RestorePoint<'_>>> {
        let Some(history) = self.history(selector.history)? else {
            return self.inventory.ensure_readable_since(Timestamp::MIN, None).map(|()| None);
        };
        self.ensure_one_writer(history)?;
        let backup = self.inventory.newest(history);
        // Prefer a backup from a consistent cut to the log archive, because the archives of clusters that share
        // transactions end at different points.
        let is_better = |window: &HistoryWindow| {
            backup.as_ref().ok().is_none_or(|StoredBackup { manifest, .. }| {
                manifest.cut.is_empty()
                    && (window.to_revision, window.to_time) > (manifest.revision, manifest.created_at)
            })
        };
        let archived = self.archived(history).filter(|window| selector.backup.is_none() && is_better(window));
        let (point, source, window) = if let Some(window) = archived {
            (RestorePoint::Archive(history, RestoreTarget::Latest), "the log archive".to_owned(), window)
        } else {
            let backup = backup?;
            if selector.backup.is_none() {
                self.ensure_no_gap_hides_writes(&backup.manifest)?;
            }
            (RestorePoint::Backup(backup), format!("backup {}", backup.manifest.name), backup.window())
        };
        // A point that is dated far in the future shows a wrong clock and not a rollback, unless this clock is behind.
        let (now, mut ends) = (clock::now(), self.ends());
        ends.retain(|end| window.to_time > now || end.time.duration_since(now).as_hours() < 24);
        ensure_not_rolled_back(&source, window, &ends)?;
        self.inventory.ensure_readable_since(window.to_time, selector.history)?;
        Ok(Some(point))
    }

    fn at(&self, selector: &RestoreSelector, target: RestoreTarget) -> Result<RestorePoint<'_>> {
        // Choose the backup history first, which fails if the repository contains unrelated clusters. A cluster must
        // not be chosen merely because its history covers the restore target.
        let newest = self.history(selector.history)?;
        newest.map(|history| self.ensure_one_writer(history)).transpose()?;
        let backups = self.inventory.backups.iter().filter(|backup| !backup.health.is_failed());
        let backups = backups.map(|backup| (backup.window(), RestorePoint::Backup(backup)));
        let archived = self.windows.iter().map(|window| (*window, RestorePoint::Archive(window.history, target)));
        let mut matching = backups.chain(archived).filter(|(window, _)| selector.is_within(window));
        let Some((best, point)) = matching.next_back() else {
            // No restore point covers the target. If there is a log archive, select it anyway, because the replay then
            // reports whether the target is in a gap or outside the archive.
            let history = newest.filter(|history| self.archived(*history).is_some());
            return history.map(|history| RestorePoint::Archive(history, target)).ok_or_else(|| {
                TargetOutsideWindow
                    .error(format!("{target} is not in any backup or archived log: see `quoratectl backup list`"))
            });
        };
        matching.find(|(other, _)| other.history != best.history).map_or(Ok(point), |(other, _)| {
            let (one, other) = (best.history, other.history);
            Err(AmbiguousHistory.error(format!("{target} is in histories {one} and {other}: choose with --history")))
        })
    }
}

fn windows_of(history: HistoryId, windows: Vec<ArchiveWindow>) -> Vec<HistoryWindow> {
    windows.into_iter().map(|window| HistoryWindow::of_archive(history, window)).collect()
}

impl Repository {
    /// Lists the backups and log archives, for a restore.
    pub async fn restore_points(&self) -> Result<RestorePoints> {
        self.collect_points(|_| false).await
    }

    /// Like [`Repository::restore_points`], for a report. It also checks the objects of the log archive of `only`, or
    /// of all archives, as far as that is possible without replaying them.
    pub async fn survey(&self, only: Option<HistoryId>) -> Result<RestorePoints> {
        self.collect_points(|history| only.is_none_or(|only| only == history)).await
    }

    async fn collect_points(&self, is_surveyed: impl Fn(HistoryId) -> bool) -> Result<RestorePoints> {
        let histories = self.histories().await?;
        let mut points = RestorePoints { inventory: self.inventory_of(&histories).await?, ..RestorePoints::default() };
        for history in histories {
            let folder = self.archive(history);
            if is_surveyed(history) {
                let (mut archive, unreadable) = folder.survey().await?;
                archive.foreign_backups = folder.foreign_backups(&archive.listing, &points.inventory).await?;
                points.unreadable.extend(Some(history).zip(unreadable.warning(history)));
                points.add_archive(history, archive);
            } else {
                points.add_archive(history, folder.evidence_beside(&points.inventory).await?);
            }
            points.damage.extend(Some(history).zip(folder.first_damage.get().cloned()));
        }
        Ok(points)
    }

    /// Lists only what `selector` can choose.
    pub(crate) async fn restore_points_for(&self, selector: &RestoreSelector) -> Result<RestorePoints> {
        if selector.named_backup().is_some() {
            return Ok(RestorePoints { inventory: self.inventory().await?, ..RestorePoints::default() });
        }
        let (all, mut chosen) = (self.restore_points().await?, RestorePoints::default());
        let Some(timeline) = selector.timeline else { return Ok(all) };
        for (history, mut archive) in all.archives {
            archive.listing.names.retain(|name| name.timeline == timeline);
            archive.foreign_backups.clear();
            chosen.add_archive(history, archive);
        }
        if chosen.windows.is_empty() {
            let remedy = "omit the flag, and choose one of the timelines that the error then names";
            return Err(
                BackupNotFound.error(format!("--timeline {timeline} does not exist or has no base snapshot: {remedy}"))
            );
        }
        Ok(chosen)
    }

    /// Returns the listed ranges of a history's log archive, oldest first.
    pub(crate) async fn archive_windows(&self, history: HistoryId) -> Result<Vec<HistoryWindow>> {
        Ok(windows_of(history, self.archive(history).summary().await?.windows()))
    }

    /// Selects the backup or the point in the log archive to restore. If the selector names a backup, a history or a
    /// target, this never fails with `NoBackup`.
    pub async fn select<'a>(&self, points: &'a RestorePoints, selector: &RestoreSelector) -> Result<RestorePoint<'a>> {
        if let Some(name) = selector.named_backup() {
            return points.inventory.named(name, selector.history).map(RestorePoint::Backup);
        }
        if let Some(target) = selector.target() {
            return points.at(selector, target);
        }
        let Some(point) = points.newest(selector)? else { return Err(self.explain_absence().await) };
        let history = point.history();
        let members = self.cut_members(&points.inventory, history).await?;
        let Some(cut) = common_cut(&points.inventory, history, &members)? else { return Ok(point) };
        if selector.backup.is_none() {
            self.ensure_cut_is_latest(cut, &members).await?;
        }
        Ok(RestorePoint::Backup(cut))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BackupHealth;

    #[test]
    fn a_restore_target_needs_the_history_flag_if_the_repository_holds_unrelated_clusters() {
        let [orders, billing] = [1, 2].map(|id| HistoryId { dataset_id: id, incarnation: 1, cluster_id: id });
        let mut points = RestorePoints::default();
        for (history, to_revision) in [(orders, 5), (billing, 20)] {
            let window = ArchiveWindow { from_revision: 1, to_revision, from_us: 0, to_us: to_revision.unsigned_abs() };
            points.windows.push(HistoryWindow::of_archive(history, window));
        }
        let by_time = RestoreSelector { to_time: Some(timestamp(15)), ..RestoreSelector::default() };
        for selector in [RestoreSelector { to_revision: Some(15), ..RestoreSelector::default() }, by_time] {
            let target = selector.target().unwrap();
            assert_eq!(points.at(&selector, target).unwrap_err().reason, AmbiguousHistory);
            let named = RestoreSelector { history: Some(billing), ..selector };
            assert_eq!(points.at(&named, target).unwrap(), RestorePoint::Archive(billing, target));
        }
    }

    #[test]
    fn an_archive_that_ended_before_a_rollback_is_not_the_default_restore_source() {
        let history = HistoryId { dataset_id: 7, incarnation: 1, cluster_id: 1 };
        let window = ArchiveWindow { from_revision: 1, to_revision: 50, from_us: 0, to_us: 3_600_000_000 };
        for (second, expected) in [(60, Ok(true)), (7_200, Err(AmbiguousHistory))] {
            let created_at = Timestamp::from_second(second).unwrap();
            let manifest = BackupManifest { history, revision: 20, created_at, ..BackupManifest::default() };
            let mut points = RestorePoints::default();
            points.inventory.backups.push(StoredBackup { manifest, health: BackupHealth::Unverified });
            points.windows.push(HistoryWindow::of_archive(history, window));
            let chosen = points.newest(&RestoreSelector::default()).map_err(|error| error.reason);
            assert_eq!(chosen.map(|point| matches!(point, Some(RestorePoint::Archive(..)))), expected, "{second}");
        }
    }
}
