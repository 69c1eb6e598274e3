//! Renders the status of a ConsistentCluster as text.
//!
//! The output includes a warning if the status is old or if the state of the pods contradicts it.

use std::fmt::Write as _;

use k8s_openapi::jiff::Timestamp;
use quorate_api::replica::ObservedRole;
use quorate_api::{
    Condition, ConditionStatus, ConsistentCluster, ConsistentClusterStatus, MemberStatus, PlannedStepStatus, Requests,
    names, printable, printable_copy,
};
use quorate_ctl::left_aligned;
use quorate_plan::NEARLY_FULL_PERCENT;
use quorate_units::counted;

use crate::colors::{Colors, Tone};
use crate::details::{DetailsByMember, Figures, MemberDetails};
use crate::related::RelatedResources;

/// A running operator writes the status about every 30 s. A status older than this limit therefore means that the
/// operator has stopped.
const STALE_MS: i64 = 75_000;
/// The width of the left column.
const LABEL: usize = 10;
const UNKNOWN: &str = "-";
/// The maximum number of unresponsive members for which a reason is shown.
const EXPLAINED_MAX: usize = 3;
/// The reasons of `Ready` that say why members are down, whereas `Available` only says that they are.
const POD_CAUSES: [&str; 5] = ["PodRejected", "PodStuck", "NodeNotReady", "NodeCordoned", "DNSFailure"];

/// Renders the status screen of one cluster.
pub fn screen(
    cluster: &ConsistentCluster,
    details: &DetailsByMember,
    related: &RelatedResources,
    now_ms: i64,
    colors: Colors,
) -> String {
    let mut out = String::new();
    let meta = &cluster.metadata;
    let name = meta.name.as_deref().unwrap_or_default();
    let namespace = meta.namespace.as_deref().unwrap_or("default");
    let Some(status) = cluster.status.as_ref().filter(|status| status.is_written()) else {
        line(&mut out, "CLUSTER", &format!("{name} in {namespace}"));
        line(&mut out, "STATUS", &colors.tone(Tone::Bad, "none yet: no operator manages this cluster"));
        line(
            &mut out,
            "",
            "check that the operator runs: kubectl get pods -A -l app.kubernetes.io/name=quorate-operator",
        );
        return out;
    };
    let (status, related) = (&printable_copy(status), &printable_copy(related));
    let doubt = reason_to_doubt(status, details, now_ms);
    let alert =
        alert(status, doubt.is_some()).map_or(String::new(), |alert| format!(": {}", colors.tone(Tone::Bad, alert)));
    line(&mut out, "CLUSTER", &format!("{} in {namespace}{alert}", colors.tone(Tone::Strong, name)));
    let state = match &doubt {
        Some(doubt) => {
            format!("{}: {doubt}. Last reported: {}", colors.tone(Tone::Bad, "Unknown"), state(status, Colors::NONE))
        }
        None => state(status, colors),
    };
    for (label, text) in [
        ("STATE", state),
        ("LEADER", leader(status, colors)),
        ("MARGIN", margin(status, colors)),
        ("FAILOVER", failover(status, colors)),
        ("NEXT STEP", next_step(status, colors)),
        ("BLOCKER", blocker(status, colors)),
    ] {
        line(&mut out, label, &text);
    }
    out.push_str(&optional_lines(status, details, colors));
    out.push_str(&related_lines(status, related, now_ms, colors));
    for caveat in caveats(cluster, status, doubt.is_some()) {
        line(&mut out, "NOTE", &colors.tone(Tone::Warning, &caveat));
    }
    let asked = Requests::of(meta.annotations.as_ref());
    for request in requests(&asked, status) {
        line(&mut out, "ASKED", &printable(&request));
    }
    out.push('\n');
    out.push_str(&members(status, details));
    for text in silent(status, &asked, details, now_ms) {
        let _ = writeln!(out, "{}", colors.tone(Tone::Faint, &text));
    }
    if status.plan.len() > 1 {
        out.push_str("\nPLAN\n");
        out.push_str(&plan_lines(&status.plan));
    }
    out
}

