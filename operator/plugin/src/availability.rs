//! Estimates a cluster's availability from its size and the availability of its nodes and zones.
//!
//! The model assumes that nodes and zones fail independently, and that a zone fails as a whole. It ignores human error
//! and bugs, so the figures are useful for comparing layouts but are not guarantees. No I/O.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Result, ensure};
use clap::Args;
use quorate_api::spec::REPLICAS_MAX;

/// The maximum number of members of a ConsistentCluster. The availability table ends at this size.
const MEMBERS_MAX: usize = REPLICAS_MAX as usize;
const MINUTES_PER_YEAR: f64 = 365.25 * 24.0 * 60.0;

#[derive(Args, Debug, Clone)]
pub struct AvailabilityArgs {
    /// Number of members
    #[arg(long, default_value_t = 3)]
    pub members: usize,
    /// Fraction of the time that one node is up, including its disk and network, such as 0.999 or 99.9%
    #[arg(long, value_parser = share, value_name = "SHARE")]
    pub node: f64,
    /// Number of zones over which the members are spread evenly
    #[arg(long, requires = "zone")]
    pub zones: Option<usize>,
    /// Fraction of the time that one zone is up
    #[arg(long, value_parser = share, requires = "zones", value_name = "SHARE")]
    pub zone: Option<f64>,
}

fn share(text: &str) -> Result<f64, String> {
    let number = |text: &str| text.trim().parse::<f64>().ok();
    let share = match text.strip_suffix('%') {
        Some(percent) => number(percent).map(|percent| percent / 100.0),
        None => number(text),
    };
    let is_share = |share: &f64| *share > 0.0 && *share < 1.0;
    share.filter(is_share).ok_or_else(|| "expected a fraction between 0 and 1, such as 0.999 or 99.9%".to_owned())
}

/// The distribution of members over failure domains, with the availability of nodes and domains.
#[derive(Clone, PartialEq, Debug)]
struct Fleet {
    /// Number of members in each domain.
    domains: Vec<usize>,
    node: f64,
    domain: f64,
}

/// How many members and domains are up at one moment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
struct UpCount {
    members: usize,
    /// Domains with at least one running member.
    domains: usize,
    /// How many of the first `NAMED` domains are up.
    named: usize,
}

/// Number of domains listed in a policy such as `FIRST 2 (zone-a, zone-b)`.
const NAMED: usize = 2;

impl Fleet {
    /// Spreads the members evenly over the zones. Without zones, each member is its own failure domain.
    fn of(members: usize, args: &AvailabilityArgs) -> Fleet {
        let count = args.zones.unwrap_or(members).min(members);
        let domains = (0..count).map(|zone| members / count + usize::from(zone < members % count)).collect();
        Fleet { domains, node: args.node, domain: args.zone.unwrap_or(1.0) }
    }

    fn members(&self) -> usize {
        self.domains.iter().sum()
    }

    /// The probability of each possible `UpCount`.
    fn chances(&self) -> BTreeMap<UpCount, f64> {
        let mut chances = BTreeMap::from([(UpCount::default(), 1.0)]);
        for (at, size) in self.domains.iter().enumerate() {
            let mut next = BTreeMap::new();
            for (up, chance) in &chances {
                for (members, with_it) in self.domain_chances(*size).into_iter().enumerate() {
                    let is_up = usize::from(members > 0);
                    let up = UpCount {
                        members: up.members + members,
                        domains: up.domains + is_up,
                        named: up.named + if at < NAMED { is_up } else { 0 },
                    };
                    *next.entry(up).or_insert(0.0) += chance * with_it;
                }
            }
            chances = next;
        }
        chances
    }

    /// The probability that exactly 0, 1, … members of one domain are up.
    fn domain_chances(&self, size: usize) -> Vec<f64> {
        let mut chances = vec![1.0];
        for _ in 0..size {
            let mut next = vec![0.0; chances.len() + 1];
            for (up, chance) in chances.iter().enumerate() {
                next[up] += chance * (1.0 - self.node);
                next[up + 1] += chance * self.node;
            }
            chances = next;
        }
        chances.iter_mut().for_each(|chance| *chance *= self.domain);
        chances[0] += 1.0 - self.domain;
        chances
    }

