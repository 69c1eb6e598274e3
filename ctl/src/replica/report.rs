//! Describes a cluster's role and lag as text and JSON.

use quorate_follower::{FollowReason, FollowReasonExt};
use quorate_proto::quorate::v1::ReplicaStatus;
use quorate_proto::quorate::v1::replica_source::Kind;
use quorate_proto::quorate::v1::replica_status::{Halt, Role};
use quorate_units::{counted, counted_as};
use serde_json::{Value, json};

use crate::output::hex;

/// A source that a follower has reached within this time is probably still running.
const RECENT_CONTACT_US: u64 = 10_000_000;

fn seconds(milliseconds: u64) -> f64 {
    milliseconds as f64 / 1e3
}

fn role_name(status: &ReplicaStatus) -> String {
    status.role().as_str_name().to_lowercase()
}

fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Quorate => "quorate",
        Kind::Etcd => "etcd",
    }
}

pub(super) fn status_json(status: &ReplicaStatus) -> Value {
    let id = |id: u64| (id != 0).then(|| hex(id));
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let source = status.source.map(|source| {
        json!({
            "kind": kind_name(source.kind()), "cluster_id": hex(source.cluster_id), "name": status.source_name,
            "revision": status.source_revision,
        })
    });
    json!({
        "role": role_name(status), "cluster_id": hex(status.cluster_id), "replica_id": id(status.replica_id),
        "incarnation": status.history.unwrap_or_default().incarnation, "revision": status.revision, "data_hash": hex(status.data_hash),
        "source": source, "seeded": status.position.is_some(), "staged_bytes": status.staged_bytes,
        "lag_seconds": status.lag_ms.map(seconds), "delay_seconds": seconds(status.delay_ms),
        "halt": FollowReason::of_halt(status.halt()), "problem": text(&status.problem),
        "token": text(&status.token), "successor": id(status.successor),
    })
}

pub(super) fn status_lines(status: &ReplicaStatus) -> Vec<String> {
    let is_replica = status.role() == Role::Replica;
    let source = |source: quorate_proto::quorate::v1::ReplicaSource| {
        format!("{} cluster {:x} at {}", kind_name(source.kind()), source.cluster_id, status.source_name)
    };
    let behind = (status.source_revision - status.revision).max(0);
    let lag = status.lag_ms.map_or_else(
        || "unknown".to_owned(),
        |ms| format!("{:.1}s, {}", seconds(ms), counted(behind, "known revision")),
    );
    let rows = [
        ("role", Some(role_name(status))),
        ("cluster ID", Some(hex(status.cluster_id))),
        ("replica ID", (status.replica_id != 0).then(|| hex(status.replica_id))),
        ("revision", Some(status.revision.to_string())),
        ("source", status.source.map(source)),
        (
            "copy",
            (is_replica && status.position.is_none())
                .then(|| format!("incomplete, {} received", counted(status.staged_bytes, "byte"))),
        ),
        ("lag", status.position.map(|_| lag)),
        ("delay", (status.delay_ms > 0).then(|| format!("{}s", seconds(status.delay_ms)))),
        ("halted", FollowReason::of_halt(status.halt()).map(|reason| format!("{reason:?}"))),
        ("problem", (!status.problem.is_empty()).then(|| status.problem.clone())),
        ("token", (!status.token.is_empty()).then(|| status.token.clone())),
        ("successor", (status.successor != 0).then(|| hex(status.successor))),
    ];
    rows.into_iter().filter_map(|(name, value)| Some(format!("{:<12}{}", format!("{name}:"), value?))).collect()
}

/// Describes which writes a failover of this replica would lose.
pub(super) fn possible_loss(status: &ReplicaStatus, now_us: u64) -> Vec<String> {
    let mut lines =
        vec![format!("a failover loses every write that the source accepted after revision {}", status.revision)];
    lines.push(match status.lag_ms {
        Some(ms) => format!("the loss is limited to the writes of the last {:.1}s", seconds(ms)),
        None => "the age of the replica's data is unknown".to_owned(),
    });
    if status.source_revision > status.revision {
        let (last, count) = (status.source_revision, status.source_revision - status.revision);
        lines.push(format!(
            "the source had reached revision {last}, so at least {} lost",
            counted_as(count, "revision is", "revisions are")
        ));
    }
    if status.has_earlier_data {
        lines
            .push("warning: no copy of the source was installed, so the cluster will serve the data that it had before it became a replica".to_owned());
    }
    lines.push("locks and leases are lost, and clients with watches must read their keys again".to_owned());
    if status.halt() == Halt::Diverged {
        lines.push(format!("warning: the replica's data differs from the source's: {}", status.problem));
    }
    if !status.token.is_empty() && status.successor == status.replica_id {
        lines.push(
            "warning: the source was demoted in a switchover to this replica; use `quoratectl replica promote` instead, which loses nothing"
                .to_owned(),
        );
    } else if now_us.saturating_sub(status.contact_us) < RECENT_CONTACT_US {
        lines.push(
            "warning: `replica follow` reached the source moments ago; if the primary is still running, use a switchover instead".to_owned(),
        );
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failover_report_bounds_the_data_loss_and_warns_of_a_running_source() {
        let status =
            ReplicaStatus { revision: 40, source_revision: 45, lag_ms: Some(2_500), ..ReplicaStatus::default() };
        let text = possible_loss(&status, RECENT_CONTACT_US).join("\n");
        assert!(
            ["after revision 40", "last 2.5s", "at least 5 revisions"].iter().all(|part| text.contains(part)),
            "{text}"
        );
        assert!(!text.contains("warning"), "{text}");
        assert!(possible_loss(&status, 1).join("\n").contains("use a switchover"));
    }
}
