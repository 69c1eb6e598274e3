//! Makes a group of clusters restore the same consistent cut, although each cluster is restored independently. A
//! consistent cut is a set of mutually consistent backups, one for each cluster.

use jiff::Timestamp;

use crate::error::FailureReason::{AmbiguousHistory, BackupNotFound};
use crate::error::Result;
use crate::history::HistoryId;
use crate::inventory::{BackupHealth, Inventory, StoredBackup};
use crate::store::Repository;

/// The folder that lists a cluster's partners, which are the other clusters in its consistent cuts. The list is written
/// before the first cut is uploaded.
const PARTNERS: &str = "partners";
const PARTNER_SUFFIX: &str = ".partner";

impl Repository {
    /// Records the partner clusters of a consistent cut. Call this for every cluster that has no backups yet, before
    /// any backup of the cut is uploaded. If the upload is then interrupted, the cluster can still find its partners'
    /// backups.
    pub async fn announce_cut(&self, clusters: &[String]) -> Result<()> {
        let known = self.partners().await?;
        for cluster in clusters.iter().filter(|cluster| !known.contains(cluster)) {
            self.put(&format!("{PARTNERS}/{cluster}{PARTNER_SUFFIX}"), bytes::Bytes::new()).await?;
        }
        Ok(())
    }

    async fn partners(&self) -> Result<Vec<String>> {
        let objects = self.list_confirmed(PARTNERS).await?;
        let names = objects.iter().filter_map(|object| object.path.rsplit('/').next()?.strip_suffix(PARTNER_SUFFIX));
        Ok(names.map(str::to_owned).collect())
    }

    /// Fails if a partner cluster has a backup from a consistent cut. In that case this cluster must not start empty,
    /// because that backup contains transactions that involved both clusters.
    pub(crate) async fn ensure_no_partner_has_cut(&self) -> Result<()> {
        for partner in self.partners().await? {
            let theirs = self.sibling(&partner).inventory().await?;
            let unreadable = theirs.ensure_readable_since(Timestamp::MIN, None);
            unreadable.map_err(|error| {
                error.about(format!("this cluster has no backup, but its partner cluster {partner} may have a backup from a consistent cut"))
            })?;
            if let Some(cut) = theirs.backups.iter().rfind(|backup| !backup.manifest.cut.is_empty()) {
                return Err(BackupNotFound.error(format!(
                    "this cluster has no backup, but its partner {partner} has the cut {}: to start empty, delete that cut or this cluster's folder",
                    cut.manifest.name
                )));
            }
        }
        Ok(())
    }

    /// Returns the clusters that took part in the last consistent cut of a backup history, with their backups.
    pub(crate) async fn cut_members<'a>(
        &self,
        own: &'a Inventory,
        history: HistoryId,
    ) -> Result<Vec<(&'a str, Inventory)>> {
        let last_cut = own.of_history(history).rfind(|backup| !backup.manifest.cut.is_empty());
        let mut members = Vec::new();
        for cluster in last_cut.map_or(&[][..], |backup| &backup.manifest.cut) {
            members.push((cluster.as_str(), self.sibling(cluster).inventory().await?));
        }
        Ok(members)
    }

    /// Fails if the log archive of any cluster continues after the consistent cut. The user must then choose between
    /// keeping transactions atomic and keeping the later writes.
    pub(crate) async fn ensure_cut_is_latest(&self, cut: &StoredBackup, members: &[(&str, Inventory)]) -> Result<()> {
        for (cluster, theirs) in members {
            let Some(StoredBackup { manifest, .. }) = counterpart(theirs, cut) else { continue };
            let window = self.sibling(cluster).archive_windows(manifest.history).await?.pop();
            if let Some(window) = window.filter(|window| window.to_revision > manifest.revision) {
                return Err(AmbiguousHistory.error(format!(
                    "the log archive of {cluster} continues after the cut {}, to revision {} at {:.0}: use --backup latest to restore the cut without those writes, or --to-revision, which can split transactions",
                    manifest.name, window.to_revision, window.to_time
                )));
            }
        }
        Ok(())
    }
}

