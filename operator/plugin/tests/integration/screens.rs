//! Golden tests of the status screen. `UPDATE=1 cargo test -p quorate-kubectl --test integration screens` rewrites
//! them.

#![allow(clippy::unwrap_used, reason = "a missing file or response should fail the test")]

use std::path::PathBuf;

use quorate_api::ConsistentCluster;
use quorate_kubectl::args::Color;
use quorate_kubectl::colors::Colors;
use quorate_kubectl::details::DetailsByMember;
use quorate_kubectl::related::RelatedResources;
use quorate_kubectl::screen::{self, list};
use quorate_testbed::ManualExample;

/// The current time in these tests: ten seconds after the last observation of every fixture.
const NOW_MS: i64 = 1_760_000_010_000;

fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/situations")
}

fn situations() -> Vec<(String, ConsistentCluster)> {
    let entries = std::fs::read_dir(directory()).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = entries.filter(|path| path.extension().is_some_and(|e| e == "yaml")).collect();
    paths.sort();
    let read = |path: PathBuf| {
        let text = std::fs::read_to_string(&path).unwrap();
        let cluster = yaml_serde::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        (path.file_stem().unwrap().to_string_lossy().into_owned(), cluster)
    };
    paths.into_iter().map(read).collect()
}

/// Reads a fixture's optional file from a subdirectory, or returns the default value if the file does not exist.
fn optional<T: serde::de::DeserializeOwned + Default>(folder: &str, name: &str) -> T {
    let text = std::fs::read_to_string(directory().join(folder).join(format!("{name}.yaml")));
    text.map_or_else(|_| T::default(), |text| yaml_serde::from_str(&text).unwrap_or_else(|e| panic!("{name}: {e}")))
}

fn details(name: &str) -> DetailsByMember {
    optional("details", name)
}

fn screen(name: &str, cluster: &ConsistentCluster, now_ms: i64, colors: Colors) -> String {
    screen::screen(cluster, &details(name), &optional("related", name), now_ms, colors)
}

fn named(name: &str) -> ConsistentCluster {
    situations().into_iter().find(|(n, _)| n == name).unwrap().1
}

#[test]
fn every_screen_matches_its_golden_file() {
    let mut differing = Vec::new();
    for (name, cluster) in situations() {
        let now = screen(&name, &cluster, NOW_MS, Colors::NONE);
        let path = directory().join(format!("{name}.txt"));
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &now).unwrap();
        } else if std::fs::read_to_string(&path).unwrap_or_default() != now {
            differing.push(format!("== {name}\n{now}"));
        }
    }
    assert!(differing.is_empty(), "these differ from what is stored:\n{}", differing.join("\n"));
}

#[test]
fn the_manual_shows_the_real_output() {
    let status = screen("one_member_down", &named("one_member_down"), NOW_MS, Colors::NONE);
    ManualExample::new("operate/status.md", "kubectl quorate status").check(&status);

    let example = ManualExample::new("operate/production.md", "kubectl quorate availability");
    let mut plugin = std::process::Command::new(env!("CARGO_BIN_EXE_kubectl-quorate"));
    let output = plugin.args(example.commands().split_whitespace().skip(2)).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    example.check(&String::from_utf8_lossy(&output.stdout));
}

#[test]
fn colored_output_differs_only_in_escape_codes() {
    for (name, cluster) in situations() {
        let plain = screen(&name, &cluster, NOW_MS, Colors::NONE);
        let painted = screen(&name, &cluster, NOW_MS, Colors::of(Color::Always));
        let mut stripped = String::new();
        let mut rest = painted.as_str();
        while let Some((before, after)) = rest.split_once('\x1b') {
            stripped.push_str(before);
            rest = after.split_once('m').unwrap().1;
        }
        stripped.push_str(rest);
        assert_eq!(stripped, plain, "{name}");
        assert!(name == "no_operator" || painted != plain, "{name} has no colour at all");
    }
}

