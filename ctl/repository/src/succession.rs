//! Records which restored history replaces which earlier one.
//!
//! A rehearsal and a real restore leave the same objects, so only a marker can tell them apart. The markers are empty
//! objects in the folder `succession` of the restored history:
//!
//! - `began` is written before the history's first data. A history without it is from a release before 0.8.
//! - `replaces-HISTORY` confirms that this history has taken the place of `HISTORY`. It is also written for everything
//!   that `HISTORY` has replaced, so that removing a history does not break the chain.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use bytes::Bytes;

use crate::error::FailureReason::BackupNotFound;
use crate::error::Result;
use crate::history::HistoryId;
use crate::store::Repository;

const FOLDER: &str = "succession";
const BEGAN: &str = "began";
const REPLACES: &str = "replaces-";

/// A value of `--replaces`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplacedHistory {
    One(HistoryId),
    /// Every earlier history of the same data in the prefix.
    All,
}

impl FromStr for ReplacedHistory {
    type Err = String;

    fn from_str(text: &str) -> Result<ReplacedHistory, String> {
        if text == "all" { Ok(ReplacedHistory::All) } else { text.parse().map(ReplacedHistory::One) }
    }
}

// What the caller knows about the histories that a restored cluster has replaced.
#[derive(clap::Args, Clone, Default, Debug)]
pub struct SuccessionClaim {
    /// Confirm that the restored cluster has replaced this history, or `all` earlier ones in the prefix. It is then
    /// restored by default, and retention may remove the other. Do not use this flag for a copy. Can be repeated
    #[arg(long, value_name = "HISTORY|all")]
    pub replaces: Vec<ReplacedHistory>,
}

impl SuccessionClaim {
    /// Whether `new` replaces `old`, according to the caller or to the cluster's own record of its restores in place.
    /// `own_since` is the first incarnation that the cluster has served, or 0 if it was not restored in place.
    fn says_replaces(&self, new: HistoryId, own_since: u64, old: HistoryId) -> bool {
        let is_in_place = own_since != 0 && old.cluster_id == new.cluster_id && old.incarnation >= own_since;
        let is_named = |named: &ReplacedHistory| [ReplacedHistory::All, ReplacedHistory::One(old)].contains(named);
        new.may_replace(old) && (is_in_place || self.replaces.iter().any(is_named))
    }
}

/// The markers of one history.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct SuccessionMarkers {
    /// False for a history from before the markers, which is restored in place of all earlier ones without them.
    needs_confirmation: bool,
    replaced: BTreeSet<HistoryId>,
}

/// The markers of the restored histories in a repository.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Successions(BTreeMap<HistoryId, SuccessionMarkers>);

impl Successions {
    /// Whether a marker says that `new` replaces `old`. Only that permits deleting `old`.
    pub(crate) fn is_confirmed(&self, new: HistoryId, old: HistoryId) -> bool {
        self.0.get(&new).is_some_and(|markers| markers.replaced.contains(&old))
    }

    /// Whether `new` may be restored by default in place of the earlier history `old`. That is so if `new` is from
    /// before the markers, or if it has replaced `old` or a successor of `old` from before the markers.
    pub(crate) fn stands_in_for(&self, new: HistoryId, old: HistoryId) -> bool {
        let Some(own) = self.0.get(&new).filter(|markers| markers.needs_confirmation) else { return true };
        let is_unmarked_link = |successor: &HistoryId| {
            successor.may_replace(old) && self.0.get(successor).is_some_and(|markers| !markers.needs_confirmation)
        };
        own.replaced.contains(&old) || own.replaced.iter().any(is_unmarked_link)
    }
}

/// Returns the command that confirms a succession.
pub(crate) fn confirmation_command(new: HistoryId, replaced: impl IntoIterator<Item = HistoryId>) -> String {
    let flags: String = replaced.into_iter().flat_map(|old| [" --replaces ".to_owned(), old.to_string()]).collect();
    format!("`quoratectl backup confirm --history {new}{flags}` with the same repository flags")
}

