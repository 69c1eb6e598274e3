//! Makes clusters that are backed up at consistent cuts choose the same cut, although each restores on its own.

use crate::error::FailureReason::{AmbiguousHistory, BackupNotFound};
use crate::error::Result;
use crate::inventory::{Inventory, StoredBackup};
use crate::manifest::HistoryId;

/// The cut to restore, or `None` if the newest backup is not part of one. `members` are the clusters of the last cut.
pub(crate) fn common_cut<'a>(
    own: &'a Inventory,
    history: HistoryId,
    members: &[(&str, Inventory)],
) -> Result<Option<&'a StoredBackup>> {
    let Ok(newest) = own.newest(history) else { return Ok(None) };
    let is_separate = newest.manifest.cut.is_empty();
    let complete = own.of_history(history).rfind(|backup| {
        let mut sharing = members.iter().filter(|(name, _)| backup.manifest.cut.iter().any(|member| member == name));
        // A process that was killed between two uploads leaves a cut that only some of its clusters have.
        !backup.manifest.cut.is_empty()
            && !backup.health.is_failed()
            && sharing.all(|(_, theirs)| counterpart(theirs, backup).is_some())
    });
    let Some(cut) = complete else {
        let clusters = newest.manifest.cut.join(", ");
        let why = format!(
            "no cut is complete in the folders of {clusters}: give the cluster's folder as --prefix, or choose with --backup"
        );
        return if is_separate { Ok(None) } else { Err(BackupNotFound.error(why)) };
    };
    for (cluster, theirs) in members {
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
    use crate::{BackupHealth, BackupManifest};

    /// Digits are cuts, and letters are separate backups.
    fn inventory(names: &str) -> Inventory {
        let backup = |name: char| {
            let cut = if name.is_ascii_digit() { vec!["a".to_owned(), "b".to_owned()] } else { Vec::new() };
            let manifest = BackupManifest { name: name.to_string(), cut, ..BackupManifest::default() };
            StoredBackup { manifest, health: BackupHealth::Unverified }
        };
        Inventory { backups: names.chars().map(backup).collect(), ..Inventory::default() }
    }

    #[test]
    fn all_clusters_make_the_same_choice() {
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
