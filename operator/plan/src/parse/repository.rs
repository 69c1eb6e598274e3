//! Validates backup repositories and the locations to restore from.

use quorate_api::recovery::NoBackupPolicy;
use quorate_api::repository::BackupRepository;
use quorate_api::{BackupLocation, ScratchVolume, units};

use super::pods::is_name;

/// A smaller scratch volume is a typo, such as a size without its unit.
const SCRATCH_BYTES_MIN: u64 = 64 << 20;

pub(crate) fn check_location(field: &str, location: &BackupLocation, problems: &mut Vec<String>) {
    let BackupLocation { claim_name, path, repository, .. } = location;
    check_target(field, location, problems);
    check_scratch_volume(field, location.scratch_volume.as_deref(), problems);
    if location.scratch_volume.is_some() && repository.is_none() {
        problems.push(format!("{field}.scratchVolume has no effect without {field}.repository; remove it"));
    }
    if let Some(repository) = repository {
        check_repository(&format!("{field}.repository"), repository, problems);
    } else if claim_name.is_empty() {
        // An empty claim name is valid in local mode, which has no claims. On Kubernetes, the CRD requires a claim or a
        // repository.
        return;
    } else if !is_name(claim_name) {
        problems.push(format!("{field}.claimName is {claim_name:?}; name a PersistentVolumeClaim in this namespace"));
    }
    if path.split('/').any(|part| part == "..") {
        problems.push(format!("{field}.path is {path:?}; use a path within the volume, without \"..\""));
    }
}

fn check_target(field: &str, location: &BackupLocation, problems: &mut Vec<String>) {
    let starts_empty = location.if_no_backup == Some(NoBackupPolicy::StartEmpty);
    let exclusive = [
        ("backupName", location.backup_name.is_some()),
        ("toRevision", location.to_revision.is_some()),
        ("toTime", location.to_time.is_some()),
        ("history", location.history.is_some() && (starts_empty || location.repository.is_none())),
        ("ifNoBackup: StartEmpty", starts_empty),
    ];
    let set: Vec<_> = exclusive.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect();
    if location.repository.is_none() && !set.is_empty() {
        problems.push(format!("{field} has {}, which needs {field}.repository", set.join(" and ")));
    } else if set.len() > 1 {
        problems.push(format!("{field} has {}; keep one of them", set.join(" and ")));
    }
    if let Some(time) = location.to_time.as_ref().filter(|time| units::unix_ms(time).is_none()) {
        problems
            .push(format!("{field}.toTime is {time:?}; write a time with its offset, such as 2026-03-01T14:05:00Z"));
    }
}

pub(crate) fn check_repository(field: &str, repository: &BackupRepository, problems: &mut Vec<String>) {
    let claim = repository.claim_name.as_deref().map(|name| ("claimName", name));
    let account =
        repository.workload_identity.as_ref().map(|identity| ("workloadIdentity", &*identity.service_account_name));
    for (key, name) in repository.secrets().chain(claim).chain(account).filter(|(_, name)| !is_name(name)) {
        problems.push(format!("{field}.{key} is {name:?}; use the name of an object in this namespace"));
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

/// Checks the field `scratchVolume` of the object at `parent`.
pub(crate) fn check_scratch_volume(parent: &str, volume: Option<&ScratchVolume>, problems: &mut Vec<String>) {
    let Some(ScratchVolume { size, storage_class_name }) = volume else { return };
    if let Some(size) = size.as_deref().filter(|size| units::size_bytes(size) < Some(SCRATCH_BYTES_MIN)) {
        problems.push(format!("{parent}.scratchVolume.size is {size:?}; use a size of at least 64Mi, such as 20Gi"));
    }
    if let Some(class) = storage_class_name.as_deref().filter(|class| !is_name(class)) {
        problems.push(format!("{parent}.scratchVolume.storageClassName is {class:?}; name a StorageClass"));
    }
}

pub(crate) fn check_duration(field: &str, text: Option<&str>, problems: &mut Vec<String>) {
    if let Some(text) = text.filter(|text| units::duration_ms(text).is_none_or(|ms| ms < 1_000)) {
        problems.push(format!("{field} is {text:?}; use a duration of at least one second, such as 10m"));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn an_invalid_scratch_volume_is_reported_with_its_field() {
        let of_repository = |volume| json!({"repository": {"claimName": "backups"}, "scratchVolume": volume});
        for (location, expected) in [
            (of_repository(json!({})), None),
            (of_repository(json!({"size": "1.5Gi", "storageClassName": "fast"})), None),
            (of_repository(json!({"size": 20})), Some(".size is \"20\"")),
            (of_repository(json!({"size": "20GB"})), Some(".size is \"20GB\"")),
            (of_repository(json!({"storageClassName": "Fast SSD"})), Some(".storageClassName is \"Fast SSD\"")),
            (
                json!({"claimName": "backups", "scratchVolume": {}}),
                Some(" has no effect without spec.backup.repository"),
            ),
        ] {
            let mut problems = Vec::new();
            check_location("spec.backup", &from_value(location).unwrap(), &mut problems);
            let found: Vec<_> = problems.iter().filter_map(|problem| problem.split(';').next()).collect();
            assert_eq!(found, Vec::from_iter(expected.map(|rest| format!("spec.backup.scratchVolume{rest}"))));
        }
    }
}
