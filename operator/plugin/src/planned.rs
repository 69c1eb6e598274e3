//! Formats a plan as `status.plan` does, and lists the fields that an edit changes. No I/O.

use std::fmt::Write as _;

use quorate_api::{ConsistentCluster, PlannedStepStatus, printable};
use quorate_plan::{Decision, FieldChange, Plan, Waiting};
use serde::Serialize;
use serde_json::{Value, json};

use crate::screen::plan_lines;

/// A plan for text or machine-readable output.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Planned {
    /// Steady, Act, Wait or Blocked.
    pub decision: &'static str,
    /// A stable identifier: the name of the step, or the reason why the operator takes no step.
    pub reason: String,
    pub message: String,
    /// The changed fields, as `path: old -> new`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<String>,
    /// The changes that are held, paused or not approved yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waiting_changes: Vec<String>,
    pub plan: Vec<PlannedStepStatus>,
    /// Missing information that could make the operator's actual plan differ.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub caveats: Vec<String>,
}

impl Planned {
    pub fn of(plan: &Plan, changes: Vec<String>, caveats: Vec<String>) -> Planned {
        let (decision, reason, message) = match &plan.next {
            Decision::Steady => ("Steady", "Steady".to_owned(), "there is nothing to do".to_owned()),
            Decision::Act(step) => (
                "Act",
                step.name().to_string(),
                match step.member() {
                    Some(member) => format!("{} {member}", step.name()),
                    None => step.name().to_string(),
                },
            ),
            Decision::Wait(waiting) => ("Wait", waiting.reason().to_owned(), waiting.to_string()),
            Decision::Blocked(blocked) => ("Blocked", blocked.reason().to_owned(), blocked.to_string()),
        };
        let waiting_changes = plan.report.waiting_changes.clone();
        Planned {
            decision,
            reason,
            message,
            changes,
            waiting_changes,
            plan: quorate_plan::shown(&plan.upcoming),
            caveats,
        }
    }

    pub fn text(&self) -> String {
        let mut out = String::new();
        for change in &self.changes {
            let _ = writeln!(out, "{:<8} {}", "change", printable(change));
        }
        let what = match self.decision {
            "Act" => "next",
            "Wait" => "waits",
            "Blocked" => "blocked",
            _ => "steady",
        };
        let _ = writeln!(out, "{what:<8} {}", printable(&self.message));
        for change in &self.waiting_changes {
            let _ = writeln!(out, "{:<8} {change}", "waiting");
        }
        for caveat in &self.caveats {
            let _ = writeln!(out, "{:<8} {}", "note", printable(caveat));
        }
        if !self.plan.is_empty() {
            let _ = write!(out, "\nPLAN\n{}", plan_lines(&self.plan));
        }
        out
    }
}

/// Lists the leaf fields that differ between two specs, as `spec.path: old -> new`.
pub fn changes(old: &Value, new: &Value) -> Vec<String> {
    FieldChange::between(old, new).iter().map(ToString::to_string).collect()
}

/// Computes the merge patch that `kubectl apply` would send: the file's fields, plus null for fields removed since the
/// last apply.
pub fn as_applied(file: &Value, last: Option<&Value>) -> Value {
    let mut patch = file.clone();
    let parts = [&["spec"][..], &["metadata", "labels"], &["metadata", "annotations"]];
    for part in parts {
        let Some(old) = last.and_then(|last| last.pointer(&format!("/{}", part.join("/")))) else { continue };
        if old.as_object().is_none_or(serde_json::Map::is_empty) {
            continue;
        }
        let mut new = &mut patch;
        for key in part {
            new = &mut new[*key];
        }
        if new.is_null() {
            *new = json!({});
        }
        forget(new, old);
    }
    patch
}

fn forget(patch: &mut Value, last: &Value) {
    let (Value::Object(patch), Value::Object(last)) = (patch, last) else { return };
    for (key, old) in last {
        match patch.get_mut(key) {
            Some(new) => forget(new, old),
            None => drop(patch.insert(key.clone(), Value::Null)),
        }
    }
}

/// Parses the annotation in which `kubectl apply` stores the last applied manifest.
pub fn last_applied(cluster: &ConsistentCluster) -> Option<Value> {
    let annotations = cluster.metadata.annotations.as_ref()?;
    serde_json::from_str(annotations.get("kubectl.kubernetes.io/last-applied-configuration")?).ok()
}

/// Lists the information that was unavailable when the plan was computed.
pub fn caveats(plan: &Plan, silent: &[String], refusal: Option<String>) -> Vec<String> {
    let silence_caveat = |member: &String| {
        format!("{member} did not answer through a port-forward, so this plan treats it as unreachable")
    };
    let held = plan.report.held.iter().filter(|held| plan.next != Decision::Blocked((*held).clone()));
    let notes = held.map(ToString::to_string).chain(plan.report.notes.iter().cloned());
    let mut caveats: Vec<String> = silent.iter().map(silence_caveat).chain(refusal).chain(notes).collect();
    if let Decision::Wait(Waiting::ObservationIncomplete { what }) = &plan.next {
        caveats.push(format!(
            "you lack permission to read some objects that the operator reads ({what}); ask an administrator for permission to list these objects"
        ));
    }
    caveats
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patch_removes_only_previously_applied_fields() {
        let last = json!({
            "metadata": {"name": "orders", "namespace": "shop", "annotations": {}, "labels": {"team": "a", "old": "yes"}},
            "spec": {"replicas": 3, "options": {"quotaBackendBytes": "4Gi"}, "keys": ["zone", "host"]},
        });
        let file = json!({"metadata": {"name": "orders"}, "spec": {"replicas": 5, "keys": ["host"]}});
        let removed = json!({
            "metadata": {"name": "orders", "labels": {"team": null, "old": null}},
            "spec": {"replicas": 5, "options": null, "keys": ["host"]},
        });
        assert_eq!(as_applied(&file, Some(&last)), removed);
        assert_eq!(as_applied(&file, None), file);
    }
}
