//! Validates the rules for backup resources that their schemas cannot express.

use quorate_api::backup::{ArchiveSettings, BackupSettings};
use quorate_api::units;

use crate::model::backup::BackupProblem;
use crate::parse::pods::{check_annotations, check_labels, is_name};
use crate::parse::repository::{check_duration, check_repository, check_scratch_volume};

const DEFAULT_DEADLINE_MS: u64 = 3_600_000;
/// The allowed range of `maxLag`. With a longer lag, the restore window of an idle cluster would advance so rarely that
/// the alert QuorateArchiveStalled would fire.
const MAX_LAG_MS: std::ops::RangeInclusive<u64> = 1_000..=60_000;
/// The range of retention periods that the archiver accepts.
const KEEP_FOR_MS: std::ops::RangeInclusive<u64> = 1_000..=36_500 * 86_400_000;

pub fn deadline_ms(settings: &BackupSettings) -> u64 {
    settings.deadline.as_deref().and_then(units::duration_ms).unwrap_or(DEFAULT_DEADLINE_MS)
}

pub(super) fn invalid_spec(message: impl Into<String>) -> BackupProblem {
    BackupProblem::new("InvalidSpec", message)
}

pub(super) fn check_archive(archive: &ArchiveSettings) -> Result<(), BackupProblem> {
    let mut problems = Vec::new();
    for (field, text, valid_ms, bounds) in [
        ("keepFor", &archive.keep_for, KEEP_FOR_MS, "1s to 36500d"),
        ("maxLag", &archive.max_lag, MAX_LAG_MS, "1s to 1m"),
    ] {
        let is_valid = |text: &str| units::duration_ms(text).is_some_and(|ms| valid_ms.contains(&ms));
        if let Some(text) = text.as_deref().filter(|text| !is_valid(text)) {
            problems.push(format!("spec.archive.{field} is {text:?}; write a duration from {bounds}"));
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(invalid_spec(problems.join("; "))) }
}

pub(super) fn check_settings(settings: &BackupSettings) -> Result<(), BackupProblem> {
    let mut problems = Vec::new();
    for (index, name) in settings.cluster_names().enumerate() {
        let field = if index == 0 { "clusterName" } else { "togetherWith" };
        if !is_name(name) {
            problems.push(format!("spec.{field} has {name:?}; name a ConsistentCluster in this namespace"));
        } else if settings.cluster_names().take(index).any(|earlier| earlier == name) {
            problems.push(format!("spec.{field} repeats {name:?}; name each cluster once"));
        }
    }
    check_repository("spec.repository", &settings.repository, &mut problems);
    check_scratch_volume("spec", settings.scratch_volume.as_deref(), &mut problems);
    check_duration("spec.deadline", settings.deadline.as_deref(), &mut problems);
    if let Some(retention) = &settings.retention {
        check_duration("spec.retention.keepFor", retention.keep_for.as_deref(), &mut problems);
        check_duration("spec.retention.keepHistoriesFor", retention.keep_histories_for.as_deref(), &mut problems);
    }
    check_labels("spec.podMetadata.labels", &settings.pod_metadata.labels, &mut problems);
    check_annotations("spec.podMetadata.annotations", &settings.pod_metadata.annotations, &mut problems);
    if problems.is_empty() { Ok(()) } else { Err(invalid_spec(problems.join("; "))) }
}
