//! Measures reads at each consistency level, through the leader and through a follower.

use std::time::Duration;

use anyhow::Result;

use super::{CROWD, Choice, CostRunner};

const LEASE: &str = "--header=quorate-consistency=lease";
const SEQUENTIAL: &str = "--header=quorate-consistency=sequential";

pub async fn run(mut runner: CostRunner<'_>) -> Result<()> {
    for &members in &runner.args.members {
        // Lease reads are enabled by a member flag, so they need a separate cluster.
        let plain = runner.cluster(members, false, &[]).await?;
        let leased = runner.cluster(members, false, &["--lease-reads"]).await?;
        for cluster in [&plain, &leased] {
            // Write the keys that the reads will fetch.
            cluster.load(CROWD, Duration::from_secs(2), &[])?;
        }
        let read = |name, cluster, flags: &[_]| Choice {
            name,
            cluster,
            flags: [&["--operation=range"], flags].concat(),
            synchronous_commit: "",
        };
        let mut choices = vec![
            read("`linearizable`", &plain, &[]),
            read("`lease`, where leases are off", &plain, &[LEASE]),
            read("`lease`, with `--lease-reads`", &leased, &[LEASE]),
            read("`sequential`", &plain, &["--session", SEQUENTIAL]),
            read("`bounded=5s`", &plain, &["--header=quorate-consistency=bounded=5s"]),
            read("`eventual`", &plain, &["--header=quorate-consistency=eventual"]),
            read("etcd's `serializable`", &plain, &["--serializable"]),
        ];
        runner.measure(0, 0, &choices).await?;
        if members > 1 {
            let after_write = ["--session", SEQUENTIAL, "--after-write-to", plain.url(0)];
            choices.insert(4, read("`sequential`, of what was just written", &plain, &after_write));
            runner.measure(1, usize::from(members) - 1, &choices).await?;
        }
    }
    runner.publish()
}
