//! Collects details that the status does not contain: each member's node, resource usage and latest warning Event.
//!
//! If the user lacks a permission, only the details that need that permission are omitted.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::Api;
use kube::api::ListParams;
use quorate_api::{ConsistentCluster, names};
use quorate_operator::kubernetes::render::objects::{CLIENT_PORT, METRICS_PORT};
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use crate::connect::Connection;

/// The timeout for reading a member's metrics. A member that responds more slowly is shown without metrics.
const FIGURES_LIMIT: Duration = Duration::from_secs(2);
/// A member's metrics page is about 20 kB, so this limit is generous.
const PAGE_BYTES_MAX: u64 = 1 << 20;

/// The details of each member, by member name.
pub type DetailsByMember = BTreeMap<String, MemberDetails>;

/// The details of one member. Unknown values are `None`.
#[derive(Deserialize, Debug, Clone, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct MemberDetails {
    pub has_pod: Option<bool>,
    /// Whether the member's container runs. None if pods cannot be read.
    pub is_running: Option<bool>,
    pub node: Option<String>,
    pub restarts: Option<i32>,
    /// Why the member's process last exited, such as `OOMKilled`.
    pub ended: Option<String>,
    /// The latest warning about the member's pod, or about its StatefulSet while it has no pod.
    pub warning: Option<Warning>,
    pub figures: Figures,
}

#[derive(Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Warning {
    pub reason: String,
    pub message: String,
    /// When the Event occurred, in milliseconds since the Unix epoch.
    pub at_ms: Option<i64>,
}

/// Sizes in bytes, from the member's metrics.
#[derive(Deserialize, Debug, Clone, Copy, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Figures {
    pub memory: Option<u64>,
    pub disk_free: Option<u64>,
    pub state: Option<u64>,
    pub quota: Option<u64>,
}

/// The details of every member in the status.
pub async fn details(connection: &Connection, cluster: &ConsistentCluster) -> DetailsByMember {
    let pods: Api<Pod> = Api::namespaced(connection.client.clone(), &connection.namespace);
    let events: Api<Event> = Api::namespaced(connection.client.clone(), &connection.namespace);
    let own = ListParams::default().labels(&names::selector(&quorate_api::StoredIdentity::of(cluster).lineage));
    let warnings = ListParams::default().fields("type=Warning");
    let (found, warnings) = tokio::join!(pods.list(&own), events.list(&warnings));
    let (found, warnings) =
        (found.ok().map(|list| list.items), warnings.map_or_else(|_| Vec::new(), |list| list.items));
    let members = cluster.status.iter().flat_map(|status| &status.members);
    let of_each = members.map(async |member| {
        let pod = found.iter().flatten().find(|p| p.metadata.name.as_deref() == Some(&names::pod(&member.name)));
        let mut detail = detail(&member.name, found.is_some(), pod, &warnings);
        if let Some(pod) = pod {
            let asked = tokio::time::timeout(FIGURES_LIMIT, figures(&pods, pod)).await;
            detail.figures = asked.ok().flatten().unwrap_or_default();
        }
        (member.name.clone(), detail)
    });
    join_all(of_each).await.into_iter().collect()
}

fn detail(member: &str, is_read: bool, pod: Option<&Pod>, warnings: &[Event]) -> MemberDetails {
    let status = pod.and_then(|p| p.status.as_ref());
    // Select the member's container by name, because the pod may have injected sidecars.
    let container = status.and_then(|s| s.container_statuses.iter().flatten().find(|c| c.name == "member"));
    let ended = container.and_then(|c| {
        let now = c.state.as_ref().and_then(|s| s.terminated.as_ref());
        now.or_else(|| c.last_state.as_ref()?.terminated.as_ref())
    });
    MemberDetails {
        has_pod: is_read.then_some(pod.is_some()),
        is_running: is_read
            .then(|| container.and_then(|c| c.state.as_ref()).is_some_and(|state| state.running.is_some())),
        node: pod.and_then(|p| p.spec.as_ref()?.node_name.clone()),
        restarts: container.map(|c| c.restart_count),
        ended: ended.map(|e| match e.reason.as_deref() {
            None | Some("Error" | "Completed") => format!("exit code {}", e.exit_code),
            Some(reason) => reason.to_owned(),
        }),
        warning: newest(member, pod.is_some(), warnings),
        figures: Figures::default(),
    }
}

fn newest(member: &str, has_pod: bool, warnings: &[Event]) -> Option<Warning> {
    let (pod, claim) = (names::pod(member), names::volume(member));
    let is_about = |event: &&Event| {
        let object = &event.involved_object;
        let name = object.name.as_deref();
        match object.kind.as_deref() {
            Some("Pod") => name == Some(&pod),
            Some("PersistentVolumeClaim") => name == Some(&claim),
            // The StatefulSet's warning is obsolete once the pod exists.
            Some("StatefulSet") => name == Some(member) && !has_pod,
            _ => false,
        }
    };
    let event = warnings.iter().filter(is_about).max_by_key(|event| at_ms(event))?;
    let one_line = event.message.as_deref().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ");
    Some(Warning { reason: event.reason.clone().unwrap_or_default(), message: one_line, at_ms: at_ms(event) })
}

