//! The support bundle: an archive of diagnostic data that never includes Secrets.
//!
//! An item that cannot be read is listed in the bundle and does not cause an error, because bundles are usually
//! collected from broken clusters.

use std::fs::File;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Event, PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{ListParams, LogParams};
use kube::{Api, Client, ResourceExt};
use quorate_api::names;
use quorate_operator::kubernetes::render::pod::CONTAINER;
use quorate_plan::{Intent, plan};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::colors::Colors;
use crate::connect::{Connection, OwnedObjects, causes};
use crate::details::details;
use crate::observe;
use crate::planned::{Planned, caveats};
use crate::related::RelatedResources;
use crate::screen;

/// Label selector for the operator's pods in any namespace.
const OPERATOR: &str = "app.kubernetes.io/name=quorate-operator";

/// A bundle that is being written.
struct Bundle {
    folder: String,
    archive: tar::Builder<GzEncoder<File>>,
    unread: Vec<String>,
    files: u32,
    seconds: u64,
}

/// Writes the bundle. Returns the number of files in it, and a list of the items that could not be read.
///
/// # Errors
/// Fails if the cluster cannot be read, or the file cannot be written.
pub async fn write(connection: &Connection, name: &str, path: &Path, tail: u32) -> Result<(u32, Vec<String>)> {
    let found = connection.found(name).await?;
    let file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs());
    let mut bundle = Bundle {
        folder: format!("{name}-report"),
        archive: tar::Builder::new(GzEncoder::new(file, Compression::default())),
        unread: Vec::new(),
        files: 0,
        seconds,
    };
    let now_ms = i64::try_from(seconds.saturating_mul(1_000)).unwrap_or(i64::MAX);
    let details = details(connection, &found.cluster).await;
    let related = RelatedResources::read(connection, &found.cluster).await;
    bundle.add("status.txt", &screen::screen(&found.cluster, &details, &related, now_ms, Colors::NONE))?;
    bundle.add("cluster.yaml", &yaml(&found.cluster)?)?;
    bundle.add("objects/statefulsets.yaml", &yaml(&found.records)?)?;
    bundle.add("objects/pods.yaml", &yaml(&found.pods)?)?;
    objects(&mut bundle, connection, &found).await?;
    events(&mut bundle, connection, name).await?;
    reports(&mut bundle, connection, &found, seconds).await?;
    member_logs(&mut bundle, connection, &found, tail).await?;
    operator(&mut bundle, &connection.client, tail).await?;
    bundle.finish()
}

impl Bundle {
    fn add(&mut self, name: &str, text: &str) -> Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(self.seconds);
        self.files += 1;
        Ok(self.archive.append_data(&mut header, format!("{}/{name}", self.folder), text.as_bytes())?)
    }

    fn unread(&mut self, what: &str, error: &str) {
        self.unread.push(format!("{what}: {error}"));
    }

    fn finish(mut self) -> Result<(u32, Vec<String>)> {
        let unread = std::mem::take(&mut self.unread);
        if !unread.is_empty() {
            self.add("could-not-be-read.txt", &(unread.join("\n") + "\n"))?;
        }
        self.archive.into_inner()?.finish()?.sync_all()?;
        Ok((self.files, unread))
    }
}

/// Serializes an object as YAML, without `managedFields`.
fn yaml(object: &impl Serialize) -> Result<String> {
    let mut value = serde_json::to_value(object)?;
    strip(&mut value);
    Ok(yaml_serde::to_string(&value)?)
}

