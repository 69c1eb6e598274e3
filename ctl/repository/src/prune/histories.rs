//! Removes whole backup histories, including their backups and log archives.

use std::time::Duration;

use jiff::Timestamp;
use quorate_archive::{ArchiveName, ArchiveObjectKind};

use super::PruneOutcome;
use crate::clock;
use crate::error::FailureReason::{Corrupt, LastVerifiedBackup, StorageUnreachable};
use crate::error::{RepositoryError, Result};
use crate::history::HistoryId;
use crate::inventory::{Inventory, StoredBackup, damage_time};
use crate::manifest::MANIFEST;
use crate::store::{RefusedDeletions, Repository, StoredObject};
use crate::succession::{confirmation_command, is_marker};

/// The name of the empty object that marks a backup history as replaced by a restore. The retention period of that
/// history starts at the object's modification time.
const SUPERSEDED: &str = "superseded";

/// The modification times of the objects of a history.
#[derive(Default)]
struct HistoryTimes {
    oldest: Option<Timestamp>,
    newest: Option<Timestamp>,
    superseded: Option<Timestamp>,
}

impl HistoryTimes {
    /// Whether this backup history stopped changing before the history `later` began. If it did not, `later` may be a
    /// restored copy that runs alongside the original cluster. The restore time of `later` is checked in addition to
    /// its oldest object, because retention removes old objects.
    fn ended_before(&self, later: HistoryId, later_times: &HistoryTimes) -> bool {
        self.newest <= later_times.oldest.min(Some(later.end_of_handover()))
            && self.superseded.is_none_or(|superseded| self.newest <= Some(superseded))
    }
}

/// Whether the backup history `current` descends from `old` through restores of the same dataset, and has verified
/// backups that can replace the backups of `old`.
fn supersedes(inventory: &Inventory, current: HistoryId, old: HistoryId) -> bool {
    let is_usable = |backup: &&StoredBackup| backup.health.is_verified() && inventory.is_complete(backup);
    let verified: Vec<_> = inventory.of_history(current).filter(is_usable).map(|backup| &backup.manifest).collect();
    let had_cut = inventory.of_history(old).any(|backup| !backup.manifest.cut.is_empty());
    old.dataset_id != 0
        && old.dataset_id == current.dataset_id
        && current.incarnation > old.incarnation.max(1)
        && verified.iter().any(|manifest| manifest.has_values())
        && (!had_cut || verified.iter().any(|manifest| !manifest.cut.is_empty()))
}

/// Returns the name and the error of a backup in `history` that cannot be read now, but may be intact.
fn unreadable_backup(inventory: &Inventory, history: HistoryId) -> Option<(&str, &RepositoryError)> {
    let mut all = inventory.unreadable.iter();
    let (folder, error) = all.find(|(folder, error)| folder.history == history && error.reason != Corrupt)?;
    Some((&folder.name, error))
}

/// If `path` is the manifest of a backup or of an archived base snapshot, returns the path prefix that all objects of
/// that backup or snapshot share.
fn committed_prefix(path: &str) -> Option<&str> {
    let is_base = ArchiveName::parse(path).is_some_and(|name| name.kind == ArchiveObjectKind::Base);
    path.strip_suffix(if is_base { "base" } else { MANIFEST })
}

/// Returns an earlier history that `new` is not confirmed to replace, and that keeps `old` from being deleted. That is
/// `old` itself, or one before it, for which `old` may be the only link to `new`.
fn unconfirmed(inventory: &Inventory, histories: &[HistoryId], new: HistoryId, old: HistoryId) -> Option<HistoryId> {
    let mut affected = histories.iter().copied().filter(|other| *other == old || old.may_replace(*other));
    affected.rfind(|other| !inventory.successions.is_confirmed(new, *other))
}

/// Whether the object is a record of damage, which does not show that the history's cluster is alive.
fn is_written_by_reader(path: &str) -> bool {
    damage_time(path).is_some() || ArchiveName::parse(path).is_some_and(|name| name.subject().is_some())
}

