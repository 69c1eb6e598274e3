//! Checks what the schemas of the backup resources cannot.

use quorate_api::backup::BackupSettings;
use quorate_api::units;

use crate::model::backup::BackupProblem;
use crate::parse::pods::{check_annotations, check_labels, is_name};
use crate::parse::repository::{check_duration, check_repository};

const DEFAULT_DEADLINE_MS: u64 = 3_600_000;

pub fn deadline_ms(settings: &BackupSettings) -> u64 {
    settings.deadline.as_deref().and_then(units::duration_ms).unwrap_or(DEFAULT_DEADLINE_MS)
}

pub(super) fn invalid_spec(message: impl Into<String>) -> BackupProblem {
    BackupProblem::new("InvalidSpec", message)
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
    check_duration("spec.deadline", settings.deadline.as_deref(), &mut problems);
    let keep_for = settings.retention.as_ref().and_then(|retention| retention.keep_for.as_deref());
    check_duration("spec.retention.keepFor", keep_for, &mut problems);
    check_labels("spec.podMetadata.labels", &settings.pod_metadata.labels, &mut problems);
    check_annotations("spec.podMetadata.annotations", &settings.pod_metadata.annotations, &mut problems);
    if problems.is_empty() { Ok(()) } else { Err(invalid_spec(problems.join("; "))) }
}