/// Returns the lines that appear only if they have something to report.
fn optional_lines(status: &ConsistentClusterStatus, details: &DetailsByMember, colors: Colors) -> String {
    let mut out = String::new();
    for change in &status.waiting_changes {
        line(&mut out, "WAITING", &printable(change));
    }
    let optional = [
        ("DANGER", deleted_claims(status).map(|condition| colors.tone(Tone::Bad, &condition.message))),
        ("ROLE", role(status)),
        ("SOURCE", failing_condition(status, "Following", colors)),
        ("REPLICAS", failing_condition(status, "ReplicationSatisfied", colors)),
        ("DATA", failing_condition(status, "DataConsistent", colors)),
        ("DRIFT", active_fault(status, "Drifted", Tone::Warning, colors)),
        ("DRAINS", active_fault(status, "DrainBlocked", Tone::Warning, colors)),
        ("TX", active_fault(status, "TransactionsInDoubt", Tone::Bad, colors)),
        ("TX", failing_condition(status, "ParticipantsReady", colors)),
        ("TLS", tls(status, colors)),
        ("SPACE", space(details, colors)),
        (
            "RESTORED",
            status.last_restore.as_ref().map(|last| format!("at {} from {}", last.completion_time, last.data)),
        ),
    ];
    for (label, text) in optional {
        text.iter().for_each(|text| line(&mut out, label, text));
    }
    out
}

fn line(out: &mut String, label: &str, text: &str) {
    // Writing to a string cannot fail.
    let _ = writeln!(out, "{label:<LABEL$} {text}");
}

/// Returns the status lines for findings, recoveries, backups and users. Only the first line of each group has a label.
fn related_lines(status: &ConsistentClusterStatus, related: &RelatedResources, now_ms: i64, colors: Colors) -> String {
    let mut out = String::new();
    for (label, lines) in [
        ("FINDINGS", status.findings.iter().map(|found| format!("{}; {}", found.message, found.remedy)).collect()),
        ("RECOVERY", related.recovery_lines(colors)),
        ("BACKUPS", related.backup_lines(now_ms, colors)),
        ("USERS", related.user_lines(status.authentication_enabled, colors)),
    ] {
        for (number, text) in lines.iter().enumerate() {
            line(&mut out, if number == 0 { label } else { "" }, text);
        }
    }
    out
}

fn is(status: &ConsistentClusterStatus, kind: &str) -> ConditionStatus {
    status.condition(kind).map_or(ConditionStatus::Unknown, |c| c.status)
}

/// Whether the cluster is scaled to zero and the operator has no step left to take.
fn is_scaled_to_zero(status: &ConsistentClusterStatus) -> bool {
    status.replicas == 0 && is(status, "Ready") == ConditionStatus::True
}

fn message(condition: Option<&Condition>) -> &str {
    condition.map_or("", |c| c.message.as_str())
}

/// Returns the condition `Writable` if it is False. Returns `None` if writes are refused by design, which is the case
/// for a replica and for a cluster that is scaled to zero.
fn write_refusal(status: &ConsistentClusterStatus) -> Option<&Condition> {
    status
        .condition("Writable")
        .filter(|c| c.status == ConditionStatus::False && c.reason != "Replica" && !is_scaled_to_zero(status))
}

fn degraded(status: &ConsistentClusterStatus) -> Option<&Condition> {
    status.condition("Degraded").filter(|c| c.status == ConditionStatus::True)
}

/// Returns the condition that names the members whose volume claims were deleted.
fn deleted_claims(status: &ConsistentClusterStatus) -> Option<&Condition> {
    status.condition("StorageHealthy").filter(|c| c.reason == "ClaimDeleted")
}

/// Returns a reason why the status may no longer be accurate: either the status is old, or the state of the pods
/// contradicts it.
fn reason_to_doubt(status: &ConsistentClusterStatus, details: &DetailsByMember, now_ms: i64) -> Option<String> {
    let is_down = |m: &&MemberStatus| m.ready && details.get(&m.name).is_some_and(|d| d.is_running == Some(false));
    let down: Vec<_> = status.members.iter().filter(is_down).map(|member| member.name.as_str()).collect();
    if !down.is_empty() {
        return Some(format!("members that are listed as ready are not running: {}", down.join(", ")));
    }
    // Use the operator's renew time, which advances even while no member responds.
    let renewed = status.operator.as_ref().map(|operator| operator.renew_time.as_str());
    let written = renewed.or(status.last_observed_time.as_deref())?.parse::<Timestamp>().ok()?;
    let age_ms = now_ms.saturating_sub(written.as_millisecond());
    (age_ms > STALE_MS).then(|| format!("this status is {} old", ago(age_ms)))
}

