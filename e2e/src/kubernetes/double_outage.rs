//! Checks that the operator never takes down two voters of a cluster at once. The check combines two sources. The audit
//! log provides the operator's requests and the pods' readiness. The members' logs provide restarts and committed
//! configurations. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

use super::audit::AuditedRequest;
use super::timeline::{
    DisruptionKind, MemberDisruption, MemberEvent, MemberLogLine, Names, SpecEdit, SpecHistory, cluster_of, voters_at,
};

/// A pod readiness report from the kubelet, or from the node controller if the node is lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodReadinessReport {
    pub at: Timestamp,
    /// The member, as `namespace/StatefulSet name`.
    pub member: String,
    /// The pod's UID, which distinguishes the pod from a replacement with the same name.
    pub uid: String,
    pub is_ready: bool,
}

/// Extracts the readiness reports of member pods, oldest first.
pub fn heard(requests: &[AuditedRequest]) -> Vec<PodReadinessReport> {
    let of_pods = requests.iter().filter(|r| r.resource == "pods" && r.subresource == "status" && r.succeeded());
    let heard = |r: &AuditedRequest| {
        let conditions = r.body.pointer("/status/conditions").and_then(Value::as_array)?;
        let ready = conditions.iter().find(|c| c["type"] == "Ready")?;
        Some(PodReadinessReport {
            at: r.at,
            member: format!("{}/{}", r.namespace, r.name.strip_suffix("-0")?),
            uid: r.body.pointer("/metadata/uid")?.as_str()?.to_owned(),
            is_ready: ready["status"] == "True",
        })
    };
    let mut all: Vec<_> = of_pods.filter_map(heard).collect();
    all.sort_by_key(|heard| heard.at);
    all
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct OutageReport {
    /// Number of disruptions of running voters.
    pub taken_down: usize,
    /// The number of exempt disruptions. A disruption is exempt if the member is not a voter, if the member was already
    /// down, or if a user requested it.
    pub others: usize,
    /// The longest downtime of a disrupted voter that came back.
    pub longest_ms: i64,
    pub violations: Vec<String>,
}

/// Clusters up to this size tolerate no member failure, so an edit that restarts a member necessarily causes downtime.
const SIZE_WITHOUT_MARGIN: usize = 2;

/// After a pod recovers, the kubelet keeps reporting it as unready until the next probe. For this long after a
/// recovery, the member's own log takes precedence over such reports.
const PROBED_WITHIN_MS: i128 = 5_000;

/// The known state of a member's pod.
#[derive(Debug, Default)]
struct PodHistory<'a> {
    ready: Option<&'a str>,
    newest: Option<&'a str>,
    /// Whether the member's log shows that its process has started.
    has_started: bool,
    /// The time since which the process has been a follower or the leader, according to its log. The kubelet reports
    /// the pod as ready only seconds later.
    serves: Option<Timestamp>,
    down: Option<Down<'a>>,
}

/// An outage that the operator caused and from which the member has not recovered yet.
#[derive(Debug, Clone, Copy)]
struct Down<'a> {
    since: Timestamp,
    what: DisruptionKind,
    /// The UID of the disrupted pod, used to distinguish that pod from its replacement.
    uid: Option<&'a str>,
    was_up: bool,
}

impl<'a> PodHistory<'a> {
    fn is_up(&self) -> bool {
        self.down.is_none() && (self.ready.is_some() || self.serves.is_some())
    }

    fn take_down(&mut self, disruption: &MemberDisruption) {
        let (since, was_up) = (disruption.at, self.is_up());
        self.down = Some(Down { since, what: disruption.what, uid: self.newest, was_up });
        (self.has_started, self.serves) = (false, None);
    }

    /// Updates the pod's state from a readiness report. If the report ends an outage, returns the time at which the
    /// outage began.
    fn hear(&mut self, heard: &'a PodReadinessReport) -> Option<Timestamp> {
        self.newest = Some(&heard.uid);
        if !heard.is_ready {
            let was_ready = self.ready == Some(&heard.uid);
            self.ready = self.ready.filter(|uid| *uid != heard.uid);
            // Ignore unready reports for a pod that has never been ready, because the kubelet can repeat such reports
            // at any time.
            let is_recent = |since: Timestamp| heard.at.duration_since(since).as_millis() < PROBED_WITHIN_MS;
            self.serves = self.serves.filter(|since| !was_ready || is_recent(*since));
            return None;
        }
        self.ready = Some(&heard.uid);
        // Only a report for the replacement pod ends the outage, because the disrupted pod may be reported as ready
        // again while it terminates.
        self.down.take_if(|down| down.uid != Some(&heard.uid)).filter(|down| down.was_up).map(|down| down.since)
    }

