//! Derives the Events of every scenario as the operator does, and checks that they are worth reading.

use quorate_api::{ConsistentClusterStatus, EventReason};
use quorate_plan::events::{EventDraft, EventInput, EventSeverity, Published};
use quorate_plan::{Decision, StatusInput, status};

use super::run::run_with_events;
use super::scenarios;

#[derive(Default)]
pub(super) struct EventJournal {
    tracker: Published,
    stored: Option<ConsistentClusterStatus>,
    pub events: Vec<EventDraft>,
}

impl EventJournal {
    pub fn record(&mut self, input: StatusInput<'_>, is_done: bool) {
        let StatusInput { observed, plan, now_ms, .. } = input;
        let status = status(StatusInput { previous: self.stored.as_ref(), ..input });
        let done = if let (Decision::Act(step), true) = (&plan.next, is_done) { Some(step) } else { None };
        let input = EventInput { observed, plan, status: &status, done, failure: None, now_ms };
        let events = self.tracker.events_of(self.stored.as_ref(), &input);
        let ids = Vec::from_iter(observed.records.iter().filter_map(|record| Some(record.member_id?.to_string())));
        for text in events.iter().map(|event| &event.text).chain(status.conditions.iter().map(|c| &c.message)) {
            let mut words = text.split(|c: char| !c.is_ascii_alphanumeric());
            assert!(!words.any(|word| ids.iter().any(|id| id == word)), "a member is named by its ID: {text}");
        }
        self.events.extend(events);
        self.tracker.is_in_status();
        self.stored = Some(status);
    }
}

/// The scenarios that deserve warnings, with those warnings in order. Every other scenario must emit none.
const WARNINGS: &[(&str, &str)] = &[
    ("delete_two_of_three_pods_recovers", "QuorumLost"),
    ("majority_of_volumes_lost_waits_for_a_person", "QuorumLost WritesRefused"),
    ("upgrade_bad_image_stops_after_one_and_reverts", "UpgradePaused"),
    ("upgrade_bad_image_then_a_good_one", "UpgradePaused"),
    ("upgrade_bad_image_of_one_reverts", "WritesRefused"),
    ("template_refused_of_one_reverts", "WritesRefused"),
    ("template_refused_of_two_reverts", "QuorumLost WritesRefused"),
    ("refused_canary_heals_beside_a_silent_member", "UpgradePaused QuorumLost WritesRefused"),
    ("bad_canary_heals_beside_a_silent_member_of_five", "UpgradePaused"),
    ("claims_deleted_under_all_members", "StorageUnhealthy"),
    ("learner_that_comes_on_is_never_thrown_away", "Stalled"),
    ("upgrade_waits_for_margin", "UpgradePaused"),
    ("two_silent_of_three_are_waited_for", "QuorumLost WritesRefused"),
    ("a_template_that_does_not_start_is_no_silence", "UpgradePaused"),
    ("volume_lost_with_its_zone_waits_for_the_zone", "LearnerAbandoned Stalled"),
    ("all_records_vanished_members_come_back", "QuorumLost WritesRefused"),
    ("learner_never_catches_up_is_removed", "Stalled LearnerAbandoned"),
    ("invalid_spec_changes_nothing_and_heals", "InvalidSpec"),
    (
        "refused_writes_are_reported",
        "StorageUnhealthy WritesRefused StorageUnhealthy WritesRefused WritesRefused WritesRefused WritesRefused",
    ),
    ("no_spare_node_and_the_replacement_takes_that_of_a_voter", "LearnerAbandoned"),
    ("no_spare_node_and_a_scale_out_takes_that_of_a_voter", "LearnerAbandoned Stalled"),
    ("no_spare_node_even_without_the_outgoing_voter", "Stalled"),
    ("scale_out_over_the_claim_quota_stalls_and_blocks_no_drain", "Stalled"),
    ("infeasible_request_stops_no_member", "UpgradePaused"),
    ("replica_fails_over_only_on_request", "NotFollowing FailedOver"),
    ("replica_ignores_a_leftover_failover_request", "NotFollowing Stalled"),
    ("replica_rejoins_after_a_failover", "StepBlocked"),
    ("old_release_is_upgraded_only_by_a_full_stop", "StepBlocked"),
    ("old_release_is_woken_and_gets_no_rolling_update", "StepBlocked"),
];

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn only_faults_emit_warnings_and_each_emits_them_once() {
    let mut failures = Vec::new();
    for scenario in scenarios::all() {
        let (name, outcome) = (scenario.name, run_with_events(&scenario).unwrap_or_else(|text| panic!("{text}")));
        let warnings = outcome.events.iter().filter(|event| event.severity == EventSeverity::Warning);
        let warnings = Vec::from_iter(warnings.map(|event| event.reason.as_str())).join(" ");
        if warnings != WARNINGS.iter().find(|(known, _)| *known == name).map_or("", |(_, expected)| expected) {
            failures.push(format!("({name:?}, {warnings:?}),"));
        }
        let count = |reason| outcome.events.iter().filter(|event| event.reason == reason).count();
        let (started, finished) = (count(EventReason::UpgradeStarted), count(EventReason::UpgradeFinished));
        let has_new_template = outcome.trace.iter().any(|step| step.contains("ApplyTemplate"));
        if started != finished || (started > 0 && !has_new_template) {
            failures.push(format!("{name}: {started} upgrades started, and {finished} finished"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