    /// Returns the probability that the predicate `holds` is false. It is summed directly, because subtracting from 1
    /// would lose precision.
    fn lacks(&self, holds: impl Fn(UpCount) -> bool) -> f64 {
        self.chances().into_iter().filter(|(up, _)| !holds(*up)).map(|(_, chance)| chance).sum()
    }
}

fn majority(members: usize) -> usize {
    members / 2 + 1
}

/// # Errors
/// Fails if a flag is out of range. The message names the flag, its value and the valid range.
pub fn availability(args: &AvailabilityArgs) -> Result<String> {
    let members = args.members;
    ensure!((1..=MEMBERS_MAX).contains(&members), "--members {members}: give a size from 1 to {MEMBERS_MAX}");
    if let Some(zones) = args.zones {
        ensure!((1..=members).contains(&zones), "--zones {zones}: give from 1 to {members}, the number of members");
    }
    let mut out = String::new();
    row(&mut out, "MEMBERS", ["MAY FAIL", "A MAJORITY IS UP", "MINUTES A YEAR WITHOUT"]);
    for size in 1..=MEMBERS_MAX {
        let lacks = Fleet::of(size, args).lacks(|up| up.members >= majority(size));
        let name = format!("{size}{}", if size == members { "  <- asked for" } else { "" });
        row(&mut out, &name, [&(size - majority(size)).to_string(), &percent(lacks), &minutes(lacks)]);
    }
    out.push('\n');
    requests(&mut out, &Fleet::of(members, args));
    Ok(out)
}

/// Prints, for each kind of request, its availability and the number of arbitrary member failures that it tolerates.
fn requests(out: &mut String, fleet: &Fleet) {
    let (members, domains) = (fleet.members(), fleet.domains.len());
    row(out, &format!("WITH {members}, SERVED ARE"), ["MAY FAIL", "OF THE TIME", "MINUTES A YEAR NOT"]);
    let mut add_row = |what: &str, may_fail: usize, holds: &dyn Fn(UpCount) -> bool| {
        let lacks = fleet.lacks(holds);
        row(out, what, [&may_fail.to_string(), &percent(lacks), &minutes(lacks)]);
    };
    let has_majority = |up: UpCount| up.members >= majority(members);
    add_row("eventual reads", members - 1, &|up| up.members > 0);
    add_row("other reads, writes, quorum registers", members - majority(members), &has_majority);
    if domains > NAMED {
        let smallest_two = fleet.domains.iter().rev().take(2).sum::<usize>();
        let may_fail = (members - majority(members)).min(smallest_two - 1);
        let most = domains - 1;
        add_row(&format!("writes that wait for ANY {most} (*)"), may_fail, &|up| {
            has_majority(up) && up.domains >= most
        });
    }
    if domains >= NAMED {
        let may_fail = (members - majority(members)).min(fleet.domains[NAMED - 1] - 1);
        add_row("writes that wait for FIRST 2 (a, b)", may_fail, &|up| has_majority(up) && up.named == NAMED);
    }
    add_row("writes that wait for ALL", 0, &|up| up.members == members);
}

fn row(out: &mut String, name: &str, [may_fail, share, minutes]: [&str; 3]) {
    writeln!(out, "{name:<39}{may_fail:<10}{share:<18}{minutes}").expect("writing to a String cannot fail");
}

/// Formats availability as a percentage, with all leading nines and one more digit.
fn percent(lacks: f64) -> String {
    const DIGITS_MAX: f64 = 12.0;
    let digits = (-(lacks * 100.0).log10()).ceil().clamp(0.0, DIGITS_MAX) as usize + 1;
    format!("{:.digits$} %", (1.0 - lacks) * 100.0)
}

