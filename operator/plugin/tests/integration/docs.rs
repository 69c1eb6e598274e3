//! What people paste at night: every alert has a page of its own, and every command of the plugin on a page is one.

#![allow(clippy::unwrap_used, reason = "a file that is not there is a failed test")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Parser;
use clap::error::ErrorKind;
use quorate_kubectl::args::Cli;
use serde_json::Value;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read(file: &str) -> String {
    std::fs::read_to_string(root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// Pages for people, by path.
fn pages() -> Vec<(String, String)> {
    let entries = std::fs::read_dir(root().join("docs")).unwrap().map(|entry| entry.unwrap().file_name());
    let names = entries.map(|name| format!("docs/{}", name.to_string_lossy())).chain(["README.md".to_owned()]);
    let pages: Vec<_> = names.filter(|name| name.ends_with(".md")).map(|name| (name.clone(), read(&name))).collect();
    assert!(pages.len() > 3, "this test looks at the wrong place");
    pages
}

/// The part of a page that a link of this name leads to.
fn anchors(page: &str) -> BTreeSet<String> {
    let heads = page.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    let kept = |c: &char| c.is_alphanumeric() || [' ', '-', '_'].contains(c);
    heads.map(|head| head.to_lowercase().chars().filter(kept).collect::<String>().replace(' ', "-")).collect()
}

#[test]
fn every_alert_has_its_section_with_commands_and_every_section_its_alert() {
    let page = read("docs/alerts.md");
    let sections: Vec<(&str, &str)> =
        page.split("\n## ").skip(1).map(|section| section.split_once('\n').unwrap()).collect();
    let rules: Value = serde_yaml_ng::from_str(&read("charts/quorate/rules/quorate.yaml")).unwrap();
    let groups = rules["groups"].as_array().unwrap();
    let rules: Vec<&Value> = groups.iter().flat_map(|group| group["rules"].as_array().unwrap()).collect();
    let mut alerts = Vec::new();
    for rule in rules {
        let name = rule["alert"].as_str().unwrap();
        let (_, text) =
            sections.iter().find(|(head, _)| *head == name).unwrap_or_else(|| panic!("{name} has no section"));
        assert!(text.contains("```") || text.contains("](#"), "{name}: there is nothing to paste and nowhere to go");
        let link = format!("docs/alerts.md#{}", name.to_lowercase());
        assert_eq!(rule["annotations"]["runbook_url"], link.as_str(), "{name}");
        assert_eq!(rule["labels"]["severity"] == "critical", text.trim_start().starts_with("Critical."), "{name}");
        alerts.push(name);
    }
    let strangers: Vec<_> = sections.iter().map(|(head, _)| *head).filter(|head| !alerts.contains(head)).collect();
    assert!(strangers.is_empty(), "no alert is called {strangers:?}");
}

/// `cc` is also Cluster API's, and a deletion is no place for a short name.
#[test]
fn no_command_on_a_page_uses_a_name_that_others_have() {
    for (name, text) in pages() {
        let commands = text.split("kubectl ").skip(1).filter_map(|rest| rest.split(['`', '\n']).next());
        for command in commands {
            let mut names = command.split([' ', '/', '.', ',']);
            assert!(!names.any(|word| word == "cc"), "{name}: kubectl {command}");
            assert!(!command.starts_with("delete qcc"), "{name}: kubectl {command}");
        }
    }
}

#[test]
fn links_between_pages_lead_somewhere() {
    for (name, text) in pages() {
        for link in text.split("](").skip(1).filter_map(|rest| rest.split_once(')').map(|(link, _)| link)) {
            if link.contains("://") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let own = Path::new(&name);
            let target = if file.is_empty() { own.to_path_buf() } else { own.parent().unwrap().join(file) };
            let shown = target.display().to_string();
            assert!(root().join(&target).exists(), "{name} links to {link}, which is not there");
            assert!(
                anchor.is_empty() || anchors(&read(&shown)).contains(anchor),
                "{name} links to {link}: no such heading"
            );
        }
    }
}

/// What follows `kubectl quorate` in code blocks, to be pasted, and in sentences, where a command may stand for itself.
fn calls(page: &str) -> Vec<(bool, String)> {
    let mut is_block = false;
    let mut found = Vec::new();
    for line in page.lines() {
        if line.trim_start().starts_with("```") {
            is_block = !is_block;
        } else if is_block {
            found.push((true, line));
        } else {
            found.extend(line.split('`').skip(1).step_by(2).map(|code| (false, code)));
        }
    }
    let plugin = found.iter().filter_map(|(is_block, text)| Some((*is_block, text.split_once("kubectl quorate ")?.1)));
    let ends = [" | ", " > ", " && ", ";", " #"];
    let alone = |text: &str| ends.iter().fold(text, |text, end| text.split(end).next().unwrap()).to_owned();
    plugin.map(|(is_block, text)| (is_block, alone(text))).collect()
}

#[test]
fn every_command_of_the_plugin_on_a_page_is_understood() {
    let mut tried = 0;
    for (name, text) in pages() {
        for (is_block, call) in calls(&text) {
            let words = call.split_whitespace().map(|word| word.trim_matches('"')).filter(|word| !word.is_empty());
            let parsed = Cli::try_parse_from(["kubectl-quorate"].into_iter().chain(words));
            let is_named = |error: &clap::Error| !is_block && error.kind() == ErrorKind::MissingRequiredArgument;
            if let Err(error) = parsed {
                assert!(is_named(&error), "{name}: `kubectl quorate {call}`: {error}");
            }
            tried += 1;
        }
    }
    assert!(tried > 20, "only {tried} were found, so this test looks at the wrong place");
}
