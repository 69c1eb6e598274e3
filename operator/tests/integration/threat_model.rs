//! Checks that SECURITY.md lists exactly the permissions in the chart, and covers every kind and port.

#![allow(clippy::unwrap_used, reason = "a missing file or section should fail the test")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use quorate_operator::kubernetes::render::objects::{ADMIN_PORT, CLIENT_PORT, METRICS_PORT, PEER_PORT};

/// The start of the chart's roles for people, which the operator does not hold.
const AGGREGATED: &str = "{{- if and .Values.rbac.aggregateClusterRoles";

fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(relative)
}

/// Returns the cells in the body of a section's table.
fn table(heading: &str) -> Vec<Vec<String>> {
    let page = std::fs::read_to_string(path("SECURITY.md")).unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let rows = section.lines().filter_map(|line| line.strip_prefix('|')).skip(2);
    rows.map(|row| row.split('|').map(str::to_owned).collect()).collect()
}

/// Expands comma-separated API groups, resources and verbs to single permissions.
fn permissions(lists: [&str; 3]) -> Vec<String> {
    lists.iter().fold(vec![String::new()], |heads, list| {
        let words = list.split(',').map(|word| word.trim_matches([' ', '`']).replace("\"\"", "core"));
        words.flat_map(|word| heads.iter().map(move |head| format!("{head} {word}"))).collect()
    })
}

/// Returns the permissions that a template can grant with any values.
fn granted_by(template: &str) -> Vec<String> {
    let (own, aggregated) = template.split_once(AGGREGATED).unwrap_or((template, ""));
    assert!(!aggregated.contains("Binding"), "the aggregated roles must not be bound to the operator");
    for reference in own.split("roleRef:").skip(1) {
        let name = reference.split_once("name: ").unwrap().1;
        assert!(name.starts_with("{{ include \"quorate."), "the chart binds a role that it does not define: {name}");
    }
    let [groups, resources, verbs] = ["apiGroups: [", "resources: [", "verbs: ["];
    let rules: Vec<&str> = own.match_indices(groups).map(|(at, _)| &own[at..]).collect();
    assert_eq!(rules.len(), own.matches("verbs:").count(), "write each list of a rule in brackets");
    let lists = rules
        .into_iter()
        .map(|rule| [groups, resources, verbs].map(|key| rule.split_once(key).unwrap().1.split_once(']').unwrap().0));
    lists.flat_map(permissions).collect()
}

#[test]
fn the_documented_permissions_are_those_of_the_chart() {
    let templates = std::fs::read_dir(path("charts/quorate/templates")).unwrap();
    let texts = templates.map(|entry| std::fs::read_to_string(entry.unwrap().path()).unwrap());
    let with_rbac = texts.filter(|text| text.contains("verbs:") || text.contains("roleRef:"));
    let granted: BTreeSet<String> = with_rbac.flat_map(|text| granted_by(&text)).collect();
    let rows = table("Operator permissions");
    let documented: BTreeSet<String> = rows.iter().flat_map(|row| permissions([&row[0], &row[1], &row[2]])).collect();
    assert!(granted.contains(" core secrets delete"), "have the rules moved?");
    assert!(
        granted == documented,
        "SECURITY.md lacks {:?}, and the chart {:?}",
        &granted - &documented,
        &documented - &granted
    );
}

#[test]
fn every_kind_and_every_port_has_a_row() {
    let has_row = |heading, name: &str| table(heading).iter().any(|row| row[0].contains(name));
    for crd in quorate_api::definitions() {
        assert!(has_row("Kubernetes resources", &format!("`{}`", crd.kind)), "{}", crd.kind);
    }
    for port in [CLIENT_PORT, PEER_PORT, ADMIN_PORT, METRICS_PORT] {
        assert!(has_row("Ports", &port.to_string()), "{port}");
    }
}
