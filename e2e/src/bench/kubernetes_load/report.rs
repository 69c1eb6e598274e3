//! Collects the figures of each store, and prints them as tables.

use std::collections::{BTreeMap, BTreeSet};

use crate::bench::rounds::PairedRounds;
use crate::bench::table::ResultTable;

#[derive(Default, Debug)]
pub struct MixFigures {
    rows: Vec<(&'static str, f64)>,
    /// The CPU microseconds per write by thread name, for each member. The leader is first.
    pub threads: Vec<BTreeMap<String, f64>>,
}

impl MixFigures {
    /// Also logs the figure, so that a later failure does not lose it.
    pub fn add(&mut self, name: &'static str, figure: impl Into<Option<f64>>) {
        let figure = figure.into().unwrap_or(f64::NAN);
        eprintln!("    {name}: {figure:.2}");
        self.rows.push((name, figure));
    }

    pub fn row(&self, name: &str) -> f64 {
        self.rows.iter().find(|row| row.0 == name).map_or(f64::NAN, |row| row.1)
    }

    /// Returns the time of a thread on the leader, on the member where it is highest, and on all members.
    fn thread(&self, name: &str) -> [f64; 3] {
        let times: Vec<f64> = self.threads.iter().map(|member| member.get(name).copied().unwrap_or(0.0)).collect();
        [times.first().copied().unwrap_or(f64::NAN), times.iter().copied().fold(0.0, f64::max), times.iter().sum()]
    }
}

/// `names` has the name of each side.
pub fn print(rounds: &PairedRounds<MixFigures>, names: &[&str]) {
    let is_compared = names.len() > 1;
    let ratio = if is_compared { " | Ratio" } else { "" };
    let mut table = ResultTable::new(&format!("Figure | {}{ratio}", names.join(" | ")));
    for &(name, _) in rounds.samples(0).take(1).flat_map(|figures| &figures.rows) {
        if is_compared {
            table.row(&[name], &rounds.compare(|figures| figures.row(name)));
        } else {
            table.row(&[name], &[rounds.subject(|figures| figures.row(name))]);
        }
    }
}

pub fn print_threads(rounds: &PairedRounds<MixFigures>, names: &[&str]) {
    for (side, store) in names.iter().enumerate() {
        let all = rounds.samples(side).flat_map(|figures| &figures.threads).flatten();
        let threads: BTreeSet<&str> = all.filter(|(_, us)| **us >= 0.05).map(|(name, _)| name.as_str()).collect();
        if threads.is_empty() {
            continue;
        }
        println!();
        let mut table = ResultTable::new(&format!("{store}: CPU µs per write | Leader | Busiest member | All members"));
        for name in threads {
            table.row(&[name], &[0_usize, 1, 2].map(|at| rounds.median(|round| round[side].thread(name)[at])));
        }
    }
}