impl Repository {
    /// Removes the backup histories that have been superseded by `current` for at least `period`.
    pub(super) async fn prune_histories(
        &self,
        inventory: &Inventory,
        current: HistoryId,
        period: Duration,
        dry_run: bool,
        outcome: &mut PruneOutcome,
    ) -> Result<()> {
        // Use the earlier of the local time and the storage service's time, so that a clock that runs ahead cannot
        // expire a history early.
        let now = inventory.modified.min(clock::now());
        let is_replaced =
            |old: &HistoryId| supersedes(inventory, current, *old) && unreadable_backup(inventory, *old).is_none();
        let histories = self.histories().await?;
        for old in histories.iter().copied().filter(is_replaced) {
            if let Some(other) = unconfirmed(inventory, &histories, current, old) {
                outcome.warnings.push(format!(
                    "history {old} is kept, because this cluster may be only a copy of {other}: if it has replaced \
                     that cluster, run {}",
                    confirmation_command(current, [other])
                ));
                continue;
            }
            let times = self.history_times(old).await?;
            if !times.ended_before(current, &self.history_times(current).await?) {
                continue;
            }
            let age = times.superseded.and_then(|since| Duration::try_from(now.duration_since(since)).ok());
            if age.unwrap_or_default() < period {
                if times.superseded.is_none() && !dry_run {
                    self.put(&format!("{old}/{SUPERSEDED}"), bytes::Bytes::new()).await?;
                }
                continue;
            }
            if !dry_run {
                self.read_back_replacement(inventory.last_verified(current)).await?;
            }
            let removed = if dry_run { Ok(()) } else { self.remove_history(old).await };
            match removed.map_err(|error| error.about(format!("cannot remove history {old}"))) {
                Ok(()) => {
                    outcome.histories.push(old);
                    outcome.folders.push(old.to_string());
                }
                Err(error) if error.reason == StorageUnreachable => return Err(error),
                Err(error) => outcome.failures.push(error),
            }
        }
        Ok(())
    }

    /// Deletes a backup history, and returns whether it existed. Unless `force` is set, the history must have been
    /// superseded by a later history.
    pub async fn delete_history(&self, history: HistoryId, force: bool) -> Result<bool> {
        let histories = self.histories().await?;
        if !histories.contains(&history) {
            return Ok(false);
        }
        if !force {
            let inventory = self.inventory().await?;
            if let Some((name, error)) = unreadable_backup(&inventory, history) {
                return Err(error.clone().about(format!("backup {name} is unreadable, so deleting it needs --force")));
            }
            let (times, mut is_replaced) = (self.history_times(history).await?, false);
            let is_successor = |later: &HistoryId| {
                supersedes(&inventory, *later, history)
                    && unconfirmed(&inventory, &histories, *later, history).is_none()
            };
            for later in histories.iter().copied().filter(is_successor) {
                is_replaced |= times.ended_before(later, &self.history_times(later).await?);
            }
            if !is_replaced {
                return Err(LastVerifiedBackup.error(format!(
                    "history {history} may be in use or have the only copy of its data, because no confirmed successor \
                     began after its last change and has a verified backup: check it, then use --force"
                )));
            }
        }
        self.remove_history(history).await.map(|()| true)
    }

    async fn history_times(&self, history: HistoryId) -> Result<HistoryTimes> {
        let (marker, mut times) = (format!("{history}/{SUPERSEDED}"), HistoryTimes::default());
        // A history is deleted on this evidence, so one listing that omits its newest objects must not decide.
        for _ in 0..2 {
            let mut pages = self.pages(&history.to_string(), None)?;
            while let Some(page) = pages.next_page().await? {
                for StoredObject { path, modified, .. } in page {
                    if path == marker {
                        times.superseded = Some(modified);
                    } else if !is_written_by_reader(&path) && !is_marker(&path) {
                        times.oldest = Some(times.oldest.map_or(modified, |oldest| oldest.min(modified)));
                        times.newest = times.newest.max(Some(modified));
                    }
                }
            }
        }
        Ok(times)
    }