/// Returns this cluster's backup from the newest complete consistent cut. A cut is complete if each of its clusters has
/// a backup whose verification result passes `accepts`. A cut can be incomplete if the process was killed between two
/// uploads.
pub(crate) fn complete_cut<'a>(
    own: &'a Inventory,
    history: HistoryId,
    members: &[(&str, Inventory)],
    accepts: fn(BackupHealth) -> bool,
) -> Option<&'a StoredBackup> {
    own.of_history(history).rfind(|backup| {
        let mut sharing = members.iter().filter(|(name, _)| backup.manifest.cut.iter().any(|member| member == name));
        !backup.manifest.cut.is_empty()
            && accepts(backup.health)
            && sharing.all(|(_, theirs)| counterpart(theirs, backup).is_some_and(|same| accepts(same.health)))
    })
}

/// Returns the consistent cut to restore, or `None` if the newest backup is not part of a cut. `members` lists the
/// clusters that took part in the last cut.
pub(crate) fn common_cut<'a>(
    own: &'a Inventory,
    history: HistoryId,
    members: &[(&str, Inventory)],
) -> Result<Option<&'a StoredBackup>> {
    let Ok(newest) = own.newest(history) else { return Ok(None) };
    let is_separate = newest.manifest.cut.is_empty();
    let Some(cut) = complete_cut(own, history, members, |health| !health.is_failed()) else {
        let clusters = newest.manifest.cut.join(", ");
        let why = format!(
            "the folders of {clusters} have no complete consistent cut: set --prefix to the cluster's folder, or use --backup"
        );
        return if is_separate { Ok(None) } else { Err(BackupNotFound.error(why)) };
    };
    for (cluster, theirs) in members {
        // Fail if this process cannot read a partner's backup from a later cut. The partner itself may be able to read
        // that backup, and would then restore a different cut.
        let is_later_cut = |name: &str| {
            own.of_history(history).any(|backup| {
                let StoredBackup { manifest, .. } = backup;
                manifest.name == name && !manifest.cut.is_empty() && manifest.created_at > cut.manifest.created_at
            })
        };
        if let Some((folder, error)) = theirs.unreadable.iter().find(|(folder, _)| is_later_cut(&folder.name)) {
            return Err(error
                .clone()
                .about(format!("cut {} of {cluster} is unreadable, so choose with --backup", folder.name)));
        }
        let their_newest = counterpart(theirs, cut).and_then(|same| theirs.newest(same.manifest.history).ok());
        if their_newest.is_some_and(|backup| backup.manifest.cut.is_empty() != is_separate) {
            return Err(AmbiguousHistory.error(format!(
                "only one of this cluster and {cluster} was backed up after their cut {}, so restoring the newest backups could split transactions: choose with --backup NAME",
                cut.manifest.name
            )));
        }
    }
    Ok((!is_separate).then_some(cut))
}

fn counterpart<'a>(theirs: &'a Inventory, StoredBackup { manifest, .. }: &StoredBackup) -> Option<&'a StoredBackup> {
    let mut usable = theirs.backups.iter().filter(|other| !other.health.is_failed());
    usable.find(|other| other.manifest.name == manifest.name && other.manifest.created_at == manifest.created_at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BackupManifest;

    /// Builds an inventory with one backup per character: a digit names a cut, and a letter names an independent
    /// backup.
    fn inventory(names: &str) -> Inventory {
        let backup = |name: char| {
            let cut = if name.is_ascii_digit() { vec!["a".to_owned(), "b".to_owned()] } else { Vec::new() };
            let manifest = BackupManifest { name: name.to_string(), cut, ..BackupManifest::default() };
            StoredBackup { manifest, health: BackupHealth::Unverified }
        };
        Inventory { backups: names.chars().map(backup).collect(), ..Inventory::default() }
    }

    #[test]
    fn all_clusters_choose_the_same_consistent_cut_for_a_restore() {
        for (a, b, expected) in [
            ("12", "12", Ok(Some("2"))),
            ("12", "1", Ok(Some("1"))),
            ("1x2", "12", Ok(Some("2"))),
            ("1x", "1y", Ok(None)),
            ("1x", "1", Err(AmbiguousHistory)),
            ("1", "2", Err(BackupNotFound)),
        ] {
            let members = [("a", inventory(a)), ("b", inventory(b))];
            for (_, own) in &members {
                let chosen = common_cut(own, HistoryId::default(), &members).map_err(|error| error.reason);
                assert_eq!(chosen.map(|cut| cut.map(|cut| cut.manifest.name.as_str())), expected, "{a} {b}");
            }
        }
    }
}
