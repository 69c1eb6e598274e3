//! Validates `spec.transactions`.

use quorate_api::transactions::PARTICIPANTS_MAX;
use quorate_api::{ClusterTransactions, ParticipantCertificates, ParticipantRef};

use super::pods::is_name;
use crate::model::intent::{ClusterIdentity, ClusterKey, ParticipantSettings, TransactionsIntent};

/// The largest setting value that members accept.
const SETTING_BYTES_MAX: usize = 4_096;

impl TransactionsIntent {
    pub(crate) fn of(
        identity: &ClusterIdentity,
        transactions: &ClusterTransactions,
        problems: &mut Vec<String>,
    ) -> TransactionsIntent {
        const FIELD: &str = "spec.transactions";
        let ClusterTransactions { participants, allowed_namespaces } = transactions;
        for (field, count) in [("participants", participants.len()), ("allowedNamespaces", allowed_namespaces.len())] {
            if count > PARTICIPANTS_MAX {
                problems.push(format!("{FIELD}.{field} has {count} entries; name at most {PARTICIPANTS_MAX}"));
            }
        }
        for namespace in allowed_namespaces.iter().filter(|namespace| !is_name(namespace)) {
            problems.push(format!("{FIELD}.allowedNamespaces has {namespace:?}; write the name of a namespace"));
        }
        let mut found = TransactionsIntent {
            allowed_namespaces: allowed_namespaces.iter().cloned().collect(),
            ..TransactionsIntent::default()
        };
        for participant in participants {
            let ParticipantRef { name, namespace, endpoints, tls } = participant;
            let key = ClusterKey {
                namespace: namespace.clone().unwrap_or_else(|| identity.namespace.clone()),
                name: name.clone(),
            };
            let mut refuse = |why: &str| problems.push(format!("{FIELD}.participants has {name:?}; {why}"));
            if !is_name(name) || name.contains('.') || !is_name(&key.namespace) {
                refuse("write the name of a cluster, with lower-case letters, digits and '-', and of its namespace");
            } else if key.name == identity.name && key.namespace == identity.namespace {
                refuse("the entry names this cluster itself, which always participates; remove it");
            } else if !endpoints.is_empty() && namespace.is_some() {
                refuse(
                    "this entry has both a namespace and endpoints; remove the namespace if the cluster is outside Kubernetes",
                );
            } else if endpoints.is_empty() && tls.is_some() {
                refuse("tls is only for a cluster with endpoints; remove it");
            } else if found.clusters.contains(&key) || (namespace.is_none() && found.external.contains_key(name)) {
                refuse("it is listed twice; keep one of them");
            } else if endpoints.is_empty() {
                found.clusters.insert(key);
            } else {
                match external(endpoints, tls.as_ref()) {
                    Ok(settings) => drop(found.external.insert(name.clone(), settings)),
                    Err(why) => refuse(&why),
                }
            }
        }
        found
    }
}

pub(super) fn is_client_url(url: &str) -> bool {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    rest.is_some_and(|rest| !rest.is_empty() && !rest.contains(['/', ' ', ',', '?', '#', '@']))
}

fn external(endpoints: &[String], tls: Option<&ParticipantCertificates>) -> Result<ParticipantSettings, String> {
    if let Some(url) = endpoints.iter().find(|url| !is_client_url(url)) {
        return Err(format!("the endpoint {url:?} is not a client URL; write a URL such as https://10.0.0.1:2379"));
    }
    if tls.is_none() && endpoints.iter().any(|url| url.starts_with("https://")) {
        return Err("the endpoints use TLS; set tls, so that the participant's members can be verified".to_owned());
    }
    let certificates = tls.map(|ParticipantCertificates { cluster, cas }| format!("{cluster} {cas}"));
    let settings = ParticipantSettings { urls: endpoints.join(","), certificates };
    let longest = settings.urls.len().max(settings.certificates.as_ref().map_or(0, String::len));
    if longest > SETTING_BYTES_MAX {
        return Err(format!("its description has {longest} bytes; use fewer endpoints, or fewer CA certificates"));
    }
    match tls {
        Some(tls) if !is_name(&tls.cluster) || !tls.cas.trim_start().starts_with("-----BEGIN CERTIFICATE") => {
            Err("tls needs the members' --tls-cluster as cluster, and authorities in PEM".to_owned())
        }
        Some(_) | None => Ok(settings),
    }
}