    /// Removes all objects of a backup history. The manifests of backups and base snapshots are deleted first, so that
    /// an interruption leaves no manifest without its data.
    async fn remove_history(&self, history: HistoryId) -> Result<()> {
        let (folder, mut locked) = (history.to_string(), RefusedDeletions::default());
        self.delete_matching(&folder, None, |path| committed_prefix(path).is_some(), &mut locked).await?;
        if locked.0.is_empty() {
            return self.delete_folder(&folder).await;
        }
        let kept: Vec<_> = locked.0.iter().filter_map(|(path, _)| committed_prefix(path)).collect();
        // Keep the marker, because the retention period of the locked backups would start again without it.
        let marker = format!("{history}/{SUPERSEDED}");
        let is_unneeded = |path: &str| path != marker && !kept.iter().any(|prefix| path.starts_with(prefix));
        self.delete_matching(&folder, None, is_unneeded, &mut RefusedDeletions::default()).await?;
        locked.ensure_none()
    }
}

#[cfg(test)]
mod tests {
    use quorate_archive::timestamp;

    use super::*;
    use crate::history::INCARNATION_EPOCH_US;
    use crate::inventory::DAMAGE_PREFIX;
    use crate::{BackupHealth, BackupManifest};

    #[test]
    fn a_history_has_ended_only_if_it_did_not_change_after_its_successor_began() {
        // All times are in seconds since the epoch of incarnation numbers. The successor was restored in second 1000.
        let at = |second: u64| timestamp(INCARNATION_EPOCH_US + second * 1_000_000);
        let successor = HistoryId { incarnation: 1_000 * 1_000_000, ..HistoryId::default() };
        for (last_change, marked, successor_oldest, has_ended) in [
            (1_000, None, 1_000, true),
            (1_001, None, 1_000, false),
            // The last upload may follow the restore by five minutes.
            (1_300, None, 2_000, true),
            (1_301, None, 2_000, false),
            (1_100, Some(1_100), 2_000, true),
            (1_101, Some(1_100), 2_000, false),
        ] {
            let old = HistoryTimes { oldest: Some(at(0)), newest: Some(at(last_change)), superseded: marked.map(at) };
            let new = HistoryTimes { oldest: Some(at(successor_oldest)), newest: Some(at(3_000)), superseded: None };
            assert_eq!(old.ended_before(successor, &new), has_ended, "{last_change}");
        }
    }

    #[test]
    fn only_records_of_damage_are_attributed_to_readers() {
        let base = ArchiveName { timeline: 1, index: 1, time_us: 1, revision: 1, kind: ArchiveObjectKind::Base };
        for (name, is_record) in [
            (format!("{DAMAGE_PREFIX}1000"), true),
            (base.damage_record().to_string(), true),
            (base.to_string(), false),
            (MANIFEST.to_owned(), false),
        ] {
            assert_eq!(is_written_by_reader(&format!("history/{name}")), is_record, "{name}");
        }
    }

    #[test]
    fn only_a_later_restore_of_the_same_known_dataset_supersedes_a_history() {
        let id = |dataset_id, incarnation, cluster_id| HistoryId { dataset_id, incarnation, cluster_id };
        let backup = |history| StoredBackup {
            manifest: BackupManifest { history, keys: 1, cut: vec!["own".to_owned()], ..BackupManifest::default() },
            health: BackupHealth::Verified(Timestamp::UNIX_EPOCH),
        };
        for (case, old, current, expected) in [
            ("restored", id(7, 1, 1), id(7, 5, 2), true),
            ("earlier", id(7, 9, 1), id(7, 5, 2), false),
            ("same incarnation", id(7, 5, 1), id(7, 5, 2), false),
            ("never restored", id(7, 0, 1), id(7, 1, 1), false),
            ("another dataset", id(7, 1, 1), id(8, 5, 2), false),
            ("no dataset ID", id(0, 1, 1), id(0, 5, 2), false),
        ] {
            let inventory = Inventory { backups: vec![backup(old), backup(current)], ..Inventory::default() };
            assert_eq!(supersedes(&inventory, current, old), expected, "{case}");
        }
    }
}
