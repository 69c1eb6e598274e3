//! Collects and reports the revisions that one time can mean if clocks stepped or differ.

use quorate_proto::quorate::v1::RevisionAtTime;

/// Records that the time of `at` means `revision` by a clock that is `distance_us` away.
pub fn add_candidate(at: &mut RevisionAtTime, revision: i64, distance_us: u64) {
    if revision == at.revision {
        return;
    }
    if at.latest_revision == 0 {
        (at.earliest_revision, at.latest_revision) = (at.revision, at.revision);
    }
    at.earliest_revision = at.earliest_revision.min(revision);
    at.latest_revision = at.latest_revision.max(revision);
    at.uncertainty_us = at.uncertainty_us.max(distance_us);
}

/// Names the revisions to choose from, if there are several.
pub fn ambiguity(at: &RevisionAtTime) -> Option<String> {
    (at.latest_revision > 0).then(|| {
        format!(
            "a clock stepped or the clocks differ, so this time can mean any revision from {} to {}",
            at.earliest_revision, at.latest_revision
        )
    })
}
