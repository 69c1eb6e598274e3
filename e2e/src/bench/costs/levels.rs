//! Measures reads at each consistency level, through the leader and through a follower.

use anyhow::Result;

use super::{Choice, Circumstance, CostRunner, flags_of, page};
use crate::bench::{BenchPrograms, BenchmarkArgs};

pub fn run(args: &BenchmarkArgs, programs: &BenchPrograms) -> Result<()> {
    let mut runner = CostRunner::open(args, programs)?;
    let dir = std::env::temp_dir().join(format!("quorate-levels-{}", std::process::id()));
    let mut figures = Vec::new();
    for &members in &args.costs.members {
        eprint!("reads, {members} members ");
        // Lease reads are enabled by a member flag, so they need a separate cluster.
        let clusters = [
            runner.cluster(&dir, 0, members, false, &[])?,
            runner.cluster(&dir, 1, members, false, &["--lease-reads"])?,
        ];
        clusters.iter().try_for_each(|cluster| runner.fill(cluster))?;
        let endpoints = clusters.each_ref().map(|cluster| cluster.endpoints.as_slice());
        let mut choices = choices(Circumstance::AtLeader, endpoints, 0);
        if members > 1 {
            choices.extend(self::choices(Circumstance::AtFollower, endpoints, members - 1));
        }
        figures.extend(runner.measure(members, &clusters, &choices)?);
        drop(clusters);
        std::fs::remove_dir_all(&dir)?;
    }
    runner.publish(&page::READS, figures)
}

/// Lists the kinds of read to send to member `asked`. Member 0 is the leader.
fn choices(circumstance: Circumstance, endpoints: [&[String]; 2], asked: usize) -> Vec<Choice> {
    const OFF: usize = 0;
    const LEASES: usize = 1;
    let read = |name: &str, cluster: usize, flags: &[&str]| {
        let mut call = flags_of(&["--operation", "range"], &endpoints[cluster][asked]);
        call.extend(flags.iter().map(|flag| (*flag).to_owned()));
        Choice { name: name.to_owned(), circumstance, call, settings: Vec::new(), cluster }
    };
    let level = |name: &'static str| format!("quorate-consistency={name}");
    let mut choices = vec![
        read("`linearizable`", OFF, &[]),
        read("`lease`, where leases are off", OFF, &["--header", &level("lease")]),
        read("`lease`, with `--lease-reads`", LEASES, &["--header", &level("lease")]),
        read("`sequential`", OFF, &["--session", "--header", &level("sequential")]),
        read("`bounded=5s`", OFF, &["--header", &level("bounded=5s")]),
        read("`eventual`", OFF, &["--header", &level("eventual")]),
        read("etcd's `serializable`", OFF, &["--serializable"]),
    ];
    if circumstance == Circumstance::AtFollower {
        let after_write = ["--session", "--header", &level("sequential"), "--after-write-to", &endpoints[OFF][0]];
        choices.insert(4, read("`sequential`, of what was just written", OFF, &after_write));
    }
    choices
}
