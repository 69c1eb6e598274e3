//! Builds a timeline from the API server's audit log and the members' logs. Other modules check the timeline. This
//! module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

use super::audit::AuditedRequest;

/// The annotation that lists the fenced members.
pub const ANNOTATION_FENCE: &str = "quorate.dev/fence";

/// Identifies a Raft configuration by the cluster's incarnation and by the term and index of its log entry.
pub type ConfigAt = (u64, u64, u64);

/// A leadership or membership event from a member's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberEvent {
    /// A process with this member ID started.
    Started {
        id: String,
    },
    BecameLeader {
        term: u64,
    },
    /// The leader has committed and applied an entry of its term, and can serve.
    LeaderReady {
        term: u64,
    },
    /// The member is following a leader.
    Follows,
    /// The member stepped down, was removed or lost its leader, so it is not leading.
    Retired,
    HandingOver {
        to: String,
    },
    /// The voters of a committed configuration.
    Committed {
        at: (u64, u64, u64),
        voters: BTreeSet<String>,
    },
    /// The operator asked this member to remove a member.
    AskedToRemove {
        id: String,
    },
    /// The log ended: the process is gone.
    Ended,
}

/// One line of a member's log. A member's name has the form `NAMESPACE/STATEFULSET`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberLogLine {
    pub at: Timestamp,
    pub member: String,
    pub event: MemberEvent,
}

/// An operator action that stops a process or removes a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DisruptionKind {
    DeletePod,
    Evict,
    /// The member's StatefulSet is scaled to zero.
    Stop,
    /// The StatefulSet of a retiring member with required anti-affinity is scaled to zero to free its node. This may
    /// happen while the member is still a voter.
    Vacate,
    DeleteRecord,
    /// The member is removed from the Raft configuration. This request goes to the Raft leader, not to the API server.
    Remove,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberDisruption {
    pub at: Timestamp,
    pub member: String,
    pub what: DisruptionKind,
}

/// An edit of a ConsistentCluster. A field is `None` if the edit leaves it unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpecEdit {
    pub at: Timestamp,
    /// The cluster, as `namespace/name`.
    pub cluster: String,
    /// The fenced members.
    pub fenced: Option<BTreeSet<String>>,
    pub replicas: Option<i64>,
    /// Whether the edit creates or deletes the cluster. Successive clusters can have the same name.
    pub exists: Option<bool>,
}

/// Converts a JSON log line to the text format. The order of the fields may differ.
fn as_text(json: &str) -> Option<String> {
    let line: Value = serde_json::from_str(json).ok()?;
    let to_text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let fields = line["fields"].as_object()?.iter().filter(|(name, _)| *name != "message");
    let fields: String = fields.map(|(name, value)| format!(" {name}={}", to_text(value))).collect();
    let [at, level, target, message] =
        [&line["timestamp"], &line["level"], &line["target"], &line["fields"]["message"]].map(to_text);
    Some(format!("{at}  {level} {target}: {message}{fields}"))
}

/// Parses a member's log line (time, level, target, message, fields). Returns `None` if it is not a timeline event.
pub fn line(member: &str, text: &str) -> Option<MemberLogLine> {
    let text = text.trim_start();
    if text.starts_with('{') {
        return line(member, &as_text(text)?);
    }
    let (stamp, rest) = text.split_once(' ')?;
    let at: Timestamp = stamp.parse().ok()?;
    let term = || field(rest, "term=")?.parse().ok();
    let event = if rest.contains(": started ") {
        MemberEvent::Started { id: field(rest, "member=")?.to_owned() }
    } else if rest.contains(": became leader ") {
        MemberEvent::BecameLeader { term: term()? }
    } else if rest.contains(": leader ready") {
        MemberEvent::LeaderReady { term: term()? }
    } else if rest.contains(": became follower ") && rest.contains("leader=Some(") {
        MemberEvent::Follows
    } else if [": became follower ", ": stepped down ", ": this member was removed"].iter().any(|m| rest.contains(m)) {
        MemberEvent::Retired
    } else if rest.contains(": handing leadership over ") {
        MemberEvent::HandingOver { to: field(rest, "to=")?.to_owned() }
    } else if rest.contains(": configuration committed ") {
        MemberEvent::Committed { at: config_at(rest)?, voters: ids(between(rest, "voters={", "}")?) }
    } else if rest.contains(": the operator requested a membership change ") {
        let change = between(rest, "change=", " expect=").unwrap_or(rest);
        let removed = between(change, "Remove { id: ", " ").or_else(|| between(change, "old: ", ","))?;
        MemberEvent::AskedToRemove { id: removed.to_owned() }
    } else if rest.ends_with(LOG_ENDED) {
        MemberEvent::Ended
    } else {
        return None;
    };
    Some(MemberLogLine { at, member: member.to_owned(), event })
}

