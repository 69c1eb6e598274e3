//! Ordinary mishaps before and after a move, none of which may leave etcd open or end the way back.

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use tokio::time::sleep;

use super::MigrationArgs;
use super::rig::MigrationRig;
use super::scenarios::{etcdctl_all, shows};

const ROOT: [&str; 2] = ["--source-user", "root:etcd"];

async fn is_fenced(rig: &MigrationRig) -> Result<()> {
    rig.start_etcdctl(rig.etcd_url(), &["del", "a", "--user=root:etcd"])?
        .exits_with(1, "corrupt cluster")
        .await
        .map(drop)
}

async fn restart_etcd(rig: &mut MigrationRig, quota_bytes: usize) -> Result<()> {
    rig.etcd[0].kill();
    rig.etcd[0].flags.push(format!("--quota-backend-bytes={quota_bytes}"));
    rig.etcd[0].start();
    shows(rig, rig.etcd_url(), "get a --user=root:etcd", "a").await
}

pub async fn run(args: &MigrationArgs) -> Result<String> {
    let mut rig = MigrationRig::start(args, 1, 1).await?;
    let (etcd, quorate) = (&rig.etcd_url().to_owned(), &rig.quorate_url().to_owned());

    // The copy does not fit into Quorate's quota.
    rig.fill(etcd, "/small/", 2_000).await?;
    let member = &mut rig.quorate.members[0];
    member.kill();
    member.flags.push("--quota-backend-bytes=500000".to_owned());
    member.start();
    member.wait_ready();
    rig.migrate(&["check"])?.exits_with(1, "raise Quorate's --quota-backend-bytes").await?;
    let member = &mut rig.quorate.members[0];
    member.kill();
    member.flags.pop();
    member.start();
    member.wait_ready();

    // etcd is full, and the copy replaces the password with which the command logs in to Quorate.
    etcdctl_all(&rig, etcd, "", &["put a 1", "user add root:etcd", "auth enable"]).await?;
    etcdctl_all(&rig, quorate, "", &["user add root:own", "auth enable"]).await?;
    restart_etcd(&mut rig, 100_000).await?;
    rig.start_etcdctl(etcd, &["put", "b", "1", "--user=root:etcd"])?.exits_with(1, "space exceeded").await?;
    rig.migrate(&[&ROOT[..], &["--user", "root:own"]].concat())?.exits_with(0, "Moved to Quorate").await?;
    let sync = [&["sync"][..], &ROOT, &["--max-pause", "1s"]].concat();
    rig.migrate(&sync)?.exits_with(1, "etcd is out of space").await?;
    is_fenced(&rig).await?;
    restart_etcd(&mut rig, 100 << 20).await?;

    // The command is frozen for longer than the TTL of a lease.
    let mut syncing = rig.migrate(&sync)?;
    let mut holder = rig.start_etcdctl(quorate, &["lock", "/held", "--ttl=10", "--user=root:etcd"])?;
    holder.prints("/held/").await?;
    shows(&rig, etcd, "get /held --prefix --user=root:etcd", "/held/").await?;
    syncing.signal(Signal::STOP)?;
    syncing.prints("guard: the command is frozen").await?;
    is_fenced(&rig).await?;
    sleep(Duration::from_secs(6)).await;
    syncing.signal(Signal::CONT)?;
    rig.etcdctl(quorate, "put thawed 1 --user=root:etcd").await?;
    shows(&rig, etcd, "get thawed --user=root:etcd", "thawed").await?;
    ensure!(holder.is_running(), "the lock was lost: {}", holder.output());

    // The command is stopped while Quorate is down.
    rig.quorate.members[0].kill();
    syncing.signal(Signal::TERM)?;
    syncing.exits_with(0, "etcd is fenced").await?;
    shows(&rig, etcd, "get /held --prefix --user=root:etcd", "/held/").await.map(|()| String::new())
}