/// Whether the object is a marker, which is neither data nor a sign that the history's cluster is alive.
pub(crate) fn is_marker(path: &str) -> bool {
    path.rsplit('/').nth(1) == Some(FOLDER)
}

impl Repository {
    /// Reads the markers of those `histories` that began with a restore. A single history needs none.
    pub async fn successions(&self, histories: &[HistoryId]) -> Result<Successions> {
        let mut all = BTreeMap::new();
        for &history in histories.iter().filter(|history| history.is_restored() && histories.len() > 1) {
            all.insert(history, self.read_markers(history).await?);
        }
        Ok(Successions(all))
    }

    async fn read_markers(&self, history: HistoryId) -> Result<SuccessionMarkers> {
        let objects = self.list_confirmed(&format!("{history}/{FOLDER}")).await?;
        let mut names = objects.iter().filter_map(|object| object.path.rsplit('/').next());
        let replaced = names.clone().filter_map(|name| name.strip_prefix(REPLACES)?.parse().ok()).collect();
        Ok(SuccessionMarkers { needs_confirmation: names.any(|name| name == BEGAN), replaced })
    }

    async fn put_marker(&self, history: HistoryId, name: &str) -> Result<()> {
        self.put(&format!("{history}/{FOLDER}/{name}"), Bytes::new()).await
    }

    /// Writes the missing markers of `history` if it began with a restore. Every writer calls this before it stores
    /// data. A failure to write a confirmation is ignored. `own_since` is [`quorate_backup::BackupOrigin::own_since`].
    pub async fn record_succession(&self, history: HistoryId, own_since: u64, claim: &SuccessionClaim) -> Result<()> {
        if !history.is_restored() {
            return Ok(());
        }
        let known = self.read_markers(history).await?;
        let folders = self.child(&history.to_string()).entries().await?;
        // Other programs can leave entries such as `.DS_Store`, which are no sign of an earlier release.
        let data_folders = [history.backups_prefix(), history.log_prefix()];
        let has_data = folders.iter().any(|name| data_folders.contains(&format!("{history}/{name}")));
        if !known.needs_confirmation && !has_data {
            self.put_marker(history, BEGAN).await?;
        }
        // A backup must not fail for lack of a confirmation. The next one tries again, and warns until then.
        let _ = self.write_confirmations(history, &known, |old| claim.says_replaces(history, own_since, old)).await;
        Ok(())
    }

    /// Writes the confirmations of `history` that are still missing. Success does not show that none is missing
    /// afterwards, because a listing can omit a predecessor.
    pub async fn write_missing_confirmations(
        &self,
        history: HistoryId,
        own_since: u64,
        claim: &SuccessionClaim,
    ) -> Result<()> {
        let known = self.read_markers(history).await?;
        self.write_confirmations(history, &known, |old| claim.says_replaces(history, own_since, old)).await
    }

    /// Marks `history` as the successor of each history that `is_replaced` selects, and of everything that those have
    /// replaced. Skips the markers in `known`.
    async fn write_confirmations(
        &self,
        history: HistoryId,
        known: &SuccessionMarkers,
        is_replaced: impl Fn(HistoryId) -> bool,
    ) -> Result<()> {
        let mut claimed = self.histories().await?;
        claimed.retain(|old| !known.replaced.contains(old) && is_replaced(*old));
        for old in claimed {
            let inherited = if old.is_restored() { self.read_markers(old).await?.replaced } else { BTreeSet::new() };
            // Write the marker of `old` last, so that an interrupted call is repeated in full.
            for replaced in inherited.difference(&known.replaced).chain([&old]) {
                self.put_marker(history, &format!("{REPLACES}{replaced}")).await?;
            }
        }
        Ok(())
    }