/// Returns the alert that follows the cluster's name in the first line of the screen, or `None` if neither clients
/// nor the data are affected.
fn alert(status: &ConsistentClusterStatus, is_outdated: bool) -> Option<&str> {
    if is_outdated {
        return Some("the status is out of date");
    }
    if deleted_claims(status).is_some() {
        return Some("members lose their data if they stop");
    }
    // The part of the condition's message before the colon describes the effect on clients. Use that part as the alert.
    if let Some(refusal) = write_refusal(status) {
        return refusal.message.split(':').next();
    }
    match is(status, "Available") {
        _ if is_scaled_to_zero(status) => None,
        ConditionStatus::False => Some("writes are refused"),
        ConditionStatus::Unknown => Some("writes may be failing"),
        ConditionStatus::True => (is(status, "TransactionsInDoubt") == ConditionStatus::True)
            .then_some("writes to keys locked by in-doubt transactions are refused"),
    }
}

fn state(status: &ConsistentClusterStatus, colors: Colors) -> String {
    let (ready, available) = (status.condition("Ready"), status.condition("Available"));
    let labelled = |tone, label: &str, text: &str| format!("{}: {text}", colors.tone(tone, label));
    let reason = ready.map_or("", |c| c.reason.as_str());
    match (is(status, "Available"), write_refusal(status), degraded(status)) {
        _ if is_scaled_to_zero(status) => labelled(Tone::Good, "Ready", message(ready)),
        (ConditionStatus::False | ConditionStatus::Unknown, _, _) if POD_CAUSES.contains(&reason) => {
            labelled(Tone::Bad, "Not serving", message(ready))
        }
        (ConditionStatus::False, _, _) => labelled(Tone::Bad, "Not serving", message(available)),
        (_, Some(refusal), _) => labelled(Tone::Bad, "Not writable", &refusal.message),
        (ConditionStatus::Unknown, _, _) => labelled(Tone::Bad, "Unknown", message(available)),
        _ if deleted_claims(status).is_some() => format!("{}, and serving", colors.tone(Tone::Warning, "Degraded")),
        // Skip ReconcileFailed here, because a failed step is already shown on the line that says what blocks the
        // operator.
        (_, _, Some(degraded)) if degraded.reason != "ReconcileFailed" => {
            format!("{}, and serving: {}", colors.tone(Tone::Warning, "Degraded"), degraded.message)
        }
        _ if is(status, "Ready") == ConditionStatus::True => labelled(Tone::Good, "Ready", message(ready)),
        _ => format!("{}, and serving", colors.tone(Tone::Warning, reason)),
    }
}

fn leader(status: &ConsistentClusterStatus, colors: Colors) -> String {
    let why = status.condition("LeaderServing");
    match &status.leader {
        Some(leader) => {
            let version = status.cluster_version.as_ref().map(|version| format!(", cluster version {version}"));
            format!("{}, term {}, index {}{}", leader.name, leader.term, index(status), version.unwrap_or_default())
        }
        None if is_scaled_to_zero(status) => "none, as it should be".to_owned(),
        None => format!("{}: {}", colors.tone(Tone::Bad, "none"), message(why)),
    }
}

fn index(status: &ConsistentClusterStatus) -> String {
    status.raft.as_ref().map_or_else(|| UNKNOWN.to_owned(), |r| r.commit_index.to_string())
}

fn margin(status: &ConsistentClusterStatus, colors: Colors) -> String {
    let Some(quorum) = &status.quorum else {
        return match is_scaled_to_zero(status) {
            true => "none: no member is running".to_owned(),
            false if status.members.iter().any(|member| member.source == "Direct") => {
                colors.tone(Tone::Bad, "unknown: no reachable member knows the current membership")
            }
            false => colors.tone(Tone::Bad, "unknown: no member answers"),
        };
    };
    let summary =
        format!("{} of {} caught up, {} needed", quorum.caught_up, counted(status.replicas, "voter"), quorum.required);
    let missing = quorum.required - quorum.caught_up;
    match quorum.tolerates {
        _ if missing > 0 => format!("{}: {summary}", colors.tone(Tone::Bad, &format!("short of {missing}"))),
        0 => format!("{}: {summary}", colors.tone(Tone::Warning, "none may fail")),
        spare => format!("{}: {summary}", colors.tone(Tone::Good, &format!("{spare} may fail"))),
    }
}

