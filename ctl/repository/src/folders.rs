//! Tells a user who searched an empty folder which folders of the repository hold data.

use std::collections::VecDeque;
use std::time::Duration;

use crate::clock;
use crate::history::HistoryId;
use crate::store::Repository;

/// The folders of the operator are `NAMESPACE/NAME`.
const DEPTH_MAX: usize = 2;
/// The search is only a hint, so it is bounded in a large or slow bucket.
const LISTINGS_MAX: usize = 64;
const SEARCH_LIMIT: Duration = Duration::from_secs(10);
const NAMED_MAX: usize = 5;

impl Repository {
    /// Returns the message for a folder that has no backup.
    pub(crate) async fn describe_empty_folder(&self) -> String {
        let folder = self.folder();
        if folder.is_empty() {
            return "the repository has no backup".to_owned();
        }
        let mut found = Vec::new();
        // After a timeout, the folders that were found until then are still useful.
        let _ = clock::timeout(SEARCH_LIMIT, self.find_used_folders(&mut found)).await;
        let missing = format!("the repository has no backup in the folder {folder:?}");
        if found.is_empty() {
            return missing;
        }
        let named: Vec<_> = found.iter().take(NAMED_MAX).map(|folder| format!("{folder:?}")).collect();
        let more = if found.len() > NAMED_MAX { " and others" } else { "" };
        format!("{missing}, but has data in {}{more}: choose the folder with --prefix", named.join(", "))
    }

    /// Collects the other folders that contain a backup history, beginning with the siblings of this folder.
    async fn find_used_folders(&self, found: &mut Vec<String>) {
        let parent = self.folder().rsplit_once('/').map(|(parent, _)| parent);
        let mut pending: VecDeque<_> = parent.map(|parent| (self.root().child(parent), 1)).into_iter().collect();
        pending.push_back((self.root(), DEPTH_MAX));
        for _ in 0..LISTINGS_MAX {
            let Some((next, depth)) = pending.pop_front().filter(|_| found.len() <= NAMED_MAX) else { return };
            // The credentials may permit listing only some folders.
            let mut names = next.entries().await.unwrap_or_default();
            if names.extract_if(.., |name| name.parse::<HistoryId>().is_ok()).count() > 0 {
                found.push(if next.folder().is_empty() { "/" } else { next.folder() }.to_owned());
            }
            for child in names.iter().rev().filter(|_| depth > 0).map(|name| next.child(name)) {
                if child.folder() != self.folder() && Some(child.folder()) != parent {
                    pending.push_front((child, depth - 1));
                }
            }
        }
    }
}
