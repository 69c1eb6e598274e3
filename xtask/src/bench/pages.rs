//! `cargo xtask bench all`: measures every section of the performance and cost pages, and writes the results into them.
//!
//! The list of benchmarks is read from the performance page itself, where each measured section begins with its
//! command. The figures on the page therefore always come from the command that the page shows.

use std::ops::Range;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::details::without_details;
use super::{command, take_value};
use crate::{cmd, tools};

const PAGE: &str = "docs/performance.md";
const BEGIN: &str = "<!-- measured section: ";
const COMMAND: &str = " -->\n`cargo xtask bench ";
const END: &str = "<!-- end of measured section -->";
/// The sections of docs/costs.md and docs/choosing.md. These benchmarks update their page themselves.
const COSTS: [(&str, &str); 3] = [
    ("writes", "--policies --members 3 --rounds 3 --seconds 0.5"),
    ("reads", "--levels --members 3 --rounds 3 --seconds 0.5"),
    ("sizes", "--sizes --rounds 3 --seconds 0.5"),
];

#[derive(Debug)]
struct MeasuredSection<'a> {
    name: &'a str,
    /// The arguments of `cargo xtask bench`.
    args: &'a str,
    /// The position of the results in the performance page. `None` for a section of the cost page.
    results: Option<Range<usize>>,
}

fn sections(page: &str) -> Result<Vec<MeasuredSection<'_>>> {
    let mut sections = Vec::new();
    for (at, _) in page.match_indices(BEGIN) {
        let start = at + BEGIN.len();
        let text = page[start..].split(BEGIN).next().unwrap_or_default();
        let parts = text.split_once(END).and_then(|(text, _)| {
            let (name, rest) = text.split_once(COMMAND)?;
            let (args, results) = rest.split_once('`')?;
            let end = start + text.len();
            Some(MeasuredSection { name, args, results: Some(end - results.len()..end) })
        });
        let line = page[..at].lines().count() + 1;
        sections.push(parts.with_context(|| {
            format!(
                "{PAGE}:{line}: a measured section must begin with its `cargo xtask bench` command and end with {END}"
            )
        })?);
    }
    sections.extend(COSTS.map(|(name, args)| MeasuredSection { name, args, results: None }));
    Ok(sections)
}

/// Returns the page with new results in the section `name`.
fn with_results(page: &str, name: &str, commit: &str, output: &str) -> Result<String> {
    let section = sections(page)?.into_iter().find(|section| section.name == name);
    let results =
        section.and_then(|section| section.results).with_context(|| format!("{PAGE} has no section {name}"))?;
    let text = without_details(name, output.trim_end());
    Ok(format!("{}, at commit {commit}:\n\n{text}\n\n{}", &page[..results.start], &page[results.end..]))
}

pub fn measure(mut flags: Vec<String>) -> Result<()> {
    let (selected, programs) = (take_value(&mut flags, "--sections")?, take_value(&mut flags, "--programs")?);
    let path = cmd::root().join(PAGE);
    let read = || std::fs::read_to_string(&path).with_context(|| format!("cannot read {PAGE}"));
    let page = read()?;
    let sections = sections(&page)?;
    let names: Vec<&str> = sections.iter().map(|section| section.name).collect();
    let usage = format!("`bench all` takes --programs DIR, and --sections with any of {}", names.join(","));
    ensure!(flags.is_empty(), "{}: {usage}", flags.join(" "));
    let selected = selected.as_deref().map_or_else(|| names.clone(), |list| list.split(',').collect());
    for name in &selected {
        ensure!(names.contains(name), "--sections {name}: {usage}");
    }
    let commit = cmd::output(Command::new("git").current_dir(cmd::root()).args(["rev-parse", "--short=8", "HEAD"]))?;
    for section in sections.iter().filter(|section| selected.contains(&section.name)) {
        eprintln!("{}: cargo xtask bench {}", section.name, section.args);
        let mut args: Vec<String> = section.args.split_whitespace().map(str::to_owned).collect();
        args.push(programs.as_ref().map_or_else(|| "--release".to_owned(), |dir| format!("--programs={dir}")));
        let output = cmd::output(command(&args)?.current_dir(cmd::root()).stderr(Stdio::inherit()))?;
        println!("{output}");
        if section.results.is_some() {
            // Each result is saved at once, so that a later failure does not lose it.
            tools::write(&path, with_results(&read()?, section.name, commit.trim(), &output)?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn section(name: &str, results: &str) -> String {
        format!("text\n{BEGIN}{name}{COMMAND}{name} --rounds 3`{results}{END}\n")
    }

    #[test]
    fn only_the_results_in_the_measured_section_of_the_page_are_replaced() {
        let page = section("a", ": old\n") + &section("b", ": old\n");
        let first = section("a", ", at commit c1:\n\n| new |\n\n");
        let page = with_results(&page, "a", "c1", "| new |\n").unwrap();
        assert_eq!(page, first.clone() + &section("b", ": old\n"));
        let page = with_results(&page, "b", "c2", "| 7 |\n\n").unwrap();
        assert_eq!(page, first + &section("b", ", at commit c2:\n\n| 7 |\n\n"));
        assert_eq!(sections(&page).unwrap()[1].args, "b --rounds 3");
    }

    #[test]
    fn a_benchmark_section_without_an_end_marker_is_rejected() {
        let page = section("a", "").replace(END, "") + &section("b", "");
        assert!(sections(&page).unwrap_err().to_string().starts_with("docs/performance.md:2:"));
    }

    #[test]
    fn every_table_of_the_performance_page_is_in_a_measured_section() {
        let page = std::fs::read_to_string(cmd::root().join(PAGE)).unwrap();
        let measured: Vec<_> = sections(&page).unwrap().into_iter().filter_map(|section| section.results).collect();
        for (at, _) in page.match_indices("\n|") {
            assert!(measured.iter().any(|results| results.contains(&at)), "line {}", page[..at].lines().count() + 1);
        }
    }
}