    /// Updates the pod's state from a line of the member's log. If the line ends an outage, returns the time at which
    /// the outage began.
    fn read(&mut self, line: &MemberLogLine) -> Option<Timestamp> {
        match line.event {
            MemberEvent::Started { .. } => (self.has_started, self.serves) = (true, None),
            MemberEvent::Ended => (self.has_started, self.serves) = (false, None),
            MemberEvent::Follows | MemberEvent::LeaderReady { .. } if self.has_started => {
                self.serves = Some(line.at);
                return self.down.take().filter(|down| down.was_up).map(|down| down.since);
            }
            _ => {}
        }
        None
    }
}

enum TimelineItem<'a> {
    PodReadinessReport(&'a PodReadinessReport),
    Line(&'a MemberLogLine),
}

impl TimelineItem<'_> {
    fn at(&self) -> Timestamp {
        match self {
            TimelineItem::PodReadinessReport(heard) => heard.at,
            TimelineItem::Line(line) => line.at,
        }
    }
}

struct Pods<'a> {
    timeline_items: std::iter::Peekable<std::vec::IntoIter<TimelineItem<'a>>>,
    pods: BTreeMap<&'a str, PodHistory<'a>>,
    longest_ms: i64,
}

impl<'a> Pods<'a> {
    fn new(heard: &'a [PodReadinessReport], lines: &[&'a MemberLogLine]) -> Pods<'a> {
        let mut timeline_items: Vec<_> = heard
            .iter()
            .map(TimelineItem::PodReadinessReport)
            .chain(lines.iter().map(|line| TimelineItem::Line(line)))
            .collect();
        timeline_items.sort_by_key(TimelineItem::at);
        Pods { timeline_items: timeline_items.into_iter().peekable(), pods: BTreeMap::new(), longest_ms: 0 }
    }

    fn learn_until(&mut self, at: Timestamp) {
        while let Some(item) = self.timeline_items.next_if(|item| item.at() <= at) {
            let now = item.at();
            let since = match item {
                TimelineItem::PodReadinessReport(heard) => self.pods.entry(&heard.member).or_default().hear(heard),
                TimelineItem::Line(line) => self.pods.entry(&line.member).or_default().read(line),
            };
            let ms = since.map_or(0, |since| i64::try_from(now.duration_since(since).as_millis()).unwrap_or(i64::MAX));
            self.longest_ms = self.longest_ms.max(ms);
        }
    }
}