#[test]
fn outdated_status_is_marked_as_outdated() {
    let cluster = named("healthy");
    assert!(!screen("healthy", &cluster, NOW_MS, Colors::NONE).contains("NOTE"));
    let later = screen("healthy", &cluster, NOW_MS + 600_000, Colors::NONE);
    assert!(later.contains("this status is 10 min old"), "{later}");
}

#[test]
fn a_late_backup_schedule_is_shown_as_overdue_even_if_no_operator_updates_its_conditions() {
    let later = screen("healthy", &named("healthy"), NOW_MS + 86_400_000, Colors::NONE);
    assert!(later.contains("BACKUPS    nightly: overdue, last verified 29 h ago"), "{later}");
}

#[test]
fn status_screen_has_at_most_forty_lines() {
    for (name, cluster) in situations() {
        let text = screen(&name, &cluster, NOW_MS, Colors::NONE);
        assert!(text.lines().count() <= 40, "{name} has {} lines", text.lines().count());
    }
}

#[test]
fn cluster_list_has_one_line_per_cluster() {
    let text = list(&[named("healthy"), named("no_operator")]);
    assert_eq!(text.lines().count(), 3, "{text}");
    assert!(text.contains("orders-b7xk2") && text.contains("no operator manages this cluster"), "{text}");
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

#[test]
fn a_recent_status_is_marked_out_of_date_if_the_pods_contradict_it() {
    let mut details = details("healthy");
    details.get_mut("orders-c4mzq").unwrap().is_running = Some(false);
    let text = screen::screen(&named("healthy"), &details, &RelatedResources::default(), NOW_MS, Colors::NONE);
    assert_eq!(first_line(&text), "CLUSTER    orders in shop: the status is out of date");
    assert!(
        text.contains("STATE      Unknown: members that are listed as ready are not running: orders-c4mzq"),
        "{text}"
    );
}

#[test]
fn the_first_line_of_the_status_screen_always_shows_that_writes_are_refused() {
    for name in ["healthy", "paused", "one_member_down", "bad_spec"] {
        let mut cluster = named(name);
        let conditions = &mut cluster.status.as_mut().unwrap().conditions;
        conditions.push(quorate_api::Condition {
            kind: "Writable".to_owned(),
            status: quorate_api::ConditionStatus::False,
            reason: "NoSpace".to_owned(),
            message: "puts are refused: the NOSPACE alarm is active".to_owned(),
            ..conditions[0].clone()
        });
        let text = screen(name, &cluster, NOW_MS, Colors::NONE);
        assert_eq!(first_line(&text), "CLUSTER    orders in shop: puts are refused", "{name}");
        assert!(text.contains("Not writable: puts are refused: the NOSPACE alarm is active"), "{text}");
    }
}

#[test]
fn text_in_a_resource_can_neither_control_the_terminal_nor_forge_a_line() {
    const FORGED: &str = "\x1b[2J\r\nFORGED\u{9b}";
    fn forge<T: serde::Serialize + serde::de::DeserializeOwned>(resource: &T) -> T {
        let start = format!("\"message\":{}", serde_json::json!(FORGED));
        let json = serde_json::to_string(resource).unwrap().replace("\"message\":\"", start.trim_end_matches('"'));
        serde_json::from_str(&json).unwrap()
    }
    let mut text = String::new();
    for (name, cluster) in situations() {
        let (mut cluster, mut details) = (forge(&cluster), details(&name));
        let fence = (quorate_api::requests::ANNOTATION_FENCE.to_owned(), FORGED.to_owned());
        cluster.metadata.annotations.get_or_insert_default().extend([fence]);
        for warning in details.values_mut().filter_map(|detail| detail.warning.as_mut()) {
            warning.message.push_str(FORGED);
        }
        let related: RelatedResources = forge(&optional("related", &name));
        text += &screen::screen(&cluster, &details, &related, NOW_MS, Colors::NONE);
        text += &list(&[cluster]);
    }
    assert!(text.contains(r"\u{1b}[2J\r\nFORGED"), "{text}");
    assert!(!text.contains(['\x1b', '\r', '\u{9b}']) && !text.contains("\nFORGED"), "{text:?}");
}
