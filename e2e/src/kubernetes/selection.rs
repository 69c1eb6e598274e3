//! Selects a part of the scenario table, so that several machines can share a full run.

use clap::Args;

#[derive(Args, Debug, Clone)]
pub struct ScenarioSelection {
    /// Run only scenarios whose name contains one of these comma-separated words, plus setup and teardown
    #[arg(long, value_delimiter = ',')]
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
    pub fn includes(&self, position: usize, name: &str) -> bool {
        let is_named = self.only.is_empty() || self.only.iter().any(|word| name.contains(word.as_str()));
        is_named && self.shard.is_none_or(|(number, count)| position % count == number - 1)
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
    fn every_scenario_is_in_exactly_one_shard() {
        let shards = ["1/3", "2/3", "3/3"]
            .map(|text| ScenarioSelection { only: Vec::new(), shard: Some(parse_shard(text).unwrap()) });
        for position in 0..10 {
            assert_eq!(shards.iter().filter(|shard| shard.includes(position, "name")).count(), 1, "{position}");
        }
    }

    #[test]
    fn a_shard_that_would_select_nothing_is_refused() {
        for text in ["0/4", "5/4", "1/0", "2", "a/b"] {
            assert!(parse_shard(text).is_err(), "{text}");
        }
    }
}