/// The marker appended to a saved log when its stream ends.
pub const LOG_ENDED: &str = "the log ended here";

fn field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.split(' ').find_map(|word| word.strip_prefix(key))
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    let rest = text.split_once(start)?.1;
    Some(rest.split_once(end).map_or(rest, |(inside, _)| inside))
}

fn ids(list: &str) -> BTreeSet<String> {
    list.split(", ").filter(|id| !id.is_empty()).map(str::to_owned).collect()
}

fn config_at(text: &str) -> Option<ConfigAt> {
    let at = between(text, "at=ConfigId { ", " }")?;
    let number = |key| between(at, key, ",")?.trim().parse().ok();
    Some((number("incarnation: ")?, number("term: ")?, number("index: ")?))
}

/// Extracts the member disruptions from the operator's successful requests.
pub fn disruptions(requests: &[AuditedRequest]) -> Vec<MemberDisruption> {
    let disrupts = |r: &AuditedRequest| {
        let on = (r.verb.as_str(), r.resource.as_str(), r.subresource.as_str());
        let what = match on {
            ("delete", "pods", "") => DisruptionKind::DeletePod,
            ("create", "pods", "eviction") => DisruptionKind::Evict,
            ("update", "statefulsets", "") if vacates(&r.body) => DisruptionKind::Vacate,
            ("update" | "patch", "statefulsets", "") if r.body["spec"]["replicas"] == 0 => DisruptionKind::Stop,
            ("delete", "statefulsets", "") => DisruptionKind::DeleteRecord,
            _ => return None,
        };
        let record = if r.resource == "pods" { r.name.strip_suffix("-0")? } else { &r.name };
        Some(MemberDisruption { at: r.at, member: format!("{}/{record}", r.namespace), what })
    };
    // A recovery deliberately stops all members, so the rules for voluntary disruptions do not apply to a cluster that
    // is being recovered.
    let rebuilds = |r: &&AuditedRequest| {
        r.body["metadata"]["annotations"]["quorate.dev/identity"]
            .as_str()
            .is_some_and(|text| text.contains("\"restore\""))
    };
    let rebuilt: BTreeSet<_> =
        requests.iter().filter(rebuilds).map(|r| format!("{}/{}", r.namespace, r.name)).collect();
    requests
        .iter()
        .filter(|r| r.succeeded())
        .filter_map(disrupts)
        .filter(|d| !rebuilt.contains(cluster_of(&d.member)))
        .collect()
}

