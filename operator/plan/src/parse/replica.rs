//! Validates `spec.replica`.

use quorate_api::replica::{ClusterReplica, RemoteCluster, ReplicaRole, ReplicaSource};
use quorate_api::units;

use super::pods::is_name;
use super::repository::{check_repository, check_scratch_volume};
use super::transactions::is_client_url;
use crate::model::replica::{ReplicaIntent, SourceIntent};

const SOURCE: &str = "spec.replica.source";

impl ReplicaIntent {
    pub(crate) fn of(cluster: &str, replica: &ClusterReplica, problems: &mut Vec<String>) -> ReplicaIntent {
        let ClusterReplica { role, source, delay, leave_registers, resources, scratch_volume } = replica;
        if source.is_none() && *role == ReplicaRole::Replica {
            problems
                .push(format!("{SOURCE} is required while role is Replica; name the cluster or repository to follow"));
        }
        let source = source.as_ref().and_then(|source| source_of(cluster, source, problems));
        let delay_ms = delay.as_deref().map_or(Some(0), units::duration_ms).unwrap_or_else(|| {
            let text = delay.as_deref().unwrap_or_default();
            problems.push(format!("spec.replica.delay is {text:?}; set it to a duration such as 1h"));
            0
        });
        if delay_ms > 0 && matches!(source, Some(SourceIntent::Etcd(_))) {
            problems.push("spec.replica.delay cannot be used with an etcd source; remove it".to_owned());
        }
        check_scratch_volume("spec.replica", scratch_volume.as_deref(), problems);
        ReplicaIntent {
            role: *role,
            scratch_volume: scratch_volume.clone().filter(|_| matches!(source, Some(SourceIntent::Etcd(_)))),
            source,
            delay_ms,
            leave_registers: *leave_registers,
            resources: resources.clone(),
            failover: None,
            reseed: None,
        }
    }
}

fn source_of(cluster: &str, source: &ReplicaSource, problems: &mut Vec<String>) -> Option<SourceIntent> {
    let ReplicaSource { cluster_name, quorate, etcd, repository, path, history } = source;
    if repository.is_none() && (path.is_some() || history.is_some()) {
        problems.push(format!("{SOURCE}.path and history need {SOURCE}.repository; remove them"));
    }
    match (cluster_name, quorate, etcd, repository) {
        (Some(name), None, None, None) => {
            if name == cluster || !is_name(name) || name.contains('.') {
                problems.push(format!(
                    "{SOURCE}.clusterName is {name:?}; name another ConsistentCluster of this namespace"
                ));
            }
            Some(SourceIntent::Local(name.clone()))
        }
        (None, Some(remote), None, None) => Some(SourceIntent::Quorate(checked("quorate", remote, problems))),
        (None, None, Some(remote), None) => Some(SourceIntent::Etcd(checked("etcd", remote, problems))),
        (None, None, None, Some(repository)) => {
            check_repository(&format!("{SOURCE}.repository"), repository, problems);
            let path = path.as_deref().unwrap_or_default().trim_matches('/').to_owned();
            if path.is_empty() || path.split('/').any(|part| part == "..") {
                problems.push(format!(
                    "{SOURCE}.path is {path:?}; use the source cluster's folder in the repository, in the format NAMESPACE/NAME"
                ));
            }
            if let Some(history) = history.as_deref().filter(|history| !is_history_id(history)) {
                problems
                    .push(format!("{SOURCE}.history is {history:?}; copy a history ID from `quoratectl backup list`"));
            }
            Some(SourceIntent::Repository { repository: repository.clone(), path, history: history.clone() })
        }
        _ => {
            problems.push(format!("{SOURCE}: set exactly one of clusterName, quorate, etcd and repository"));
            None
        }
    }
}

/// Whether `text` has the format of a backup history ID: a dataset ID, a cluster ID and an incarnation number.
fn is_history_id(text: &str) -> bool {
    let is_id = |id: &str| u64::from_str_radix(id, 16).is_ok_and(|number| format!("{number:016x}") == id);
    let is_count = |count: &str| count.parse::<u64>().is_ok_and(|number| number.to_string() == count);
    let parts: Vec<&str> = text.split('-').collect();
    matches!(parts[..], [dataset, cluster, incarnation] if is_id(dataset) && is_id(cluster) && is_count(incarnation))
}

fn checked(kind: &str, remote: &RemoteCluster, problems: &mut Vec<String>) -> RemoteCluster {
    let RemoteCluster { endpoints, tls_secret_ref, credentials_secret_ref, tls_server_name } = remote;
    let invalid = endpoints.iter().map(String::as_str).find(|url| !is_client_url(url));
    if let Some(url) = invalid.or(endpoints.is_empty().then_some("")) {
        problems
            .push(format!("{SOURCE}.{kind}.endpoints has {url:?}; write client URLs such as https://10.0.0.1:2379"));
    }
    let asks_for_tls = tls_secret_ref.is_some() || tls_server_name.is_some();
    if let Some(url) = endpoints.iter().find(|url| asks_for_tls && url.starts_with("http://")) {
        problems.push(format!(
            "{SOURCE}.{kind}.endpoints has {url:?}, which does not use TLS; write https://, or remove tlsSecretRef and tlsServerName"
        ));
    }
    for (field, secret) in [("tlsSecretRef", tls_secret_ref), ("credentialsSecretRef", credentials_secret_ref)] {
        if let Some(secret) = secret.as_ref().filter(|secret| !is_name(&secret.name)) {
            problems.push(format!("{SOURCE}.{kind}.{field} names {:?}; name a Secret in this namespace", secret.name));
        }
    }
    remote.clone()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn each_invalid_replica_spec_reports_one_error_that_names_the_field() {
        let remote = json!({"endpoints": ["https://a:2379"]});
        let plain = json!({"endpoints": ["http://a:2379"], "tlsSecretRef": {"name": "a"}});
        let archive = |history| json!({"repository": {"claimName": "backups"}, "path": "a/b", "history": history});
        for (source, delay, expected) in [
            (json!(null), None, "spec.replica.source is required"),
            (json!({}), None, "exactly one of"),
            (json!({"clusterName": "west", "etcd": remote}), None, "exactly one of"),
            (json!({"clusterName": "east"}), None, "clusterName is \"east\"; name another"),
            (json!({"clusterName": "west", "path": "a/b"}), None, "need spec.replica.source.repository"),
            (json!({"quorate": {"endpoints": ["https://root:secret@a"]}}), None, "quorate.endpoints has"),
            (json!({"quorate": plain}), None, "does not use TLS"),
            (json!({"repository": {"claimName": "backups"}}), None, "source.path is \"\""),
            (archive("latest"), None, "source.history is \"latest\""),
            (archive("00000000000000a7-00000000000000b8-1"), Some("soon"), "spec.replica.delay is"),
            (json!({"etcd": remote}), Some("1h"), "delay cannot be used with an etcd source"),
            (json!({"quorate": remote}), Some("soon"), "spec.replica.delay is \"soon\""),
        ] {
            let spec = from_value(json!({"role": "Replica", "source": source, "delay": delay})).unwrap();
            let mut problems = Vec::new();
            ReplicaIntent::of("east", &spec, &mut problems);
            assert!(matches!(&problems[..], [only] if only.contains(expected)), "{expected}: {problems:?}");
        }
    }
}