/// Checks every disruption of a running voter. At the time of the disruption, no other voter may be down because of an
/// operator action, and the remaining ready voters must form a quorum. Disruptions that a user requested (fencing, or
/// stopping the whole cluster) are exempt.
pub fn check(
    heard: &[PodReadinessReport],
    lines: &[MemberLogLine],
    disruptions: &[MemberDisruption],
    asked: &[SpecEdit],
) -> OutageReport {
    let mut lines: Vec<&MemberLogLine> = lines.iter().collect();
    lines.sort_by_key(|line| line.at);
    let names = Names::of(&lines);
    let mut disruptions: Vec<&MemberDisruption> = disruptions.iter().collect();
    disruptions.sort_by_key(|disruption| disruption.at);
    let mut verdict = OutageReport::default();
    let mut known = Pods::new(heard, &lines);
    for disruption in disruptions {
        let MemberDisruption { at, member, what } = disruption;
        known.learn_until(*at);
        let cluster = cluster_of(member);
        let wishes = SpecHistory::at(asked, cluster, *at);
        let voters = voters_at(&lines, cluster, wishes.since, *at).map(|(_, voters)| voters);
        let votes = |member: &str| voters.is_some_and(|all| names.ids(member).iter().any(|id| all.contains(*id)));
        let pods = &mut known.pods;
        let pod = pods.entry(member).or_default();
        if !votes(member) || wishes.all_stop {
            verdict.others += 1;
            continue;
        }
        let was_up = pod.is_up();
        // Repeated requests to disrupt the same pod count as one outage.
        pod.take_down(disruption);
        if !was_up || wishes.fences(member) {
            verdict.others += 1;
            continue;
        }
        verdict.taken_down += 1;
        let size = voters.map_or(0, BTreeSet::len);
        if size <= SIZE_WITHOUT_MARGIN {
            continue;
        }
        let others = || pods.iter().filter(|(name, _)| *name != member && cluster_of(name) == cluster && votes(name));
        let is_ours = |down: &Down<'_>| wishes.since.is_none_or(|made| made <= down.since);
        let down = others().filter_map(|(name, pod)| Some((name, pod.down.filter(is_ours)?)));
        let down: Vec<_> = down.map(|(name, d)| format!("{:?} of {name} at {}", d.what, d.since)).collect();
        if !down.is_empty() {
            verdict.violations.push(format!("{at}: {what:?} of {member}, while down by {}", down.join(", ")));
        }
        let left = others().filter(|(_, pod)| pod.is_up()).count();
        if left <= size / 2 {
            verdict.violations.push(format!("{at}: {what:?} of {member}, which leaves {left} of {size} voters ready"));
        }
    }
    known.learn_until(Timestamp::MAX);
    verdict.longest_ms = known.longest_ms;
    verdict
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kubernetes::timeline::fixture::{A, B, SECOND, START, at, edit, logs};
    use crate::kubernetes::timeline::{ANNOTATION_FENCE, asked};

    fn readiness(second: &str, member: &str, uid: &str, is_ready: bool) -> PodReadinessReport {
        let at = format!("2026-11-25T07:00:{second}Z").parse().unwrap();
        PodReadinessReport { at, member: member.to_owned(), uid: uid.to_owned(), is_ready }
    }

    const C: &str = "n/orders-ccccc";
    const THIRD: &str =
        "2026-11-25T07:00:00.060000Z  INFO quorate_node: started member=3c cluster_id=\"9f\" generation=1";

    fn all_ready() -> Vec<PodReadinessReport> {
        [(A, "a1"), (B, "b1"), (C, "c1")].map(|(member, uid)| readiness("02", member, uid, true)).to_vec()
    }

    fn judge_by(
        lines: &[MemberLogLine],
        later: &[PodReadinessReport],
        disruptions: &[MemberDisruption],
        edits: &[AuditedRequest],
    ) -> OutageReport {
        let heard: Vec<_> = all_ready().into_iter().chain(later.iter().cloned()).collect();
        check(&heard, lines, disruptions, &asked(edits))
    }

    fn judge(later: &[PodReadinessReport], disruptions: &[MemberDisruption], edits: &[AuditedRequest]) -> OutageReport {
        judge_by(&logs(&[(A, START), (B, SECOND), (C, THIRD)]), later, disruptions, edits)
    }

    /// Returns the number of violations of each kind: overlapping disruptions, and losses of quorum.
    fn faults(verdict: &OutageReport) -> (usize, usize) {
        let count = |words: &str| verdict.violations.iter().filter(|v| v.contains(words)).count();
        (count("while down by"), count("voters ready"))
    }

    #[test]
    fn disrupting_another_member_is_allowed_once_the_previous_member_is_ready() {
        let two = [at("10", A, DisruptionKind::Evict), at("20", B, DisruptionKind::Evict)];
        let early = judge(&[], &two, &[]);
        assert_eq!((early.taken_down, faults(&early)), (2, (1, 1)), "{early:?}");
        // A terminating pod keeps serving for a while and may still be reported as ready.
        let ending = [readiness("11", A, "a1", true), readiness("13", A, "a1", false)];
        assert_eq!(faults(&judge(&ending, &two, &[])), (1, 1));
        let back = [readiness("13", A, "a1", false), readiness("17", A, "a2", true), readiness("29", B, "b2", true)];
        let verdict = judge(&back, &two, &[]);
        assert_eq!((faults(&verdict), verdict.longest_ms), ((0, 0), 9_000), "{verdict:?}");
        let late = [readiness("21", A, "a2", true)];
        assert_eq!(faults(&judge(&late, &two, &[])), (1, 1));
        // The member's log can show a recovery before the kubelet does, because the kubelet probes only every few
        // seconds.
        let began = START.lines().next().expect("it starts").replace("07:00:00.000001", "07:00:12");
        let by_log = |second: &str| {
            let heard = format!(
                "2026-11-25T07:00:{second}Z  INFO quorate_node::driver: became follower term=2 leader=Some(2b)"
            );
            let lines = logs(&[(A, START), (B, SECOND), (C, THIRD), (A, &began), (A, &heard)]);
            let unready = [readiness("13", A, "a2", false), readiness("16", A, "a2", false)];
            faults(&judge_by(&lines, &unready, &two, &[]))
        };
        assert_eq!(by_log("15"), (0, 0));
        // The new pod has never been ready, so even a late unready report is ignored.
        let heard = "2026-11-25T07:00:13Z  INFO quorate_node::driver: became follower term=2 leader=Some(2b)";
        let lines = logs(&[(A, START), (B, SECOND), (C, THIRD), (A, &began), (A, heard)]);
        let slow = [readiness("12", A, "a2", false), readiness("19.5", A, "a2", false), readiness("21", A, "a2", true)];
        assert_eq!(faults(&judge_by(&lines, &slow, &two, &[])), (0, 0));
        assert_eq!(by_log("11.5"), (1, 1), "a log line from the old process must not end the outage");
        assert_eq!(by_log("21"), (1, 1));
    }

    #[test]
    fn a_disruption_must_leave_a_quorum_regardless_of_why_other_voters_are_down() {
        let gone = [readiness("05", B, "b1", false)];
        let verdict = judge(&gone, &[at("10", A, DisruptionKind::Evict)], &[]);
        assert_eq!((verdict.taken_down, faults(&verdict)), (1, (0, 1)), "{verdict:?}");
        // Member A becomes ready again, but fails before member B is evicted.
        let crashing =
            [readiness("13", A, "a1", false), readiness("17", A, "a2", true), readiness("19", A, "a2", false)];
        let verdict = judge(&crashing, &[at("10", A, DisruptionKind::Evict), at("20", B, DisruptionKind::Evict)], &[]);
        assert_eq!(faults(&verdict), (0, 1), "{verdict:?}");
    }

    #[test]
    fn disrupting_a_member_that_is_already_down_is_allowed_and_the_member_still_counts_as_down() {
        let gone = [readiness("05", B, "b1", false)];
        let verdict = judge(&gone, &[at("10", B, DisruptionKind::DeletePod), at("20", C, DisruptionKind::Evict)], &[]);
        assert_eq!((verdict.taken_down, verdict.others, faults(&verdict)), (1, 1, (1, 1)), "{verdict:?}");
        let again = judge(&[], &[at("10", A, DisruptionKind::Evict), at("11", A, DisruptionKind::DeletePod)], &[]);
        assert_eq!((again.taken_down, again.others, faults(&again)), (1, 1, (0, 0)), "{again:?}");
    }

    #[test]
    fn non_voters_do_not_count_toward_the_quorum() {
        let out = "2026-11-25T07:00:15Z  INFO quorate_node::driver: configuration committed \
                   at=ConfigId { incarnation: 1, term: 2, index: 12 } voters={2b, 3c} joint=false";
        let logs_with = |last: &str| logs(&[(A, START), (B, SECOND), (C, THIRD), (A, last)]);
        let two = |first: &str| [at(first, A, DisruptionKind::DeleteRecord), at("20", B, DisruptionKind::Evict)];
        // A cluster with two voters tolerates no failure, so the downtime is not a violation.
        assert_eq!(faults(&judge_by(&logs_with(out), &[], &two("16"), &[])), (0, 0));
        let four = out.replace("{2b, 3c}", "{2b, 3c, 4d}");
        // The first member was disrupted while it was a voter and was removed afterward. The fourth member never
        // reports ready.
        assert_eq!(faults(&judge_by(&logs_with(&four), &[], &two("10"), &[])), (0, 1));
        assert_eq!(faults(&judge(&[], &two("10"), &[])), (1, 1));
    }

    #[test]
    fn user_requested_disruptions_are_not_violations_but_count_as_outages() {
        let fence = |names: &str| edit("05", json!({"metadata": {"annotations": {ANNOTATION_FENCE: names}}}));
        let sleep = edit("15", json!({"spec": {"replicas": 0}}));
        let two = [at("10", A, DisruptionKind::Stop), at("20", B, DisruptionKind::Stop)];
        assert_eq!(faults(&judge(&[], &two, &[])), (1, 1));
        assert_eq!(faults(&judge(&[], &two, &[fence("orders-aaaaa,orders-bbbbb")])), (0, 0));
        assert_eq!(faults(&judge(&[], &two, &[sleep])), (0, 0));
        assert_eq!(faults(&judge(&[], &two, &[fence("orders-aaaaa")])), (1, 1), "a fenced member still counts as down");
    }

    #[test]
    fn readiness_is_extracted_from_pod_status_patches() {
        let patch = |name: &str, body: Value, code| AuditedRequest {
            resource: "pods".to_owned(),
            subresource: "status".to_owned(),
            name: name.to_owned(),
            code,
            ..edit("03", body)
        };
        let body = |status: &str| json!({"metadata": {"uid": "a1"}, "status": {"conditions": [{"type": "Ready", "status": status}]}});
        let all = [
            patch("orders-aaaaa-0", body("True"), 200),
            patch("orders-aaaaa-0", body("False"), 200),
            patch("orders-aaaaa-0", body("True"), 409),
            patch("writer", body("True"), 200),
            patch("orders-aaaaa-0", json!({"metadata": {"uid": "a1"}, "status": {"phase": "Running"}}), 200),
        ];
        assert_eq!(heard(&all), [readiness("03", A, "a1", true), readiness("03", A, "a1", false)]);
    }
}
