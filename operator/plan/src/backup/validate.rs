//! Checks what the schemas of the backup resources cannot.

use quorate_api::backup::BackupSettings;
use quorate_api::repository::BackupRepository;
use quorate_api::units;

use super::BackupProblem;
use crate::pods::{check_annotations, check_labels, is_name};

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

pub(crate) fn check_repository(field: &str, repository: &BackupRepository, problems: &mut Vec<String>) {
    let claim = repository.claim_name.as_deref().map(|name| ("claimName", name));
    let account =
        repository.workload_identity.as_ref().map(|identity| ("workloadIdentity", &*identity.service_account_name));
    for (key, name) in repository.secrets().chain(claim).chain(account).filter(|(_, name)| !is_name(name)) {
        problems.push(format!("{field}.{key} names {name:?}; name an object in this namespace"));
    }
    let remote = [
        ("endpoint", repository.endpoint.is_some()),
        ("region", repository.region.is_some()),
        ("pathStyle", repository.path_style.is_some()),
        ("caSecretRef", repository.ca_secret_ref.is_some()),
        ("credentialsSecretRef", repository.credentials_secret_ref.is_some()),
        ("workloadIdentity", account.is_some()),
    ];
    for (key, _) in remote.into_iter().filter(|(_, is_set)| *is_set && claim.is_some()) {
        problems.push(format!("{field}.{key} has no effect on a volume; remove it, or replace claimName with url"));
    }
    check_duration(&format!("{field}.timeout"), repository.timeout.as_deref(), problems);
}

fn check_duration(field: &str, text: Option<&str>, problems: &mut Vec<String>) {
    if let Some(text) = text.filter(|text| units::duration_ms(text).is_none_or(|ms| ms < 1_000)) {
        problems.push(format!("{field} is {text:?}; write a duration of at least one second, such as 10m"));
    }
}
