//! `cargo xtask bench auth`: the effect of authentication and concurrent logins on puts.

use anyhow::Result;

use super::cluster::BenchCluster;
use super::load::EVEN_CLIENTS;
use super::rounds::PairedRounds;
use super::setup::BenchSetup;
use super::table::ResultTable;

pub async fn run(setup: &BenchSetup) -> Result<()> {
    let (open, secured) = (BenchCluster::start(setup, 3, &[]).await?, BenchCluster::start(setup, 3, &[]).await?);
    // The load runs as a user with a permission for its prefix `k`, because root skips the range checks.
    secured.administrator().await?.add_users(&["k"]).await?;
    let failures = ["--user=k:k", "--logins=100", "--wrong-password"];
    let (user, logins) = (&failures[..1], &failures[..2]);
    let mut table = ResultTable::new("With | Puts/s | Without | Ratio | p99 µs | Without | Ratio");
    for (name, sides) in [
        ("Authentication", [(&secured, user), (&open, &[])]),
        ("Logins", [(&secured, logins), (&secured, user)]),
        ("Failing logins", [(&secured, &failures), (&secured, user)]),
    ] {
        let rounds = PairedRounds::run(setup.rounds, &sides, async |(cluster, flags)| {
            cluster.load(EVEN_CLIENTS, setup.duration, flags)
        })
        .await?;
        table.row(&[name], &[rounds.compare(|one| one.rate), rounds.compare(|one| one.p99_us)].concat());
    }
    Ok(())
}
