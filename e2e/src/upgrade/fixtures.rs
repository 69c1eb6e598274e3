//! Data directories and backups written by earlier versions: records them, and opens them with the current build.
//!
//! The expected state is what the earlier version itself reported just before its members were killed.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::{kv_client::KvClient, lease_client::LeaseClient};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate::v1 as quorate;
use quorate_proto::quorate::v1::participant_client::ParticipantClient;
use quorate_proto::quorate::v1::{register_client::RegisterClient, transactions_client::TransactionsClient};
use tokio::process::Command;
use tonic::transport::Channel;

use super::cluster::{CHECKPOINT_ENTRIES, MixedCluster, node};
use super::patterns::{PatternRound, put, revision, with_headers};
use super::{CURRENT_VERSION, PREVIOUS_VERSION, eventually, output, read, rolling};
use crate::transfers;

const DATA: &str = "data.tar.gz";
const STATE: &str = "state.txt";
const BACKUP: &str = "backup.db";
const BACKUP_CONTENTS: &str = "backup.txt";
/// Every kind of record is written twice: before the last checkpoint, and in the log after it. The number is a lease id.
const STAGES: [(&str, i64); 2] = [("checkpoint", 0x1001), ("tail", 0x1002)];
const COMPACTED: i64 = 50;

#[derive(Args, Debug)]
pub struct FixtureArgs {
    /// Directory of one version's fixture
    #[arg(long)]
    fixture: PathBuf,
    /// Directory with the programs to run
    #[arg(long)]
    programs: PathBuf,
    /// Empty directory for data and logs
    #[arg(long)]
    work: PathBuf,
    /// The fixture's version has no leases, settings, registers, cross-cluster transactions or backups
    #[arg(long)]
    keys_only: bool,
    /// Write the fixture instead of checking it
    #[arg(long)]
    record: bool,
}

pub async fn run(args: FixtureArgs) -> Result<()> {
    let result = if args.record { record(&args).await } else { check(&args).await };
    result.with_context(|| format!("fixture {}; logs are in {}", args.fixture.display(), args.work.display()))
}

async fn check(args: &FixtureArgs) -> Result<()> {
    output(Command::new("tar").arg("-xzf").arg(args.fixture.join(DATA)).arg("-C").arg(&args.work)).await?;
    let program = node(&args.programs, &["--audit-interval=200ms"]);
    let mut cluster = MixedCluster::launch(args.work.clone(), 0, &[&program; 3]).await?;
    cluster.expect_version(CURRENT_VERSION).await?;
    for at in 0..3 {
        let state = eventually("the state", async || observe(&cluster, at, args.keys_only).await).await?;
        compare(&args.fixture.join(STATE), &state)?;
    }
    eventually("every pattern to work on the old data", async || {
        let (writer, reader) = (cluster.connect(0).await?, cluster.connect(1).await?);
        PatternRound { writer, reader, key: uuid::Uuid::now_v7().to_string() }.run(|| ()).await
    })
    .await?;
    // Add checkpoints to the old ones, and start from the result.
    fill(&cluster.connect(0).await?).await?;
    cluster.roll(&[1], &program).await?;
    rolling::audit(&cluster, 1).await?;
    cluster.members.end().await;
    println!("{}: three members opened it and report the recorded state", args.fixture.join(DATA).display());
    if !args.keys_only {
        let restored = restore_and_list(&args.programs, &args.fixture.join(BACKUP), args.work.join("restored")).await?;
        compare(&args.fixture.join(BACKUP_CONTENTS), &restored)?;
        println!("{}: restored {} keys", args.fixture.join(BACKUP).display(), restored.len());
    }
    Ok(())
}

fn compare(file: &Path, found: &[String]) -> Result<()> {
    let expected = read(file)?;
    let missing: Vec<_> = expected.lines().filter(|line| !found.iter().any(|found| found == line)).collect();
    let extra: Vec<_> = found.iter().filter(|found| !expected.lines().any(|line| line == *found)).collect();
    ensure!(missing.is_empty() && extra.is_empty(), "{}: missing {missing:#?}, unexpected {extra:#?}", file.display());
    Ok(())
}

