//! Parses the table of mutants in `e2e/mutants.txt`. The format is described at the top of that file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use super::checks::MutantCheck;
use super::edits::{EditKind, SourceEdit};

const PATH: &str = "e2e/mutants.txt";

#[derive(Debug)]
pub struct Mutant {
    pub name: String,
    pub rules: Vec<String>,
    pub bug: String,
    pub detect: MutantCheck,
    pub also: Vec<MutantCheck>,
    pub passes: Vec<MutantCheck>,
    pub edits: Vec<SourceEdit>,
}

impl Mutant {
    pub fn checks(&self) -> impl Iterator<Item = &MutantCheck> {
        std::iter::once(&self.detect).chain(&self.also).chain(&self.passes)
    }

    fn parse(name: &str, lines: &[(&str, &str)]) -> Result<Mutant> {
        let values = |keyword: &'static str| lines.iter().filter(move |line| line.0 == keyword).map(|line| line.1);
        let single = |keyword| match values(keyword).collect::<Vec<_>>()[..] {
            [value] => Ok(value),
            _ => bail!("it needs exactly one `{keyword}` line"),
        };
        let mut edits: Vec<SourceEdit> = Vec::new();
        let mut file = None;
        for &(keyword, value) in lines {
            let kind = match keyword {
                "expr" => EditKind::Expression,
                "stmt" => EditKind::Statements,
                "raw" => EditKind::Raw,
                "file" => {
                    file = Some(value);
                    continue;
                }
                "with" => {
                    let edit = edits.last_mut().context("`with` must follow an edit")?;
                    edit.replacement = format!("{} {value}", edit.replacement).trim().to_owned();
                    continue;
                }
                "breaks" | "bug" | "detect" | "also" | "passes" => continue,
                _ => bail!("unknown keyword `{keyword}`"),
            };
            edits.push(SourceEdit {
                mutant: name.to_owned(),
                file: file.context("a `file` line must precede the first edit")?.to_owned(),
                kind,
                pattern: value.to_owned(),
                replacement: String::new(),
            });
        }
        ensure!(!edits.is_empty(), "it has no edit");
        ensure!(edits.iter().all(|edit| !edit.replacement.is_empty()), "an edit has no `with` line");
        Ok(Mutant {
            name: name.to_owned(),
            rules: single("breaks")?.split_whitespace().map(str::to_owned).collect(),
            bug: single("bug")?.to_owned(),
            detect: single("detect")?.parse()?,
            also: values("also").map(str::parse).collect::<Result<_>>()?,
            passes: values("passes").map(str::parse).collect::<Result<_>>()?,
            edits,
        })
    }

    fn matches(&self, selector: &str) -> bool {
        self.name == selector
            || self.rules.iter().any(|rule| rule == selector)
            || self.edits.iter().any(|edit| Path::new(&edit.file).starts_with(selector))
    }
}

#[derive(Debug)]
pub struct MutantTable {
    mutants: Vec<Mutant>,
}

impl MutantTable {
    pub fn read(root: &Path) -> Result<MutantTable> {
        let text = std::fs::read_to_string(root.join(PATH)).with_context(|| format!("cannot read {PATH}"))?;
        MutantTable::parse(&text).with_context(|| format!("{PATH} is invalid"))
    }

    fn parse(text: &str) -> Result<MutantTable> {
        let mut rules = BTreeSet::new();
        let mut records: Vec<(&str, Vec<(&str, &str)>)> = Vec::new();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match line.split_once(' ').with_context(|| format!("`{line}` has no value"))? {
                ("rule", rule) => rules.extend(rule.split_whitespace().next()),
                ("mutant", name) => records.push((name, Vec::new())),
                pair => records.last_mut().with_context(|| format!("`{line}` belongs to no mutant"))?.1.push(pair),
            }
        }
        let mut mutants: Vec<Mutant> = Vec::new();
        for (name, lines) in records {
            ensure!(mutants.iter().all(|mutant| mutant.name != name), "two mutants are named {name}");
            let mutant = Mutant::parse(name, &lines).with_context(|| format!("mutant {name}"))?;
            if let Some(rule) = mutant.rules.iter().find(|rule| !rules.contains(rule.as_str())) {
                bail!("mutant {name} breaks the undeclared rule {rule}");
            }
            mutants.push(mutant);
        }
        for rule in rules {
            ensure!(
                mutants.iter().flat_map(|mutant| &mutant.rules).any(|name| name == rule),
                "rule {rule} has no mutant"
            );
        }
        Ok(MutantTable { mutants })
    }

    /// Returns the mutants that match any selector, or all mutants if there is no selector.
    pub fn select(&self, selectors: &[String]) -> Result<Vec<&Mutant>> {
        for selector in selectors {
            ensure!(
                self.mutants.iter().any(|mutant| mutant.matches(selector)),
                "no mutant, rule or directory in {PATH} is named {selector}"
            );
        }
        let is_selected = |mutant: &&Mutant| selectors.is_empty() || selectors.iter().any(|one| mutant.matches(one));
        Ok(self.mutants.iter().filter(is_selected).collect())
    }

    pub fn edits_by_file(&self) -> BTreeMap<&str, Vec<&SourceEdit>> {
        let mut files: BTreeMap<&str, Vec<&SourceEdit>> = BTreeMap::new();
        for edit in self.mutants.iter().flat_map(|mutant| &mutant.edits) {
            files.entry(&edit.file).or_default().push(edit);
        }
        files
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd;
    use crate::mutants::edits;

    const SAMPLE: &str = "mutant a\n breaks r\n bug A bug.\n detect sim 1\n file x/src/y.rs\n expr «b»\n with c\n";

    #[test]
    fn every_edit_in_the_mutant_table_matches_the_source_exactly_once() {
        let table = MutantTable::read(&cmd::root()).expect("the table is valid");
        let mut problems = Vec::new();
        for (file, edits) in table.edits_by_file() {
            let source = std::fs::read_to_string(cmd::root().join(file)).map_err(anyhow::Error::from);
            if let Err(error) = source.and_then(|source| edits::apply(&source, &edits)) {
                problems.push(format!("{file}: {error:#}"));
            }
        }
        assert!(problems.is_empty(), "update {PATH}:\n{}", problems.join("\n"));
    }

    #[test]
    fn inconsistent_mutant_tables_are_rejected() {
        let error = |text: String| format!("{:#}", MutantTable::parse(&text).expect_err("the table is invalid"));
        assert_eq!(error(format!("rule r R.\n{SAMPLE}{SAMPLE}")), "two mutants are named a");
        assert_eq!(error(format!("rule r R.\nrule s S.\n{SAMPLE}")), "rule s has no mutant");
        assert_eq!(error(SAMPLE.to_owned()), "mutant a breaks the undeclared rule r");
        assert_eq!(error(format!("rule r R.\n{SAMPLE} expr «d»")), "mutant a: an edit has no `with` line");
    }

    #[test]
    fn mutants_are_selected_by_name_rule_or_directory() {
        let table = MutantTable::parse(&format!("rule r R.\n{SAMPLE}")).expect("the table is valid");
        for selector in ["a", "r", "x", "x/src/y.rs"] {
            assert_eq!(table.select(&[selector.to_owned()]).expect("it matches").len(), 1);
        }
        assert!(table.select(&["y".to_owned()]).is_err());
    }
}