/// The time of the Event's latest occurrence.
pub(crate) fn at_ms(event: &Event) -> Option<i64> {
    let repeated = event.series.as_ref().and_then(|series| Some(series.last_observed_time.as_ref()?.0));
    let last = repeated.or_else(|| Some(event.last_timestamp.as_ref()?.0));
    let last = last.or_else(|| Some(event.event_time.as_ref()?.0));
    last.map(|time| time.as_millisecond())
}

/// Reads the member's metrics through a port-forward. The metrics endpoint does not need TLS.
async fn figures(pods: &Api<Pod>, pod: &Pod) -> Option<Figures> {
    let containers = &pod.spec.as_ref()?.containers;
    let ports = containers.iter().flat_map(|c| c.ports.iter().flatten());
    let port = if ports.into_iter().any(|p| p.container_port == METRICS_PORT) { METRICS_PORT } else { CLIENT_PORT };
    let port = u16::try_from(port).ok()?;
    let mut forwarder = pods.portforward(pod.metadata.name.as_deref()?, &[port]).await.ok()?;
    let mut stream = forwarder.take_stream(port)?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await.ok()?;
    Some(read_figures(&page(stream).await?))
}

/// Reads an HTTP response up to its Content-Length, because the stream may stay open.
async fn page(stream: impl AsyncRead + Unpin) -> Option<String> {
    let mut stream = stream.take(PAGE_BYTES_MAX);
    let mut answer = Vec::new();
    while !is_complete(&answer) && stream.read_buf(&mut answer).await.ok()? > 0 {}
    Some(String::from_utf8_lossy(&answer).into_owned())
}

fn is_complete(answer: &[u8]) -> bool {
    let text = String::from_utf8_lossy(answer);
    let Some((head, body)) = text.split_once("\r\n\r\n") else { return false };
    let head = head.to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse::<usize>().ok());
    length.is_some_and(|length| body.len() >= length)
}

fn read_figures(page: &str) -> Figures {
    let value = |name: &str| {
        let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
        line.trim().parse::<u64>().ok()
    };
    Figures {
        memory: value("process_resident_memory_bytes"),
        disk_free: value("quorate_disk_free_bytes"),
        state: value("quorate_db_size_bytes"),
        quota: value("quorate_quota_bytes"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn warning(kind: &str, name: &str, reason: &str, at: &str) -> Event {
        serde_json::from_value(json!({
            "metadata": {}, "involvedObject": {"kind": kind, "name": name}, "reason": reason, "message": "so\n it is",
            "lastTimestamp": at,
        }))
        .unwrap()
    }

    #[test]
    fn a_member_without_a_pod_shows_the_warning_event_of_its_statefulset() {
        let (early, late) = ("2026-01-02T03:04:05Z", "2026-01-02T03:05:05Z");
        let warnings = [
            warning("StatefulSet", "orders-b7xk2", "FailedCreate", late),
            warning("StatefulSet", "orders-c4mzq", "Other", late),
            warning("Pod", "orders-b7xk2-0", "BackOff", early),
        ];
        let shown_detail = detail("orders-b7xk2", true, None, &warnings);
        assert_eq!(shown_detail.has_pod, Some(false));
        let shown_detail = shown_detail.warning.unwrap();
        assert_eq!((shown_detail.reason.as_str(), shown_detail.message.as_str()), ("FailedCreate", "so it is"));
        assert_eq!(
            newest("orders-b7xk2", true, &warnings).unwrap().reason,
            "BackOff",
            "the warning about the pod takes precedence"
        );
        assert_eq!(
            detail("orders-b7xk2", false, None, &[]),
            MemberDetails::default(),
            "if pods cannot be read, all details are unknown"
        );
    }

    #[test]
    fn restarts_of_a_sidecar_are_not_counted() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "orders-b7xk2-0"}, "spec": {"nodeName": "node-1", "containers": []},
            "status": {"containerStatuses": [
                {"name": "proxy", "image": "", "imageID": "", "ready": true, "restartCount": 40},
                {"name": "member", "image": "", "imageID": "", "ready": true, "restartCount": 2,
                 "lastState": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}},
            ]},
        }))
        .unwrap();
        let shown_detail = detail("orders-b7xk2", true, Some(&pod), &[]);
        assert_eq!(
            (shown_detail.restarts, shown_detail.ended.as_deref(), shown_detail.node.as_deref()),
            (Some(2), Some("OOMKilled"), Some("node-1"))
        );
    }

    #[tokio::test]
    async fn metrics_are_read_from_a_stream_that_stays_open() {
        let metrics =
            "# HELP quorate_db_size_bytes x\nquorate_db_size_bytes 7\nquorate_quota_bytes 9\nquorate_quota_bytes_x 1\n";
        let (ours, mut theirs) = tokio::io::duplex(64);
        let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{metrics}", metrics.len());
        let writing = async {
            theirs.write_all(answer.as_bytes()).await.unwrap();
            theirs
        };
        let (page, _kept_open) = tokio::join!(page(ours), writing);
        let wanted = Figures { state: Some(7), quota: Some(9), ..Figures::default() };
        assert_eq!(read_figures(&page.unwrap()), wanted);
    }
}
