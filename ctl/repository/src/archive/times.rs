//! Resolves a time to a revision of the log archive, by every clock that the archive knows.

use quorate_archive::{ArchiveListing, TimePass, TimeSearch};
use quorate_proto::quorate::v1::RevisionAtTime;

use super::folder::ArchiveFolder;
use crate::error::{RepositoryError, Result};

#[derive(Default)]
pub(super) struct ResolvedTime {
    pub at: Option<RevisionAtTime>,
    /// Set if a clock was wrong, although no other revision is known to match.
    pub warning: Option<String>,
    /// The error of a segment that had to be skipped.
    pub unreadable: Option<RepositoryError>,
}

impl ArchiveFolder {
    /// Finds the revision at a time without replaying the log.
    pub(super) async fn resolve_time(&self, listing: &ArchiveListing, time_us: u64) -> Result<ResolvedTime> {
        let mut resolved = ResolvedTime::default();
        let mut passes = self.passes(listing, time_us, &mut resolved.unreadable).await?;
        let Some(&TimePass { revision, uncertainty_us, shift_us, .. }) = passes.first() else { return Ok(resolved) };
        if shift_us != 0 {
            for mut pass in self.passes(listing, time_us.saturating_add_signed(shift_us), &mut None).await? {
                pass.distance_us = shift_us.unsigned_abs();
                passes.push(pass);
            }
        }
        let mut at = RevisionAtTime { revision, uncertainty_us, ..RevisionAtTime::default() };
        passes.iter().for_each(|pass| quorate_archive::add_candidate(&mut at, pass.revision, pass.distance_us));
        resolved.warning = (shift_us != 0 && at.latest_revision == 0).then(|| {
            format!(
                "a clock of the cluster or the archiver was wrong by {}s at this time, which is revision {revision} by \
                 the archiver's clock: check that revision with `quoratectl history`",
                (shift_us.unsigned_abs() + 500_000) / 1_000_000
            )
        });
        Ok(ResolvedTime { at: Some(at), ..resolved })
    }

    /// Searches all restore windows, newest first.
    async fn passes(
        &self,
        listing: &ArchiveListing,
        time_us: u64,
        unreadable: &mut Option<RepositoryError>,
    ) -> Result<Vec<TimePass>> {
        let (mut passes, mut newer_start) = (Vec::new(), None::<(i64, u64)>);
        for plan in listing.plans_spanning(time_us) {
            let (base, end) = (plan.base, plan.end);
            let mut search = TimeSearch::new(plan, time_us);
            while let Some(name) = search.next_segment() {
                if name.is_run() {
                    search.expand(self.expand(name).await?);
                    continue;
                }
                match self.segment(name).await {
                    Ok(segment) => search.push(&segment),
                    Err(error) if error.is_unreadable_object() => {
                        unreadable.get_or_insert(error);
                        search.skip(name);
                    }
                    Err(error) => return Err(error),
                }
            }
            let mut found = search.finish();
            if let Some((revision, from_us)) = newer_start {
                // Concurrent archivers store the same revisions. Only an earlier part of the log is another pass.
                found.retain(|pass| pass.revision < revision);
                found.iter_mut().for_each(|pass| pass.distance_us = end.time_us.abs_diff(from_us));
            } else if !found.is_empty() {
                newer_start = Some((base.revision, base.time_us));
            }
            passes.extend(found);
        }
        Ok(passes)
    }
}