    /// Records that `history` has replaced the histories in `claim`. Returns all histories that it has replaced,
    /// directly or indirectly, and that are still in the repository.
    ///
    /// # Errors
    /// Fails without a change if a history is not in the repository, or cannot be a predecessor of `history`.
    pub async fn confirm_succession(&self, history: HistoryId, claim: &SuccessionClaim) -> Result<Vec<HistoryId>> {
        let histories = self.histories().await?;
        let refuse = |flag: &str, value: HistoryId, why: &str| {
            Err(BackupNotFound.error(format!("--{flag} {value} {why}: see `quoratectl backup list`")))
        };
        if !histories.contains(&history) || !history.is_restored() {
            return refuse("history", history, "is not a restored history in this prefix");
        }
        for named in &claim.replaces {
            if let ReplacedHistory::One(old) = *named
                && !(histories.contains(&old) && history.may_replace(old))
            {
                return refuse("replaces", old, "is not an earlier history of the same data in this prefix");
            }
        }
        self.write_missing_confirmations(history, 0, claim).await?;
        Ok(self.read_markers(history).await?.replaced.into_iter().filter(|old| histories.contains(old)).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use object_store::memory::InMemory;

    use super::*;
    use crate::envelope::Keyring;

    fn history(cluster_id: u64, incarnation: u64) -> HistoryId {
        HistoryId { dataset_id: 7, incarnation, cluster_id }
    }

    fn claim_to_replace(old: HistoryId) -> SuccessionClaim {
        SuccessionClaim { replaces: vec![ReplacedHistory::One(old)] }
    }

    #[test]
    fn a_restore_in_place_replaces_only_what_the_same_cluster_has_served() {
        let new = history(1, 90);
        let none = SuccessionClaim::default();
        assert!(none.says_replaces(new, 50, history(1, 50)) && none.says_replaces(new, 50, history(1, 70)));
        assert!(!none.says_replaces(new, 50, history(1, 1)), "a lost cluster with the same flags");
        assert!(!none.says_replaces(new, 50, history(2, 70)), "a copy");
        assert!(!none.says_replaces(new, 0, history(1, 50)), "a new cluster with the same flags");
        let all = SuccessionClaim { replaces: vec![ReplacedHistory::All] };
        assert!(all.says_replaces(new, 0, history(2, 70)) && !all.says_replaces(new, 0, history(2, 95)));
        assert!(!all.says_replaces(new, 0, HistoryId { dataset_id: 8, ..history(1, 1) }));
    }

    #[tokio::test]
    async fn a_history_from_before_the_markers_is_restored_by_default_but_confirms_nothing() {
        let store = Arc::new(InMemory::new());
        let repository = Repository::new(store, None, String::new(), Keyring::default(), Duration::from_secs(60));
        let all @ [first, unmarked, third, fourth] = [1, 20, 30, 40].map(|number| history(number, number));
        for old in [first, unmarked] {
            repository.put(&format!("{old}/log/object"), Bytes::new()).await.unwrap();
        }
        for new in [unmarked, third] {
            repository.record_succession(new, 0, &SuccessionClaim::default()).await.unwrap();
        }
        let found = repository.successions(&all).await.unwrap();
        assert!(found.stands_in_for(unmarked, first) && !found.is_confirmed(unmarked, first));
        assert!(!found.stands_in_for(third, unmarked) && !found.stands_in_for(third, first));

        assert_eq!(repository.confirm_succession(third, &claim_to_replace(unmarked)).await.unwrap(), [unmarked]);
        repository.record_succession(fourth, 0, &claim_to_replace(third)).await.unwrap();
        let found = repository.successions(&all).await.unwrap();
        assert!(found.is_confirmed(fourth, third) && found.is_confirmed(fourth, unmarked));
        assert!(found.stands_in_for(fourth, first) && !found.is_confirmed(fourth, first));
        assert!(repository.confirm_succession(third, &claim_to_replace(fourth)).await.is_err());
    }
}