/// Extracts the edits of clusters, oldest first.
pub fn asked(requests: &[AuditedRequest]) -> Vec<SpecEdit> {
    let edits = requests.iter().filter(|r| {
        let changes = matches!(r.verb.as_str(), "create" | "update" | "patch" | "delete");
        changes && r.succeeded() && r.resource == "consistentclusters" && matches!(r.subresource.as_str(), "" | "scale")
    });
    let asked = |r: &AuditedRequest| {
        let fence = r.body.pointer("/metadata/annotations").and_then(|all| all.get(ANNOTATION_FENCE));
        // A null value in the patch removes the annotation.
        let names =
            |value: &Value| value.as_str().unwrap_or_default().split(',').map(|n| n.trim().to_owned()).collect();
        SpecEdit {
            at: r.at,
            cluster: format!("{}/{}", r.namespace, r.name),
            fenced: fence.map(names),
            replicas: r.body["spec"]["replicas"].as_i64(),
            exists: match r.verb.as_str() {
                "delete" => Some(false),
                // A server-side apply can also create the object.
                _ if r.code == 201 => Some(true),
                _ => None,
            },
        }
    };
    let mut all: Vec<_> =
        edits.map(asked).filter(|a| a.fenced.is_some() || a.replicas.is_some() || a.exists.is_some()).collect();
    // Deleting a namespace deletes every cluster in it.
    let clusters: BTreeSet<_> = all.iter().map(|edit| edit.cluster.clone()).collect();
    for request in requests.iter().filter(|r| r.verb == "delete" && r.resource == "namespaces" && r.succeeded()) {
        let within = clusters.iter().filter(|cluster| cluster.starts_with(&format!("{}/", request.name)));
        all.extend(within.map(|cluster| SpecEdit { cluster: cluster.clone(), ..asked(request) }));
    }
    all.sort_by_key(|asked| asked.at);
    all
}

/// The state that the spec edits request for a cluster at a given point in time.
#[derive(Debug, Default)]
pub struct SpecHistory<'a> {
    /// Whether all members should stop, because the cluster is scaled to zero or deleted.
    pub all_stop: bool,
    /// When this cluster was created. Earlier events belong to a previous cluster of the same name.
    pub since: Option<Timestamp>,
    fenced: Option<&'a BTreeSet<String>>,
}

impl<'a> SpecHistory<'a> {
    pub fn at(asked: &'a [SpecEdit], cluster: &str, at: Timestamp) -> SpecHistory<'a> {
        let mut wishes = SpecHistory::default();
        let (mut replicas, mut exists) = (None, None);
        for asked in asked.iter().rev().filter(|a| a.at <= at && a.cluster == cluster) {
            replicas = replicas.or(asked.replicas);
            exists = exists.or(asked.exists);
            wishes.fenced = wishes.fenced.or(asked.fenced.as_ref());
            if asked.exists == Some(true) {
                wishes.since = Some(asked.at);
                break;
            }
        }
        wishes.all_stop = replicas == Some(0) || exists == Some(false);
        wishes
    }

    /// Whether this member is fenced.
    pub fn fences(&self, member: &str) -> bool {
        let record = member.rsplit('/').next().unwrap_or_default();
        self.fenced.is_some_and(|names| names.contains(record))
    }
}

fn vacates(set: &Value) -> bool {
    let rules = &set["spec"]["template"]["spec"]["affinity"]["podAntiAffinity"];
    set["spec"]["replicas"] == 0
        && set["metadata"]["annotations"]["quorate.dev/retiring"].is_string()
        && rules["requiredDuringSchedulingIgnoredDuringExecution"].is_array()
}

/// A member's name is the cluster's name plus a suffix.
pub fn cluster_of(member: &str) -> &str {
    member.rsplit_once('-').map_or(member, |(cluster, _)| cluster)
}

/// Returns the newest configuration of a cluster that is known to be committed at the given time. `lines` must be in
/// chronological order.
pub fn voters_at<'a>(
    lines: &[&'a MemberLogLine],
    cluster: &str,
    since: Option<Timestamp>,
    at: Timestamp,
) -> Option<(ConfigAt, &'a BTreeSet<String>)> {
    let until = lines.iter().take_while(|l| l.at <= at).filter(|l| since.is_none_or(|since| since <= l.at));
    let committed = until.filter(|l| cluster_of(&l.member) == cluster).filter_map(|line| match &line.event {
        MemberEvent::Committed { at, voters } => Some((*at, voters)),
        _ => None,
    });
    committed.max_by_key(|(at, _)| *at)
}

/// Maps member IDs to member names.
pub struct Names<'a>(BTreeMap<(&'a str, &'a str), &'a str>);

