//! Compares the decisions and the status with the results stored in each script. `UPDATE=1 cargo test -p quorate-plan`
//! rewrites the results.

#[test]
fn every_script_matches_its_stored_results() {
    let mut differing = Vec::new();
    for script in crate::script::all() {
        let now = crate::script::run(&script.text);
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(crate::script::directory().join(format!("{}.txt", script.name)), &now).unwrap();
        } else if now != script.text {
            differing.push(format!("== {}\n{now}", script.name));
        }
    }
    assert!(differing.is_empty(), "these differ from what is stored:\n{}", differing.join("\n"));
}

/// Every `Waiting` and `Blocked` reason must appear in at least one script.
#[test]
fn every_condition_reason_appears_in_a_planner_script() {
    const REASONS: [&str; 31] = [
        "ObservationIncomplete",
        "NoLeader",
        "ChangeInFlight",
        "MemberStarting",
        "LearnerBehind",
        "NoMargin",
        "QuorumAtRisk",
        "NoSuccessor",
        "PodStopping",
        "VolumeDeleting",
        "RecordDeleting",
        "InvalidSpec",
        "UnsafeEdit",
        "Resizing",
        "Paused",
        "BootstrapRefused",
        "QuorumLost",
        "AmbiguousMember",
        "ForeignLearner",
        "CanaryFailed",
        "NodeUnsuitable",
        "NodeUnschedulable",
        "OneAtATime",
        "MemberFenced",
        "RequestRefused",
        "MemberSilent",
        "DomainMajority",
        "VoterUnscheduled",
        "RolePending",
        "RoleConflict",
        "UnsupportedVersion",
    ];
    let text: String = crate::script::all().into_iter().map(|s| s.text).collect();
    for reason in REASONS {
        let shown = text.contains(&format!("wait {reason}")) || text.contains(&format!("blocked {reason}"));
        assert!(shown, "no script shows {reason}");
    }
}