fn failover(status: &ConsistentClusterStatus, colors: Colors) -> String {
    let ready = match is(status, "FailoverReady") {
        _ if is_scaled_to_zero(status) => "not needed".to_owned(),
        ConditionStatus::True => colors.tone(Tone::Good, "ready"),
        ConditionStatus::False => colors.tone(Tone::Warning, "not ready"),
        ConditionStatus::Unknown => colors.tone(Tone::Warning, "not known"),
    };
    let last = status.failover.as_ref().and_then(|f| Some((f.count, f.last_duration_ms?)));
    let last = last.map_or(String::new(), |(count, ms)| format!("; failovers: {count}, the latest took {ms} ms"));
    format!("{ready}: {}{last}", message(status.condition("FailoverReady")))
}

fn next_step(status: &ConsistentClusterStatus, colors: Colors) -> String {
    let Some(first) = status.plan.first() else {
        let idle = is_scaled_to_zero(status) || status.condition("Progressing").is_none_or(|c| c.reason == "Idle");
        return if idle { "nothing to do" } else { "none until the blocker is resolved" }.to_owned();
    };
    let operation = status.operation.as_ref().map_or(String::new(), |o| format!(" ({})", o.kind));
    let step = format!("{}{operation}", step_and_member(first));
    let waits = || colors.tone(Tone::Warning, &format!("waits: {}", message(status.condition("Progressing"))));
    match &first.waits {
        None => step,
        // The operator is only waiting, so there is no step to name.
        Some(_) if first.step == "Observe" => waits(),
        Some(_) => format!("{step} {}", waits()),
    }
}

fn blocker(status: &ConsistentClusterStatus, colors: Colors) -> String {
    let stalled = status.condition("Stalled");
    let held = stalled.filter(|c| c.status == ConditionStatus::True || c.reason != "NotStalled");
    let held = held.filter(|_| !is_scaled_to_zero(status));
    let unready = status.condition("Ready").filter(|c| c.status != ConditionStatus::True);
    match held.or(unready) {
        Some(c) if c.reason != "OperationInProgress" => format!("{}: {}", colors.tone(Tone::Bad, &c.reason), c.message),
        Some(c) if let Some(waits) = status.plan.first().and_then(|step| step.waits.as_ref()) => {
            format!("{}: {}", colors.tone(Tone::Warning, waits), c.message)
        }
        _ => "none".to_owned(),
    }
}

/// Describes the cluster's role, or returns `None` for a cluster without `spec.replica`.
fn role(status: &ConsistentClusterStatus) -> Option<String> {
    let replica = status.replica.as_ref()?;
    let source = replica.source.as_deref().unwrap_or("its source");
    Some(match (replica.role, replica.lag_seconds) {
        (ObservedRole::Primary, _) => "primary".to_owned(),
        (ObservedRole::Demoted, _) => {
            "demoted: accepts no writes, and does not replicate from the new primary yet".to_owned()
        }
        (ObservedRole::Replica, Some(lag)) => format!("replica of {source}, {} behind", ago(lag.saturating_mul(1_000))),
        (ObservedRole::Replica, None) => format!("replica of {source}; the lag is not known"),
    })
}

/// Returns the reason and message of the condition `kind` if that condition is False.
fn failing_condition(status: &ConsistentClusterStatus, kind: &str, colors: Colors) -> Option<String> {
    let condition = status.condition(kind).filter(|condition| condition.status == ConditionStatus::False)?;
    Some(format!("{}: {}", colors.tone(Tone::Bad, &condition.reason), condition.message))
}

/// Returns the message of the condition `kind` if that condition is True.
fn active_fault(status: &ConsistentClusterStatus, kind: &str, tone: Tone, colors: Colors) -> Option<String> {
    let condition = status.condition(kind).filter(|c| c.status == ConditionStatus::True)?;
    Some(colors.tone(tone, &condition.message))
}

/// Describes the state of TLS, or returns `None` for a cluster without TLS.
fn tls(status: &ConsistentClusterStatus, colors: Colors) -> Option<String> {
    let condition = status.condition("TLSReady")?;
    let tone = if condition.status == ConditionStatus::True { Tone::Good } else { Tone::Bad };
    Some(format!("{}: {}", colors.tone(tone, &condition.reason), condition.message))
}

/// Formats the quota usage of the fullest member and the free space on the fullest disk.
fn space(details: &DetailsByMember, colors: Colors) -> Option<String> {
    let figures = || details.values().map(|detail| detail.figures);
    let used = figures().filter_map(|f: Figures| Some((f.state?, f.quota.filter(|quota| *quota > 0)?)));
    let (state, quota) = used.max_by_key(|(state, _)| *state)?;
    let percent = state.saturating_mul(100) / quota;
    let tone = match percent {
        100.. => Tone::Bad,
        NEARLY_FULL_PERCENT.. => Tone::Warning,
        _ => Tone::Good,
    };
    let free = figures().filter_map(|f| f.disk_free).min();
    let free = free.map_or(String::new(), |free| format!("; {} free on the fullest disk", size(free)));
    let summary = format!("{percent} % of the quota");
    Some(format!("{}: {} of {}{free}", colors.tone(tone, &summary), size(state), size(quota)))
}