impl<'a> Names<'a> {
    pub fn of(lines: &[&'a MemberLogLine]) -> Names<'a> {
        let started = lines.iter().filter_map(|line| match &line.event {
            MemberEvent::Started { id } => Some(((cluster_of(&line.member), id.as_str()), line.member.as_str())),
            _ => None,
        });
        Names(started.collect())
    }

    pub fn member(&self, cluster: &str, id: &str) -> Option<&'a str> {
        self.0.get(&(cluster, id)).copied()
    }

    pub fn ids(&self, member: &str) -> BTreeSet<&'a str> {
        self.0.iter().filter(|(_, name)| **name == member).map(|((_, id), _)| *id).collect()
    }
}

#[cfg(test)]
pub mod fixture {
    use super::*;

    pub const A: &str = "n/orders-aaaaa";
    pub const B: &str = "n/orders-bbbbb";
    pub const START: &str = "2026-11-25T07:00:00.000001Z  INFO quorate_node: started member=1a cluster_id=\"9f\" generation=1
2026-11-25T07:00:00.100000Z  INFO quorate_node::driver: became leader term=2
2026-11-25T07:00:00.110000Z  INFO quorate_node::driver: leader ready: own term's no-op committed and applied term=2 noop_index=5 failover_ms=0
2026-11-25T07:00:00.200000Z  INFO quorate_node::driver: configuration committed at=ConfigId { incarnation: 1, term: 2, index: 9 } voters={1a, 2b, 3c} joint=false";
    pub const SECOND: &str =
        "2026-11-25T07:00:00.050000Z  INFO quorate_node: started member=2b cluster_id=\"9f\" generation=1";
    pub const GIVEN: &str = "2026-11-25T07:00:09.000000Z  INFO quorate_node::driver: handing leadership over to=2b
2026-11-25T07:00:09.010000Z  INFO quorate_node::driver: became follower term=3 leader=None";
    pub const TAKEN: &str = "2026-11-25T07:00:09.008000Z  INFO quorate_node::driver: became leader term=3
2026-11-25T07:00:09.030000Z  INFO quorate_node::driver: leader ready: own term's no-op committed and applied term=3 noop_index=50 failover_ms=20";

    pub fn log(member: &str, text: &str) -> Vec<MemberLogLine> {
        text.lines().filter_map(|l| line(member, l)).collect()
    }

    pub fn logs(parts: &[(&str, &str)]) -> Vec<MemberLogLine> {
        parts.iter().flat_map(|(member, text)| log(member, text)).collect()
    }

    pub fn at(second: &str, member: &str, what: DisruptionKind) -> MemberDisruption {
        MemberDisruption { at: format!("2026-11-25T07:00:{second}Z").parse().unwrap(), member: member.to_owned(), what }
    }

