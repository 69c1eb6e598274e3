//! Measures writes under each replication policy.

use anyhow::Result;

use super::{Choice, Circumstance, CostRunner, flags_of, page};
use crate::bench::{BenchPrograms, BenchmarkArgs};

pub fn run(args: &BenchmarkArgs, programs: &BenchPrograms) -> Result<()> {
    let mut runner = CostRunner::open(args, programs)?;
    let dir = std::env::temp_dir().join(format!("quorate-policies-{}", std::process::id()));
    let mut figures = Vec::new();
    for &members in &args.costs.members {
        for circumstance in [Circumstance::AllNear, Circumstance::OneSlow] {
            let has_slow = circumstance == Circumstance::OneSlow;
            if has_slow && members == 1 {
                continue;
            }
            eprint!("writes, {members} members, {circumstance:?} ");
            let cluster = runner.cluster(&dir, 0, members, has_slow, &[])?;
            let choices = choices(members, circumstance, &cluster.endpoints[0]);
            figures.extend(runner.measure(members, &[cluster], &choices)?);
            std::fs::remove_dir_all(&dir)?;
        }
    }
    runner.publish(&page::WRITES, figures)
}

fn choices(members: usize, circumstance: Circumstance, leader: &str) -> Vec<Choice> {
    const ON: &str = "synchronous-commit=";
    const REMOTE_APPLY: &str = "synchronous-commit=remote_apply";
    let choice = |name: &str, commit: &str, call: &[&str]| Choice {
        name: name.to_owned(),
        circumstance,
        call: flags_of(call, leader),
        settings: vec![commit.to_owned()],
        cluster: 0,
    };
    let put = |name: &str, commit: &str, headers: &[&str]| {
        let headers = headers.iter().flat_map(|header| ["--header", header]);
        choice(name, commit, &["--operation", "put"].into_iter().chain(headers).collect::<Vec<_>>())
    };
    let mut choices = vec![put("`MAJORITY`", ON, &[])];
    if members > 1 {
        let any = format!("quorate-ack=ANY {} (*)", members - 1);
        choices.push(put("`ANY`, all but one", ON, &[&any]));
        choices.push(put("`FIRST 2 (zone-a, zone-b)`", ON, &["quorate-ack=FIRST 2 (zone-a, zone-b)"]));
    }
    choices.extend([
        put("`ALL`", ON, &["quorate-ack=ALL"]),
        put("`ALL`, `rollback`", ON, &["quorate-ack=ALL", "quorate-on-timeout=rollback"]),
        put("`ALL`, `remote_apply`", REMOTE_APPLY, &["quorate-ack=ALL"]),
        put("`MAJORITY`, `remote_apply`", REMOTE_APPLY, &[]),
        choice("register, write", ON, &["--operation", "register-write"]),
        choice("register, read", ON, &["--operation", "register-read"]),
    ]);
    choices
}