/// Formats downtime in minutes per year, with at least two significant digits.
fn minutes(lacks: f64) -> String {
    const LEAST: f64 = 1e-4;
    let minutes = lacks * MINUTES_PER_YEAR;
    if minutes < LEAST {
        return format!("less than {LEAST}");
    }
    let digits = (1.0 - minutes.log10().floor()).max(0.0) as usize;
    format!("{minutes:.digits$}")
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use proptest::prelude::*;

    use super::*;

    /// Computes the same probability as `Fleet::lacks` by enumerating every combination of nodes and domains being up
    /// or down.
    fn enumerated(fleet: &Fleet, holds: &dyn Fn(UpCount) -> bool) -> f64 {
        let (members, domains) = (fleet.members(), fleet.domains.len());
        let chance = |is_up: bool, share: f64| if is_up { share } else { 1.0 - share };
        let mut lacks = 0.0;
        for bits in 0..1_u32 << (members + domains) {
            let is_up = |at: usize| bits >> at & 1 == 1;
            let (mut up, mut weight, mut node) = (UpCount::default(), 1.0, domains);
            for (at, size) in fleet.domains.iter().enumerate() {
                weight *= chance(is_up(at), fleet.domain);
                let mut here = 0;
                for _ in 0..*size {
                    weight *= chance(is_up(node), fleet.node);
                    here += usize::from(is_up(at) && is_up(node));
                    node += 1;
                }
                up.members += here;
                up.domains += usize::from(here > 0);
                up.named += usize::from(here > 0 && at < NAMED);
            }
            lacks += if holds(up) { 0.0 } else { weight };
        }
        lacks
    }

    proptest! {
        #[test]
        fn availability_probabilities_match_exhaustive_enumeration(
            domains in proptest::collection::vec(1_usize..4, 1..4),
            node in 0.01..0.9999,
            domain in 0.01..1.0,
            members in 0_usize..9,
            others in 0_usize..4,
        ) {
            let fleet = Fleet { domains, node, domain };
            let holds = |up: UpCount| up.members >= members && up.domains >= others && up.named >= others.min(1);
            let (summed, counted) = (fleet.lacks(holds), enumerated(&fleet, &holds));
            prop_assert!((summed - counted).abs() <= 1e-12 + counted * 1e-9, "{summed} {counted}");
        }
    }

    #[derive(Parser)]
    struct AvailabilityLine {
        #[command(flatten)]
        args: AvailabilityArgs,
    }

    fn run_with(line: &str) -> Result<String, String> {
        let parsed = AvailabilityLine::try_parse_from(["availability"].into_iter().chain(line.split_whitespace()));
        availability(&parsed.map_err(|error| error.to_string())?.args).map_err(|error| error.to_string())
    }

    #[test]
    fn members_are_spread_evenly_and_tables_show_failure_tolerance() {
        let of = |text| {
            Fleet::of(5, &AvailabilityLine::try_parse_from(["a", "--node=0.9", "--zone=0.99", text]).unwrap().args)
                .domains
        };
        assert_eq!((of("--zones=3"), of("--zones=2"), of("--zones=5")), (vec![2, 2, 1], vec![3, 2], vec![1; 5]));
        let table = run_with("--members 5 --node 0.999 --zones 3 --zone 99.95%").expect("the arguments are valid");
        let may_fail: Vec<&str> = table.lines().filter_map(|line| line.get(39..40)).collect();
        assert_eq!(may_fail, ["M", "0", "0", "1", "1", "2", "2", "3", "3", "4", "M", "4", "2", "2", "1", "0"]);
    }

    #[test]
    fn errors_name_the_flag_value_and_remedy() {
        for (line, message) in [
            ("--node 99.9", "invalid value '99.9' for '--node <SHARE>': expected a fraction between 0 and 1"),
            ("--node 1", "invalid value '1' for '--node <SHARE>': expected a fraction"),
            ("--node nan", "invalid value 'nan'"),
            ("--node 0.9 --members 10", "--members 10: give a size from 1 to 9"),
            ("--node 0.9 --members 0", "--members 0: give"),
            ("--node 0.9 --zones 4 --zone 0.9", "--zones 4: give from 1 to 3, the number of members"),
            ("--node 0.9 --zones 3", "--zone <SHARE>"),
        ] {
            let error = run_with(line).expect_err(line);
            assert!(error.contains(message), "{line}: {error}");
        }
    }

    #[test]
    fn formatted_numbers_keep_their_significant_digits() {
        assert_eq!([1e-3, 2.998e-6, 0.5].map(percent), ["99.90 %", "99.99970 %", "50.0 %"]);
        assert_eq!([1e-3, 2.998e-6, 1e-8, 1e-12].map(minutes), ["526", "1.6", "0.0053", "less than 0.0001"]);
    }
}