    pub fn edit(second: &str, body: Value) -> AuditedRequest {
        AuditedRequest {
            at: format!("2026-11-25T07:00:{second}Z").parse().unwrap(),
            user: "a person".to_owned(),
            verb: "patch".to_owned(),
            group: "quorate.dev".to_owned(),
            resource: "consistentclusters".to_owned(),
            subresource: String::new(),
            namespace: "n".to_owned(),
            name: "orders".to_owned(),
            is_complete: true,
            is_dry_run: false,
            code: 200,
            body,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::fixture::{A, GIVEN, START, at, edit, log};
    use super::*;

    #[test]
    fn all_relevant_log_lines_are_parsed() {
        assert_eq!(log(A, START).len(), 4);
        assert_eq!(log(A, GIVEN).len(), 2);
        let asked = "2026-11-25T07:00:10.0Z  INFO quorate_node::api::admin: the operator requested a membership change \
                     change=Remove { id: 2b } expect=ConfigId { incarnation: 1, term: 3, index: 9 }";
        assert_eq!(line(A, asked).unwrap().event, MemberEvent::AskedToRemove { id: "2b".to_owned() });
        let swap = asked.replace("Remove { id: 2b }", "Swap { new: 4d, old: 1a, lag_max: 1000 }");
        assert_eq!(line(A, &swap).unwrap().event, MemberEvent::AskedToRemove { id: "1a".to_owned() });
        assert_eq!(line(A, &asked.replace("Remove { id: 2b }", "Promote { id: 2b, lag_max: 1000 }")), None);
        assert_eq!(line(A, "thread 'main' panicked"), None);
        let json = r#"{"timestamp":"2026-11-25T07:00:00.1Z","level":"INFO","fields":{"message":"started","member":"1a","generation":7},"target":"q"}"#;
        assert_eq!(line(A, json).unwrap().event, MemberEvent::Started { id: "1a".to_owned() });
        let json = r#"{"timestamp":"2026-11-25T07:00:00.1Z","level":"INFO","fields":{"message":"leader ready: own","term":14},"target":"q"}"#;
        assert_eq!(line(A, json).unwrap().event, MemberEvent::LeaderReady { term: 14 });
        let ended = format!("2026-11-25T07:00:20.000000Z {LOG_ENDED}");
        assert_eq!(line(A, &ended).unwrap().event, MemberEvent::Ended);
    }

    /// `kubectl scale` uses the scale subresource.
    #[test]
    fn scaling_to_zero_through_the_scale_subresource_is_recorded_as_stopping_all_members() {
        let scaled = AuditedRequest { subresource: "scale".to_owned(), ..edit("05", json!({"spec": {"replicas": 0}})) };
        let asked = asked(&[scaled]);
        assert!(SpecHistory::at(&asked, "n/orders", "2026-11-25T07:00:06Z".parse().unwrap()).all_stop);
    }

    #[test]
    fn edits_of_a_previous_cluster_with_the_same_name_are_ignored() {
        let audited =
            |second: &str, verb: &str, code, body| AuditedRequest { verb: verb.to_owned(), code, ..edit(second, body) };
        let fenced = json!({"metadata": {"annotations": {ANNOTATION_FENCE: "orders-aaaaa"}}, "spec": {"replicas": 0}});
        let all = asked(&[
            audited("01", "create", 201, fenced),
            audited("02", "delete", 200, Value::Null),
            audited("03", "create", 201, json!({"spec": {}})),
        ]);
        let wishes = |second: &str| SpecHistory::at(&all, "n/orders", at(second, A, DisruptionKind::Evict).at);
        assert!(wishes("01.5").all_stop && wishes("01.5").fences(A));
        assert!(wishes("02.5").all_stop);
        assert!(!wishes("04").all_stop && !wishes("04").fences(A));
        assert_eq!(wishes("04").since, Some(at("03", A, DisruptionKind::Evict).at));
    }

    #[test]
    fn rejected_requests_and_other_resources_are_not_disruptions() {
        let request = |verb: &str, resource: &str, subresource: &str, code, body| AuditedRequest {
            at: "2026-11-25T07:00:00Z".parse().unwrap(),
            user: "operator".to_owned(),
            verb: verb.to_owned(),
            group: String::new(),
            resource: resource.to_owned(),
            subresource: subresource.to_owned(),
            namespace: "n".to_owned(),
            name: "orders-aaaaa-0".to_owned(),
            is_complete: true,
            is_dry_run: false,
            code,
            body,
        };
        let zero = serde_json::json!({"spec": {"replicas": 0}});
        let none = serde_json::Value::Null;
        let all = [
            request("delete", "pods", "", 200, none.clone()),
            request("delete", "pods", "", 409, none.clone()),
            request("create", "pods", "eviction", 201, none.clone()),
            request("create", "pods", "eviction", 429, none.clone()),
            request("update", "statefulsets", "", 200, zero),
            request("update", "statefulsets", "", 200, serde_json::json!({"spec": {"replicas": 1}})),
            request("patch", "pods", "", 200, none),
        ];
        let found: Vec<_> = disruptions(&all).iter().map(|d| d.what).collect();
        assert_eq!(found, [DisruptionKind::DeletePod, DisruptionKind::Evict, DisruptionKind::Stop]);
        assert_eq!(disruptions(&all)[0].member, "n/orders-aaaaa");
    }
}
