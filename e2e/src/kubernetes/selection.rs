//! Selects a part of the scenario table, so that several machines can share a full run.

use clap::Args;

use super::scenarios::{Scenario, TABLE};

#[derive(Args, Debug, Clone)]
pub struct ScenarioSelection {
    /// Run only scenarios whose name contains one of these comma-separated words, plus setup and teardown
    #[arg(long, value_delimiter = ',', value_parser = parse_word)]
    only: Vec<String>,
    /// Divide the scenarios into N shards, and run only shard K
    #[arg(long, value_name = "K/N", value_parser = parse_shard)]
    shard: Option<(usize, usize)>,
}

impl ScenarioSelection {
    pub fn is_partial(&self) -> bool {
        !self.only.is_empty() || self.shard.is_some()
    }

    /// Shards take scenarios in turn, because neighbors in the table have similar durations.
    pub fn of<'a>(&self, table: &'a [Scenario]) -> Vec<&'a Scenario> {
        let is_in_shard = |position: usize| self.shard.is_none_or(|(number, count)| position % count == number - 1);
        let is_named = |row: &&Scenario| self.only.is_empty() || self.only.iter().any(|word| row.name.contains(word));
        let series = table.chunk_by(|_, next| next.is_continuation).enumerate();
        series.filter(|(position, _)| is_in_shard(*position)).flat_map(|(_, rows)| rows).filter(is_named).collect()
    }
}

fn parse_word(word: &str) -> Result<String, &'static str> {
    if TABLE.iter().any(|row| row.name.contains(word)) {
        Ok(word.to_owned())
    } else {
        Err("no scenario has this in its name; e2e/src/kubernetes/scenarios/mod.rs lists them")
    }
}

fn parse_shard(text: &str) -> Result<(usize, usize), &'static str> {
    let numbers = text.split_once('/').and_then(|(number, count)| Some((number.parse().ok()?, count.parse().ok()?)));
    numbers
        .filter(|(number, count)| (1..=*count).contains(number))
        .ok_or("expected K/N with K from 1 to N, such as 2/4")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_is_in_exactly_one_shard_and_a_scale_out_is_reverted_there() {
        let shards = ["1/3", "2/3", "3/3"].map(|text| {
            let selection = ScenarioSelection { only: Vec::new(), shard: Some(parse_shard(text).unwrap()) };
            Vec::from_iter(selection.of(TABLE).iter().map(|row| row.name))
        });
        for row in TABLE {
            assert_eq!(shards.iter().filter(|names| names.contains(&row.name)).count(), 1, "{}", row.name);
        }
        for names in shards {
            let scales_out = names.contains(&"scale_to_five_with_the_operator_killed_midway");
            assert_eq!(scales_out, names.contains(&"scale_back_to_three"));
        }
    }

    #[test]
    fn a_word_that_would_select_nothing_is_refused() {
        let parses = |words| {
            let command = ScenarioSelection::augment_args(clap::Command::new("kubernetes"));
            command.try_get_matches_from(["kubernetes", "--only", words]).is_ok()
        };
        assert!(parses("scale_to_five,users"));
        assert!(!parses("scale_to_five,usres"));
    }

    #[test]
    fn a_shard_that_would_select_nothing_is_refused() {
        for text in ["0/4", "5/4", "1/0", "2", "a/b"] {
            assert!(parse_shard(text).is_err(), "{text}");
        }
    }
}
