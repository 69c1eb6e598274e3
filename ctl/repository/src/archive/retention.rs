//! Deletes the expired objects of the archive, and whole timelines.

use quorate_archive::{ArchiveListing, ArchiveName, ArchiveObjectKind};

use super::folder::ArchiveFolder;
use super::listing::name_below;
use crate::error::FailureReason::InvalidConfiguration;
use crate::error::Result;
use crate::store::RefusedDeletions;

impl ArchiveFolder {
    /// Deletes the objects that `expired` represents. It comes from a summarized listing, so one name can represent
    /// many objects. If the storage refuses some, this fails after it has deleted the others.
    pub async fn delete_expired(&self, expired: &ArchiveListing) -> Result<()> {
        let mut refused = RefusedDeletions::default();
        // Delete the manifests of the base snapshots first, so that an interruption never leaves a base whose parts or
        // segments are missing.
        let bases = expired.bases().into_iter().map(|base| self.path(base)).collect();
        self.repository.delete_each(bases, &mut refused).await?;
        let locked_bases: Vec<_> = refused.0.iter().filter_map(|(path, _)| ArchiveName::parse(path)).collect();
        let (folder, mut result) = (self.history.log_prefix(), refused.ensure_none());
        let prefix = format!("{folder}/");
        // The copies of the registers sort before older segments. Each kind is deleted in a pass of its own, because a
        // pass ends when it reaches many objects that are still locked.
        for registers in [false, true] {
            let is_in_pass =
                |name: &ArchiveName| name.kind != ArchiveObjectKind::Base && (name.index == 0) == registers;
            let Some(last) = expired.names.iter().rfind(|name| is_in_pass(name)) else { continue };
            let is_expired = |path: &str| {
                name_below(&prefix, path).is_some_and(|name| {
                    let object = name.subject().unwrap_or(name.owner());
                    is_in_pass(&name) && !locked_bases.contains(&object) && expired.cover(name).is_some()
                })
            };
            let last = format!("{prefix}{}-{:016}~", last.sort_prefix(), last.time_us);
            let mut refused = RefusedDeletions::default();
            let deleted = self.repository.delete_matching(&folder, Some(&last), is_expired, &mut refused).await;
            result = result.and(deleted).and(refused.ensure_none());
        }
        result
    }

    /// Deletes all objects of a timeline, and returns whether it had any. Fails if no other timeline has a base.
    pub async fn delete_timeline(&self, timeline: u64) -> Result<bool> {
        let mut listing = self.summary().await?;
        let bases = listing.bases();
        if !bases.is_empty() && bases.iter().all(|base| base.timeline == timeline) {
            let why = "is the only one that can be restored, so nothing was removed";
            return Err(InvalidConfiguration.error(format!("--timeline {timeline} {why}: check the number")));
        }
        listing.names.retain(|name| name.timeline == timeline);
        self.delete_expired(&listing).await.map(|()| !listing.names.is_empty())
    }
}
