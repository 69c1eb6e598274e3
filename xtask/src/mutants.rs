//! `cargo xtask mutants`: checks that the tests detect each known bug in `e2e/mutants.txt`.
//!
//! All edits are applied to one copy of the source tree, which is built once. The environment variable `MUTANT` selects
//! the active bug at run time.
//!
//! The listed checks must first pass without a bug. Before the command reports a survivor, it tries
//! the other tests of that test program and, except for the planner, up to 1,000 seeds.

mod checks;
mod edits;
mod table;
mod tree;

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Result, bail};
use clap::Args;

use self::checks::{CheckRunner, MutantCheck};
use self::table::{Mutant, MutantTable};
use self::tree::MutatedTree;
use crate::cmd;

/// The number of simulator seeds to try before a mutant counts as undetected.
const SEEDS_MAX: u64 = 1_000;

#[derive(Args, Debug)]
pub struct MutantsArgs {
    /// Mutants to run, selected by name, by the rule that they break, or by a directory that they edit, such as
    /// node/raft [default: all]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
}

pub fn mutants(args: &MutantsArgs) -> Result<()> {
    let started = Instant::now();
    let table = MutantTable::read(&cmd::root())?;
    let selected = table.select(&args.names)?;
    let checks: BTreeSet<&MutantCheck> = selected.iter().flat_map(|mutant| mutant.checks()).collect();
    let tree = MutatedTree::write(&table)?;
    let runner = CheckRunner::new(tree.build(&checks)?);
    let build_seconds = started.elapsed().as_secs();

    eprintln!("[mutants] running {} checks with no mutant active", checks.len());
    cmd::in_parallel(cmd::processors(), checks, |check| runner.baseline(check))?;
    let results = cmd::in_parallel(cmd::processors(), selected, |mutant| {
        let started = Instant::now();
        let (is_detected, text) = judge(&runner, mutant)?;
        println!("{:<38} {:>6.1} s  {text}", mutant.name, started.elapsed().as_secs_f64());
        Ok((mutant.name.as_str(), is_detected))
    })?;

    let survivors: Vec<&str> = results.iter().filter(|(_, is_detected)| !is_detected).map(|(name, _)| *name).collect();
    println!(
        "{} of {} mutants detected in {} s, including {build_seconds} s for the build",
        results.len() - survivors.len(),
        results.len(),
        started.elapsed().as_secs()
    );
    if !survivors.is_empty() {
        bail!("these mutants survived: {}", survivors.join(", "));
    }
    Ok(())
}

/// Returns whether the mutant was detected by the checks that `e2e/mutants.txt` requires, and a line for the report.
fn judge(runner: &CheckRunner, mutant: &Mutant) -> Result<(bool, String)> {
    let mut candidates = mutant.detect.with_other_seeds(SEEDS_MAX);
    if let MutantCheck::Test { .. } = mutant.detect {
        candidates.extend(runner.other_tests(&mutant.detect)?);
        if mutant.edits.iter().any(|edit| edit.file.starts_with("node/")) {
            candidates.extend(MutantCheck::Sim { seed: 1, flags: Vec::new() }.with_other_seeds(SEEDS_MAX));
        }
    }
    let Some(found) = runner.first_failure(candidates, &mutant.name)? else {
        return Ok((false, format!("SURVIVED: {}", mutant.bug)));
    };
    let describe = |listed: &MutantCheck, found: &MutantCheck| {
        if listed == found { found.to_string() } else { format!("{found} (the table lists `{listed}`)") }
    };
    let mut parts = vec![describe(&mutant.detect, &found)];
    for check in &mutant.also {
        match runner.first_failure(check.with_other_seeds(SEEDS_MAX), &mutant.name)? {
            Some(found) => parts.push(describe(check, &found)),
            None => return Ok((false, format!("SURVIVED `{check}`: {}", mutant.bug))),
        }
    }
    Ok((true, parts.join("; ")))
}
