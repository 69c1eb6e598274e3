//! Script commands for replica clusters. They set `spec.replica`, the role that the members report, and the report of
//! the follower pod.

use quorate_api::names;
use quorate_plan::replica::{FollowerError, FollowerPod, FollowerResponse, HaltCause, ReplicaReport, SourceReport};
use quorate_plan::{Decision, ObjectStep, Step, Termination, plan};
use serde_json::{from_value, json};

use super::{NOW_MS, Stage, value};

const OWN_ID: u64 = 0xc1;

impl Stage {
    pub(super) fn change_replica(&mut self, words: &[&str]) -> Option<()> {
        let number = |key| value(words, key).map(|text| text.parse::<u64>().unwrap());
        match *words {
            ["want-role", "none"] => self.spec.replica = None,
            ["want-role", role, ..] => {
                let kind = if words.contains(&"etcd") { "etcd" } else { "quorate" };
                let source = (!words.contains(&"no-source")).then(|| json!({kind: {"endpoints": ["https://west"]}}));
                self.spec.replica = from_value(json!({"role": role, "source": source})).ok()?;
            }
            // Set the cluster role that the members have stored. Lag options are given in seconds. The option `silent`
            // is the time since the last contact with the source, and defaults to the lag beyond the delay.
            ["role", role, ..] => {
                let halt = words.contains(&"diverged").then_some(HaltCause::Diverged);
                let excess = number("lag").map(|seconds| seconds.saturating_sub(number("delay").unwrap_or(0)));
                let state = ReplicaReport {
                    role: from_value(json!(role)).ok()?,
                    revision: number("revision").unwrap_or(900).cast_signed(),
                    is_empty: number("revision") == Some(1),
                    is_seeded: number("lag").is_some(),
                    has_earlier_data: words.contains(&"earlier-data"),
                    primary_since: number("since").unwrap_or(0),
                    lag_ms: number("lag").map(|seconds| seconds * 1_000),
                    delay_ms: number("delay").unwrap_or(0) * 1_000,
                    complete_us: number("lag").map_or(0, |seconds| (NOW_MS - seconds * 1_000) * 1_000),
                    contact_us: number("silent").or(excess).map_or(0, |seconds| (NOW_MS - seconds * 1_000) * 1_000),
                    halt,
                    problem: halt.map_or_else(String::new, |_| "the hashes differ".to_owned()),
                    token: value(words, "token").map(str::to_owned),
                    ..ReplicaReport::default()
                };
                self.observed.reports.iter_mut().for_each(|report| report.replica = Some(state.clone()));
            }
            ["request-failover"] => {
                let token = self.next_status().replica?.failover_token?;
                self.asked.insert(names::ANNOTATION_FAILOVER.to_owned(), token);
            }
            ["request-reseed"] => {
                let token = self.next_status().replica?.reseed_token?;
                self.asked.insert(names::ANNOTATION_RESEED.to_owned(), token);
            }
            ["polls-for-handover", expected] => {
                let report = plan(&self.intent(), &self.observed, NOW_MS, names::seed("c1")).report;
                assert_eq!(report.awaits_handover_at.is_some(), expected == "yes");
            }
            // Makes the stored conditions a minute older.
            ["minute-later"] => {
                let earlier = quorate_api::units::rfc3339(NOW_MS - 60_000);
                self.stored
                    .as_mut()?
                    .conditions
                    .iter_mut()
                    .for_each(|condition| condition.last_transition_time.clone_from(&earlier));
            }
            _ => self.change_follower(words)?,
        }
        Some(())
    }

    fn change_follower(&mut self, words: &[&str]) -> Option<()> {
        let number = |key| value(words, key).map(|text| text.parse::<u64>().unwrap());
        match *words {
            // Executes the next step, which must create the follower.
            ["start-follower"] => {
                let next = plan(&self.intent(), &self.observed, NOW_MS, names::seed("c1")).next;
                let Decision::Act(Step::Object(ObjectStep::CreateFollower(template))) = next else { return None };
                self.observed.followers.pods.push(FollowerPod {
                    uid: template.name.clone(),
                    name: template.name,
                    hash: template.hash,
                    created_ms: NOW_MS - 100_000,
                    termination: Termination::No,
                    is_lost: false,
                    report: Ok(FollowerResponse::default()),
                });
            }
            ["follower-lost"] => self.observed.followers.pods.first_mut()?.is_lost = true,
            ["follower-gone"] => self.observed.followers.pods.clear(),
            ["follower-fails", reason, ref message @ ..] => {
                let error = Some(FollowerError { reason: reason.to_owned(), message: message.join(" ") });
                self.observed.followers.pods.first_mut()?.report =
                    Ok(FollowerResponse { error, ..FollowerResponse::default() });
            }
            // Set the source cluster's role, as the follower pod reports it. The option `ours` means that the source is
            // a replica of this cluster, or was one before the source was promoted.
            ["source", role, ..] => {
                let related = if words.contains(&"ours") { OWN_ID } else { 0 };
                let source = SourceReport {
                    role: from_value(json!(role)).ok()?,
                    cluster_id: 0xc2,
                    replica_id: 7,
                    incarnation: number("incarnation").unwrap_or(1),
                    dataset_id: number("dataset").unwrap_or(0),
                    source_cluster_id: if role == "Replica" { related } else { 0 },
                    predecessor_cluster_id: if role == "Primary" { related } else { 0 },
                    lag_ms: number("lag").map(|seconds| seconds * 1_000),
                    halted: false,
                };
                self.observed.followers.pods.first_mut()?.report =
                    Ok(FollowerResponse { source: Some(source), ..FollowerResponse::default() });
            }
            _ => return None,
        }
        Some(())
    }
}