async fn record(args: &FixtureArgs) -> Result<()> {
    let mut cluster = MixedCluster::launch(args.work.clone(), 0, &[&node(&args.programs, &[]); 3]).await?;
    cluster.expect_version(PREVIOUS_VERSION).await?;
    let channel = cluster.connect(0).await?;
    write_stage(&cluster, STAGES[0], args.keys_only).await?;
    let first_stage_end = cluster.status(0).await?.last_index;
    fill(&channel).await?;
    KvClient::new(channel).compact(pb::CompactionRequest { revision: COMPACTED, physical: true }).await?;
    let tail_start = cluster.status(0).await?.last_index;
    write_stage(&cluster, STAGES[1], args.keys_only).await?;

    std::fs::create_dir_all(&args.fixture)?;
    std::fs::write(args.fixture.join(STATE), observe(&cluster, 0, args.keys_only).await?.join("\n") + "\n")?;
    if !args.keys_only {
        cluster.backup(&args.programs, "save", &args.fixture.join(BACKUP)).await?;
        std::fs::write(args.fixture.join(BACKUP_CONTENTS), contents(&cluster).await?.join("\n") + "\n")?;
    }
    cluster.members.end().await;
    let mut tar = Command::new("tar");
    tar.args(["--owner=0", "--group=0", "--numeric-owner", "--sort=name", "-cvzf"]).arg(args.fixture.join(DATA));
    let files = output(tar.arg("-C").arg(&args.work).args(["m0", "m1", "m2"])).await?;
    let checkpoints = files.lines().filter(|file| file.ends_with(".whole") || file.ends_with(".changes"));
    let newest = checkpoints.filter_map(|file| file.rsplit('/').next()?.split('-').next()?.parse::<u64>().ok()).max();
    ensure!(
        newest.is_some_and(|index| (first_stage_end..=tail_start).contains(&index)),
        "the last checkpoint is not between entries {first_stage_end} and {tail_start}:\n{files}"
    );
    Ok(())
}

/// Writes enough entries for two checkpoints.
async fn fill(channel: &Channel) -> Result<()> {
    for n in 0..2 * CHECKPOINT_ENTRIES {
        let request = put(&format!("counter/{}", n % 4), &n.to_string());
        eventually("a put", async || Ok(KvClient::new(channel.clone()).put(request.clone()).await?)).await?;
    }
    Ok(())
}

async fn write_stage(cluster: &MixedCluster, (stage, lease): (&str, i64), keys_only: bool) -> Result<()> {
    let channel = cluster.connect(0).await?;
    let mut kv = KvClient::new(channel.clone());
    let write = |name: &str, value: &str| transfers::put(format!("{stage}/{name}"), value.into());
    let success = vec![write("empty", ""), write("deleted", "x"), write("bytes\0é", "\0\n\u{ff}")];
    kv.txn(pb::TxnRequest { success, ..Default::default() }).await?;
    kv.delete_range(pb::DeleteRangeRequest { key: format!("{stage}/deleted").into(), ..Default::default() }).await?;
    if keys_only {
        return Ok(());
    }
    LeaseClient::new(channel.clone()).lease_grant(pb::LeaseGrantRequest { id: lease, ttl: 86_400 }).await?;
    kv.put(pb::PutRequest { lease, ..put(&format!("{stage}/leased"), stage) }).await?;
    idempotent_put(&channel, (stage, lease)).await?;
    let headers = [("quorate-ack", "ALL"), ("quorate-on-timeout", "rollback")];
    kv.put(with_headers(put(&format!("{stage}/synchronous"), stage), &headers)?).await?;
    let register = quorate::WriteRegisterRequest { key: stage.to_owned().into(), value: stage.to_owned().into() };
    eventually("a register", async || Ok(RegisterClient::new(channel.clone()).write(register.clone()).await?)).await?;

    cluster.configure(&format!("participant/{stage}"), &cluster.members.endpoints().join(",")).await?;
    let share =
        |name| quorate::Share { participant: stage.into(), compare: Vec::new(), operations: vec![write(name, stage)] };
    let execute = quorate::ExecuteRequest { shares: vec![share("committed")], ..Default::default() };
    let committed = TransactionsClient::new(channel.clone()).execute(execute).await?.into_inner();
    // A transaction whose coordinator is unknown stays in doubt and keeps its key locked.
    let id = format!("abc.{}", committed.id.split_once('.').context("a transaction id begins with its coordinator")?.1);
    let mut participant = ParticipantClient::new(channel);
    let to = Some(participant.identify(quorate::IdentifyRequest::default()).await?.into_inner());
    let prepare = quorate::PrepareRequest { id, to, share: Some(share("in-doubt")), ..Default::default() };
    let vote = participant.prepare(prepare).await?.into_inner();
    ensure!(vote.yes, "the participant voted no: {}", vote.reason);
    Ok(())
}

