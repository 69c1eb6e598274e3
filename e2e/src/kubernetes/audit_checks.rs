//! Invariants that are checked at the end of a run, from the audit log and the members' logs.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::cluster::{Cluster, text};
use super::{Evidence, audit, double_outage, handover, rbac, timeline};
use crate::scenario::ScenarioReport;

const SERVICE_ACCOUNT: &str = "quorate-operator";
const NOTHING_TO_PROVE: &str = "not checked: only some of the scenarios were run";

pub async fn prove(cluster: &Cluster, evidence: &Evidence, report: &mut ScenarioReport) -> Result<()> {
    const PROOFS: [&str; 3] = [
        "no_leader_is_disrupted_before_it_handed_over",
        "no_two_members_are_taken_down_at_once",
        "granted_rights_match_the_used_ones",
    ];
    if cluster.args.audit_log.is_none() {
        PROOFS.into_iter().for_each(|name| report.left_out(name, "needs --audit-log"));
        return Ok(());
    }
    let handed_over = report.scenario(PROOFS[0], async { hand_overs(cluster, evidence) }).await;
    let one_by_one = report.scenario(PROOFS[1], async { one_by_one(cluster, evidence) }).await;
    let used = report.scenario(PROOFS[2], rights(cluster)).await;
    handed_over.and(one_by_one).and(used)
}

/// The audit log entries that the checks need: the operator's requests, all edits of clusters, and the readiness
/// reports of member pods.
struct AuditedRequests {
    operators: Vec<audit::AuditedRequest>,
    asked: Vec<timeline::SpecEdit>,
    heard: Vec<double_outage::PodReadinessReport>,
}

fn log(cluster: &Cluster, from: u64) -> Result<AuditedRequests> {
    let path = cluster.args.audit_log.as_deref().context("there is no audit log")?;
    let user = format!("system:serviceaccount:{}:{SERVICE_ACCOUNT}", cluster.args.operator_namespace);
    let all = audit::read(path, from, &[&user, "consistentclusters", "-0/status", r#""resource":"namespaces""#])?;
    let (asked, heard) = (timeline::asked(&all), double_outage::heard(&all));
    Ok(AuditedRequests { asked, heard, operators: all.into_iter().filter(|r| r.user == user).collect() })
}

fn hand_overs(cluster: &Cluster, evidence: &Evidence) -> Result<String> {
    let AuditedRequests { operators: requests, asked, .. } = log(cluster, evidence.audit_start)?;
    let bare = requests.iter().find(|r| r.resource == "statefulsets" && r.verb == "update" && r.body.is_null());
    ensure!(bare.is_none(), "the audit policy omits the bodies of StatefulSet updates: {bare:?}");
    let verdict = handover::check(&lines(evidence)?, &timeline::disruptions(&requests), &asked);
    if !verdict.violations.is_empty() {
        bail!("{} of {} disruptions: {}", verdict.violations.len(), verdict.checked, verdict.violations.join("; "));
    }
    for hand_over in &verdict.handed_over {
        let took = hand_over.took_ms.map_or("unasked".to_owned(), |ms| format!("in {ms} ms"));
        eprintln!(
            "    {} handed over to {} {took}, {:?} {} ms later",
            hand_over.member, hand_over.successor, hand_over.what, hand_over.before_ms
        );
    }
    let asked = verdict.handed_over.iter().filter(|h| h.took_ms.is_some()).count();
    if asked == 0 && cluster.args.selection.is_partial() {
        return Ok(NOTHING_TO_PROVE.to_owned());
    }
    ensure!(
        asked > 0,
        "none of the {} disruptions affected a former leader, so the handover check proves nothing",
        verdict.checked
    );
    Ok(format!(
        "{} disruptions; {asked} affected former leaders, each after its successor was serving",
        verdict.checked
    ))
}

fn one_by_one(cluster: &Cluster, evidence: &Evidence) -> Result<String> {
    let AuditedRequests { operators, asked, heard } = log(cluster, evidence.audit_start)?;
    ensure!(heard.iter().any(|heard| heard.is_ready), "the audit policy omits the bodies of pod status updates");
    let verdict = double_outage::check(&heard, &lines(evidence)?, &timeline::disruptions(&operators), &asked);
    if !verdict.violations.is_empty() {
        bail!("{} of {}: {}", verdict.violations.len(), verdict.taken_down, verdict.violations.join("; "));
    }
    if verdict.taken_down == 0 && cluster.args.selection.is_partial() {
        return Ok(NOTHING_TO_PROVE.to_owned());
    }
    ensure!(verdict.taken_down > 0, "no running voter was disrupted, so the check proves nothing");
    Ok(format!(
        "{} voters disrupted one at a time, the longest for {} ms; {} exempt disruptions",
        verdict.taken_down, verdict.longest_ms, verdict.others
    ))
}

fn lines(evidence: &Evidence) -> Result<Vec<timeline::MemberLogLine>> {
    let all = evidence.members.lines()?;
    let read = |(pod, line): &(String, String)| timeline::line(pod.strip_suffix("-0").unwrap_or(pod), line);
    Ok(all.iter().filter_map(read).collect())
}

async fn rights(cluster: &Cluster) -> Result<String> {
    let requests = log(cluster, cluster.args.audit_from)?.operators;
    let (used, refused) = rbac::used(&requests);
    let roles = roles(cluster).await?;
    let granted = rbac::granted(&roles);
    ensure!(!granted.is_empty(), "no rules are bound to the ServiceAccount {SERVICE_ACCOUNT}");
    let is_partial = cluster.args.selection.is_partial();
    let mut faults = rbac::faults(&granted, &used, &rbac::EXCUSED);
    if !is_partial {
        let mut excused = rbac::EXCUSED.to_vec();
        excused.extend((!cluster.args.all).then_some(rbac::USED_WITH_ALL));
        faults.extend(rbac::unused(&granted, &used, &excused));
    }
    if !faults.is_empty() {
        bail!("{}", faults.join("; "));
    }
    if let Some(right) = refused.iter().find(|right| !granted.contains(*right)) {
        bail!("the operator was denied a permission: {right:?}");
    }
    let usage = if is_partial { "none missing (unused ones are not checked in a partial run)" } else { "all used" };
    Ok(format!("{} rights granted, no wildcard; in {} requests, {usage}", granted.len(), requests.len()))
}

/// The Roles and ClusterRoles bound to the operator's ServiceAccount.
async fn roles(cluster: &Cluster) -> Result<Vec<Value>> {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let is_ours = |binding: &Value| {
        binding["subjects"].as_array().into_iter().flatten().any(|s| {
            s["kind"] == "ServiceAccount"
                && s["name"] == SERVICE_ACCOUNT
                && s["namespace"] == cluster.args.operator_namespace.as_str()
        })
    };
    let mut roles = Vec::new();
    for plural in ["rolebindings", "clusterrolebindings"] {
        for binding in cluster.api.items(&format!("{RBAC}/{plural}")).await?.iter().filter(|b| is_ours(b)) {
            let name = text(binding, "/roleRef/name");
            let path = match binding["roleRef"]["kind"].as_str() {
                Some("ClusterRole") => format!("{RBAC}/clusterroles/{name}"),
                _ => format!("{RBAC}/namespaces/{}/roles/{name}", text(binding, "/metadata/namespace")),
            };
            roles.push(cluster.api.get(&path).await?);
        }
    }
    Ok(roles)
}