/// Formats a size with a Kubernetes unit, rounded down.
fn size(bytes: u64) -> String {
    let units = ["", "Ki", "Mi", "Gi", "Ti"];
    let mut unit = 0;
    let mut tenths = bytes.saturating_mul(10);
    while tenths >= 10_240 && unit + 1 < units.len() {
        tenths /= 1_024;
        unit += 1;
    }
    match tenths % 10 {
        tenth if tenths < 100 && tenth > 0 => format!("{}.{tenth}{}", tenths / 10, units[unit]),
        _ => format!("{}{}", tenths / 10, units[unit]),
    }
}

/// Reasons why the status may not describe the current state.
fn caveats(cluster: &ConsistentCluster, status: &ConsistentClusterStatus, is_outdated: bool) -> Vec<String> {
    let mut caveats = Vec::new();
    if is_outdated {
        let command = "kubectl get pods -A -l app.kubernetes.io/name=quorate-operator";
        caveats.push(format!("if the status does not change, check that the operator runs: {command}"));
    }
    let generation = cluster.metadata.generation.unwrap_or_default();
    let seen = status.observed_generation.unwrap_or_default();
    if seen < generation {
        caveats.push(format!("the operator has not processed the latest spec yet: the spec is at generation {generation}, but this status describes generation {seen}"));
    }
    if cluster.metadata.deletion_timestamp.is_some() {
        caveats.push("the cluster is being deleted".to_owned());
    }
    caveats
}

pub(crate) fn ago(ms: i64) -> String {
    match ms / 1_000 {
        s if s < 120 => format!("{s} s"),
        s if s < 7_200 => format!("{} min", s / 60),
        s => format!("{} h", s / 3_600),
    }
}

/// The requests that are not fulfilled yet.
fn requests(asked: &Requests, status: &ConsistentClusterStatus) -> Vec<String> {
    let is_member = |name: &str| status.members.iter().any(|m| m.name == name);
    let term = status.leader.as_ref().map_or(0, |l| l.term);
    let leads = |name: &str| status.leader.as_ref().is_some_and(|l| l.name == name);
    let mut descriptions = Vec::new();
    if let Some(transfer) = &asked.transfer
        && u64::try_from(term).is_ok_and(|term| term == transfer.term)
        && !leads(&transfer.to)
    {
        descriptions.push(format!("move leadership to {}", transfer.to));
    }
    descriptions.extend(asked.fenced.iter().map(|name| match is_member(name) {
        true => format!("{name} is fenced; `kubectl quorate unfence` starts it again"),
        false => format!("{name} is fenced but not a member; `kubectl quorate unfence` removes the fence request"),
    }));
    let stands =
        |name: &&String, id: &str| status.members.iter().any(|m| m.name == **name && m.id.as_deref() == Some(id));
    let replaced = asked.replaced.iter().filter(|(name, id)| stands(name, id));
    descriptions.extend(replaced.map(|(name, _)| format!("replace {name} by a new member")));
    descriptions.extend(asked.problems.iter().cloned());
    descriptions
}

fn members(status: &ConsistentClusterStatus, details: &DetailsByMember) -> String {
    let nowhere = MemberDetails::default();
    let rows: Vec<_> = status.members.iter().map(|m| row(m, details.get(&m.name).unwrap_or(&nowhere))).collect();
    let head = ["MEMBER", "ROLE", "READY", "LAG", "VERSION", "NODE", "ZONE", "RESTARTS", "MEMORY", "DISK FREE"];
    table(&head, &rows, 5)
}

fn row(member: &MemberStatus, detail: &MemberDetails) -> [String; 10] {
    let or_unknown = |text: Option<String>| text.unwrap_or_else(|| UNKNOWN.to_owned());
    [
        member.name.clone(),
        member.role.clone(),
        if member.ready { "yes" } else { "no" }.to_owned(),
        or_unknown(member.match_lag.map(|lag| lag.to_string())),
        or_unknown(member.version.clone()),
        or_unknown(detail.node.clone()),
        or_unknown(member.zone.clone()),
        or_unknown(detail.restarts.map(|count| count.to_string())),
        or_unknown(detail.figures.memory.map(size)),
        or_unknown(detail.figures.disk_free.map(size)),
    ]
}