async fn idempotent_put(channel: &Channel, (stage, lease): (&str, i64)) -> Result<i64> {
    let request =
        with_headers(put(&format!("{stage}/once"), stage), &[("quorate-request-id", &format!("{lease:x}.1"))])?;
    Ok(revision(&KvClient::new(channel.clone()).put(request).await?))
}

async fn all_keys(channel: &Channel, revision: i64) -> Result<Vec<KeyValue>, tonic::Status> {
    // A linearizable range would wait for the keys in doubt. Catch up by reading one other key, then read locally.
    let mut kv = KvClient::new(channel.clone());
    let one = pb::RangeRequest { key: "\0".into(), ..Default::default() };
    kv.range(one.clone()).await?;
    let range = pb::RangeRequest { range_end: "\0".into(), revision, serializable: true, ..one };
    Ok(kv.range(range).await?.into_inner().kvs)
}

fn describe(kv: &KeyValue) -> String {
    format!("{}={} lease={:x}", kv.key.escape_ascii(), kv.value.escape_ascii(), kv.lease)
}

/// Keys, values and leases, which every restore preserves.
pub(super) async fn contents(cluster: &MixedCluster) -> Result<Vec<String>> {
    Ok(all_keys(&cluster.connect(0).await?, 0).await?.iter().map(describe).collect())
}

/// Restores a backup into a new cluster and returns its contents.
pub(super) async fn restore_and_list(programs: &Path, file: &Path, dir: PathBuf) -> Result<Vec<String>> {
    let mut cluster = MixedCluster::launch(dir, 3, &[&node(programs, &[])]).await?;
    // Release 0.1 reports ready before it has a cluster version. It accepts a setting only once it has one.
    cluster.configure("synchronous", "").await?;
    cluster.backup(programs, "restore", file).await?;
    let restored = contents(&cluster).await;
    cluster.members.end().await;
    restored
}

/// The stored state as clients see it through one member.
async fn observe(cluster: &MixedCluster, at: usize, keys_only: bool) -> Result<Vec<String>> {
    let channel = cluster.connect(at).await?;
    let mut lines = Vec::new();
    for (label, revision) in [("key", 0), ("history", COMPACTED)] {
        for kv in all_keys(&channel, revision).await? {
            let KeyValue { create_revision, mod_revision, version, .. } = kv;
            lines.push(format!(
                "{label} {} create={create_revision} mod={mod_revision} version={version}",
                describe(&kv)
            ));
        }
    }
    lines.push(format!("compacted read {:?}", all_keys(&channel, COMPACTED - 1).await.map_err(|status| status.code())));
    let status = cluster.status(at).await?;
    lines.push(format!(
        "cluster {:x} incarnation={} revision={}",
        status.cluster_id, status.incarnation, status.revision
    ));
    lines.extend(status.members.iter().map(|member| format!("member {:x} {}", member.id, member.name)));
    lines.extend(status.settings.iter().map(|(name, value)| format!("setting {name}={value}")));
    if !keys_only {
        lines.extend(observe_patterns(&channel).await?);
    }
    lines.sort();
    Ok(lines)
}

async fn observe_patterns(channel: &Channel) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for (stage, id) in STAGES {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let lease = LeaseClient::new(channel.clone()).lease_time_to_live(request).await?.into_inner();
        lines.push(format!("lease {id:x} ttl={} keys={:?}", lease.granted_ttl, lease.keys));
        lines.push(format!("retry {stage} revision={}", idempotent_put(channel, (stage, id)).await?));
        let request = quorate::ReadRegisterRequest { key: stage.into() };
        let register = RegisterClient::new(channel.clone()).read(request).await?.into_inner();
        lines.push(format!(
            "register {stage}={:?} tag={:?}",
            register.value,
            register.tag.map(|t| (t.counter, t.nonce))
        ));
    }
    let request = quorate::ListTransactionsRequest { over: true, ..Default::default() };
    let list = TransactionsClient::new(channel.clone()).list(request).await?.into_inner();
    lines.extend(list.coordinated.iter().map(|tx| format!("transaction {} {}", tx.id, tx.state().as_str_name())));
    lines.extend(list.in_doubt.iter().map(|tx| format!("transaction {} in doubt, locks {:?}", tx.id, tx.keys)));
    Ok(lines)
}