fn strip(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(strip),
        Value::Object(_) => {
            if let Some(meta) = value["metadata"].as_object_mut() {
                meta.remove("managedFields");
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

async fn objects(bundle: &mut Bundle, connection: &Connection, found: &OwnedObjects) -> Result<()> {
    let own = ListParams::default().labels(&names::selector(&quorate_api::StoredIdentity::of(&found.cluster).lineage));
    listed::<PersistentVolumeClaim>(bundle, connection, "persistentvolumeclaims", &own).await?;
    listed::<quorate_api::user::ConsistentUser>(bundle, connection, "consistentusers", &ListParams::default()).await?;
    listed::<Service>(bundle, connection, "services", &own).await?;
    listed::<EndpointSlice>(bundle, connection, "endpointslices", &own).await?;
    listed::<PodDisruptionBudget>(bundle, connection, "poddisruptionbudgets", &own).await
}

async fn listed<K>(bundle: &mut Bundle, connection: &Connection, plural: &str, own: &ListParams) -> Result<()>
where
    K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope>
        + Clone
        + std::fmt::Debug
        + Serialize
        + DeserializeOwned,
    K::DynamicType: Default,
{
    match Api::<K>::namespaced(connection.client.clone(), &connection.namespace).list(own).await {
        Ok(list) => bundle.add(&format!("objects/{plural}.yaml"), &yaml(&list.items)?),
        Err(error) => {
            bundle.unread(plural, &causes(&error));
            Ok(())
        }
    }
}

/// Adds the Events of the cluster and its objects.
async fn events(bundle: &mut Bundle, connection: &Connection, name: &str) -> Result<()> {
    let api = Api::<Event>::namespaced(connection.client.clone(), &connection.namespace);
    let list = match api.list(&ListParams::default()).await {
        Ok(list) => list.items,
        Err(error) => {
            bundle.unread("events", &causes(&error));
            return Ok(());
        }
    };
    let about = |event: &&Event| is_about(name, event.involved_object.name.as_deref().unwrap_or_default());
    let mut lines: Vec<String> = list.iter().filter(about).map(event_line).collect();
    lines.sort();
    bundle.add("events.txt", &(lines.join("\n") + "\n"))
}

/// Whether this object name could belong to the cluster or one of its members.
fn is_about(cluster: &str, object: &str) -> bool {
    let shared = [
        names::client_service,
        names::peer_service,
        names::leader_service,
        names::ca_secret,
        names::admin_secret,
        names::client_secret,
    ];
    let rest = object.strip_prefix(cluster).and_then(|rest| rest.strip_prefix('-'));
    let member = rest.and_then(|rest| rest.split('-').next()).map(|suffix| format!("{cluster}-{suffix}"));
    shared.iter().any(|name| name(cluster) == object) || member.is_some_and(|name| names::is_member_of(cluster, &name))
}

fn event_line(event: &Event) -> String {
    let time = event.event_time.as_ref().map(|t| t.0.to_string());
    let time = time.or_else(|| event.last_timestamp.as_ref().map(|t| t.0.to_string()));
    let object = &event.involved_object;
    format!(
        "{} {} {}/{} {}: {}",
        time.unwrap_or_default(),
        event.type_.as_deref().unwrap_or_default(),
        object.kind.as_deref().unwrap_or_default(),
        object.name.as_deref().unwrap_or_default(),
        event.reason.as_deref().unwrap_or_default(),
        event.message.as_deref().unwrap_or_default().replace('\n', " "),
    )
}

/// Adds the members' status reports to the bundle, together with the plan that is computed from them.
async fn reports(bundle: &mut Bundle, connection: &Connection, found: &OwnedObjects, seconds: u64) -> Result<()> {
    let intent = Intent::of(&found.cluster);
    let (seen, refusal) = observe::observed(connection, &intent).await?;
    for report in &seen.observation.reports {
        bundle.add(&format!("members/{}.txt", report.record), &format!("{report:#?}\n"))?;
    }
    let silent = observe::silent(&seen);
    for member in &silent {
        bundle.unread(&format!("the report of {member}"), "the member did not respond through a port-forward");
    }
    let seed = names::seed(&intent.identity().uid);
    let plan = plan(&intent, &seen.observation, seconds.saturating_mul(1_000), seed);
    let caveats = caveats(&plan, &silent, refusal);
    bundle.add("plan.txt", &Planned::of(&plan, Vec::new(), caveats).text())
}

async fn member_logs(bundle: &mut Bundle, connection: &Connection, found: &OwnedObjects, tail: u32) -> Result<()> {
    for pod in &found.pods {
        let name = pod.name_any();
        let file = format!("logs/{}", name.strip_suffix("-0").unwrap_or(&name));
        if pod.labels().contains_key(names::LABEL_MEMBER) {
            container_logs(bundle, &connection.client, pod, CONTAINER, &file, tail).await?;
        }
    }
    Ok(())
}

/// Adds the log of a container, and its previous log if it has restarted. The pod may have injected containers too.
async fn container_logs(
    bundle: &mut Bundle,
    client: &Client,
    pod: &Pod,
    container: &str,
    stem: &str,
    tail: u32,
) -> Result<()> {
    let api = Api::<Pod>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
    let mut statuses = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let has_restarted = statuses.any(|status| status.name == container && status.restart_count > 0);
    for previous in std::iter::once(false).chain(has_restarted.then_some(true)) {
        let (container, tail_lines) = (Some(container.to_owned()), Some(i64::from(tail)));
        let params = LogParams { container, previous, tail_lines, timestamps: true, ..LogParams::default() };
        let file = format!("{stem}{}.log", if previous { ".previous" } else { "" });
        match api.logs(&pod.name_any(), &params).await {
            Ok(text) => bundle.add(&file, &text)?,
            Err(error) => bundle.unread(&file, &causes(&error)),
        }
    }
    Ok(())
}

/// Adds the operator's Deployments and logs, if the user may read other namespaces.
async fn operator(bundle: &mut Bundle, client: &Client, tail: u32) -> Result<()> {
    let ours = ListParams::default().labels(OPERATOR);
    match Api::<Deployment>::all(client.clone()).list(&ours).await {
        Ok(list) => bundle.add("operator/deployments.yaml", &yaml(&list.items)?)?,
        Err(error) => bundle.unread("the operator's Deployment", &causes(&error)),
    }
    let pods = match Api::<Pod>::all(client.clone()).list(&ours).await {
        Ok(list) => list.items,
        Err(error) => {
            bundle.unread("the operator's pods", &causes(&error));
            return Ok(());
        }
    };
    bundle.add("operator/pods.yaml", &yaml(&pods)?)?;
    for pod in &pods {
        container_logs(bundle, client, pod, "operator", &format!("operator/{}", pod.name_any()), tail).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_support_bundle_omits_managed_fields() {
        let mut value = serde_json::json!([{"metadata": {"name": "a", "managedFields": [1]}, "spec": {}}]);
        strip(&mut value);
        assert_eq!(value, serde_json::json!([{"metadata": {"name": "a"}, "spec": {}}]));
    }

    #[test]
    fn objects_of_a_similarly_named_cluster_are_excluded() {
        let member = names::member("orders", 7, 1, 0);
        for own in ["orders", "orders-leader", &member, &names::pod(&member), &names::volume(&member)] {
            assert!(is_about("orders", own), "{own}");
        }
        for other in ["orders-eu", "orders-frontend-5d9c", "ordersx", &format!("orders-eu-{}", &member[7..])] {
            assert!(!is_about("orders", other), "{other}");
        }
    }

    #[test]
    fn each_event_is_formatted_as_one_line() {
        let mut event =
            Event { reason: Some("LeaderChanged".into()), message: Some("a\nb".into()), ..Event::default() };
        event.involved_object.kind = Some("ConsistentCluster".into());
        event.involved_object.name = Some("orders".into());
        assert!(event_line(&event).ends_with("ConsistentCluster/orders LeaderChanged: a b"));
    }
}