/// Explains why each unresponsive member does not answer. Members that were stopped on purpose are skipped.
fn silent(status: &ConsistentClusterStatus, asked: &Requests, details: &DetailsByMember, now_ms: i64) -> Vec<String> {
    let nowhere = MemberDetails::default();
    let is_silent = |m: &&MemberStatus| m.source == "None" || m.role == "Unknown";
    let silent = status
        .members
        .iter()
        .filter(is_silent)
        .filter(|m| !is_scaled_to_zero(status) && !asked.fenced.contains(&m.name));
    silent.take(EXPLAINED_MAX).map(|m| explained(&m.name, details.get(&m.name).unwrap_or(&nowhere), now_ms)).collect()
}

fn explained(member: &str, detail: &MemberDetails, now_ms: i64) -> String {
    let (what, kubectl_command) = match detail.has_pod {
        Some(false) => ("has no pod", format!("kubectl describe statefulset {member}")),
        Some(true) | None => ("does not answer", format!("kubectl describe pod {}", names::pod(member))),
    };
    let ended = detail
        .ended
        .as_ref()
        .map_or(String::new(), |reason| format!("; its process last exited with {}", printable(reason)));
    let warning = detail.warning.as_ref().map_or(String::new(), |warning| {
        let when = warning.at_ms.map_or(String::new(), |at| format!(" {} ago", ago(now_ms.saturating_sub(at))));
        format!("\n  {}{when}: {}", printable(&warning.reason), printable(&warning.message))
    });
    format!("{member} {what}{ended}; look at: {kubectl_command}{warning}")
}

/// Aligns the rows in columns. The first `always` columns are always shown. Any later column is omitted if all its
/// values are unknown.
pub(crate) fn table<const N: usize>(head: &[&str; N], rows: &[[String; N]], always: usize) -> String {
    let is_shown = |column: &usize| *column < always || rows.iter().any(|row| row[*column] != UNKNOWN);
    let columns: Vec<usize> = (0..N).filter(is_shown).collect();
    let shown = |row: &[String; N]| columns.iter().map(|column| printable(&row[*column])).collect::<Vec<_>>();
    let head = head.map(str::to_owned);
    let rows: Vec<_> = std::iter::once(&head).chain(rows).map(shown).collect();
    left_aligned(&rows).join("\n") + "\n"
}

fn step_and_member(step: &PlannedStepStatus) -> String {
    step.member.as_ref().map_or_else(|| step.step.clone(), |member| format!("{} {member}", step.step))
}

/// The lines of `status.plan`, numbered.
pub fn plan_lines(plan: &[PlannedStepStatus]) -> String {
    let mut text = String::new();
    for (number, step) in plan.iter().enumerate() {
        let numbers =
            step.have.zip(step.need).map_or(String::new(), |(have, need)| format!(" (have {have}, need {need})"));
        let waits = step.waits.as_ref().map_or(String::new(), |reason| format!("  waits: {reason}{numbers}"));
        let _ = writeln!(text, "{:>4}  {}{waits}", number + 1, step_and_member(step));
    }
    text
}

/// Renders a table with one line for each cluster.
pub fn list(clusters: &[ConsistentCluster]) -> String {
    let row = |cluster: &ConsistentCluster| {
        let status = cluster.status.clone().unwrap_or_default();
        let ready = status.condition("Ready");
        [
            cluster.metadata.namespace.clone().unwrap_or_default(),
            cluster.metadata.name.clone().unwrap_or_default(),
            ready.map_or("Unknown".to_owned(), |c| format!("{:?}", c.status)),
            format!("{}/{}", status.ready_replicas, cluster.spec.replicas),
            status.leader.as_ref().map_or_else(|| UNKNOWN.to_owned(), |l| l.name.clone()),
            status.quorum.as_ref().map_or_else(|| UNKNOWN.to_owned(), |q| q.tolerates.to_string()),
            ready.map_or_else(|| "no operator manages this cluster".to_owned(), |c| c.message.clone()),
        ]
    };
    let rows: Vec<_> = clusters.iter().map(row).collect();
    table(&["NAMESPACE", "CLUSTER", "READY", "MEMBERS", "LEADER", "MAY FAIL", "MESSAGE"], &rows, 7)
}
