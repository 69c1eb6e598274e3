//! Flips bits in the files of a stopped member.
//!
//! After a restart, the member must either serve correct data (unaffected or repaired) or refuse to start with a clear
//! error. If it refuses, the test restores a copy of its data directory that was taken before the flip. Restoring that
//! copy is safe, because the member has sent no messages since the copy was taken. A member with a damaged register
//! file refuses only registers, so the test restores only those.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use quorate_testbed::command::tool;
use quorate_testbed::faults::volume::with_tmpfs;
use rustix::process::Signal;

use crate::chaos::load::ONCE_PREFIX;
use crate::chaos::{Campaign, ClassResult, Setting, judge};
use crate::diagnosis::oracle::KnownFault;
use crate::members::Members;
use crate::poll;
use crate::writer::read_all;

const ROUNDS: u32 = 50;
/// The log messages of a member that has halted, and of one that lacks data which no peer has.
const REFUSALS: [&str; 2] = ["this member has halted permanently", "no other member could give this member"];
const REGISTERS_REFUSAL: &str = "this member has stopped serving registers";
/// Number of rounds after which the cluster is replaced by a new one. This limits the accumulation of undetected damage
/// and the length of the client history.
const ROUNDS_PER_CLUSTER: u32 = 50;
const BITS_MAX: u64 = 3;
/// Timeout for a member to exit after a signal or after rejecting its data.
const END_LIMIT: Duration = Duration::from_secs(10);
/// Timeout for a restarted member to catch up or to reject its data.
const VERDICT_LIMIT: Duration = Duration::from_secs(20);
/// The percentage of bit flips that target the used part of a file, and not the preallocated zeros that follow it.
const USED_PERCENT: u64 = 90;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum FlipOutcome {
    Served,
    ServedWithoutRegisters,
    Refused,
}

pub async fn run(setting: &Setting) -> Result<Vec<ClassResult>> {
    self_test(&setting.dir)?;
    let total = setting.rounds(ROUNDS);
    let (mut rows, mut rng, mut done) = (Vec::new(), setting.rng(5), 0);
    let mut outcomes: BTreeMap<String, u32> = BTreeMap::new();
    while done < total {
        let rounds = ROUNDS_PER_CLUSTER.min(total - done);
        let part = Setting { dir: setting.dir.join(format!("from-{done}")), ..setting.clone() };
        std::fs::create_dir_all(&part.dir)?;
        // Use tmpfs, because every round copies a member's data directory.
        let (result, is_broken) = with_tmpfs(&part.dir, async {
            let result = some(&part, rounds, &mut rng, &mut outcomes).await;
            let is_broken = result.as_ref().map_or(true, |rows| rows.iter().any(|r| r.problem.is_some()));
            if is_broken {
                let to = setting.dir.join("broken");
                tool("cp", ["-a", "--sparse=always", &part.dir.to_string_lossy(), &to.to_string_lossy()]).await?;
            }
            Ok((result, is_broken))
        })
        .await?;
        merge(&mut rows, result?);
        done += rounds;
        if is_broken {
            break;
        }
    }
    let counted: Vec<String> = outcomes.iter().map(|(what, count)| format!("{what} {count}")).collect();
    if let Some(first) = rows.first_mut() {
        first.remark = counted.join(", ");
    }
    Ok(rows)
}

/// Adds the results of one cluster to the totals, matching the rows by fault class.
fn merge(rows: &mut Vec<ClassResult>, more: Vec<ClassResult>) {
    for row in more {
        match rows.iter_mut().find(|r| r.class == row.class) {
            Some(sum) => {
                sum.rounds += row.rounds;
                sum.faults += row.faults;
                sum.operations += row.operations;
                sum.worst_gap = sum.worst_gap.max(row.worst_gap);
                sum.problem = sum.problem.take().or(row.problem);
                sum.remark = row.remark;
            }
            None => rows.push(row),
        }
    }
}

async fn some(
    setting: &Setting,
    rounds: u32,
    rng: &mut Rng,
    outcomes: &mut BTreeMap<String, u32>,
) -> Result<Vec<ClassResult>> {
    let program = setting.program(&["--snapshot-count", "300", "--snapshot-catchup-entries", "100"]);
    let members = Members::on_loopback(program, &setting.dir, 0)?;
    let mut campaign = Campaign::start(setting, members).await?;
    let body = campaign.class("flipped bits", rounds, async |c, _| round(c, rng, outcomes).await).await;
    campaign.finish("flip", body).await
}

async fn round(campaign: &mut Campaign, rng: &mut Rng, outcomes: &mut BTreeMap<String, u32>) -> Result<u32> {
    let victim = rng.usize(..3);
    let kept = campaign.context.dir.join("kept");
    let data_dir = campaign.members.list[victim].data_dir.clone();
    campaign.members.list[victim].signal(if rng.bool() { Signal::KILL } else { Signal::TERM })?;
    campaign.members.list[victim].ended(END_LIMIT).await?;
    copy(&data_dir, &kept).await?;
    let mut files = Vec::new();
    let bits = 1 + rng.u64(..BITS_MAX);
    for _ in 0..bits {
        files.push(flip(&data_dir, rng, &campaign.context.dir.join("flips.log"))?);
    }
    let log_from = campaign.members.list[victim].log_bytes();
    campaign.members.start(victim)?;
    let outcome = verdict(campaign, victim, log_from).await.with_context(|| format!("flipped in {files:?}"))?;
    for file in &files {
        *outcomes.entry(format!("{} {outcome:?}", kind(file))).or_default() += 1;
    }
    if outcome == FlipOutcome::ServedWithoutRegisters {
        ensure!(files.iter().any(|file| file == "registers/registers"), "registers lost after flips in {files:?}");
        restore_registers(campaign, victim, &kept).await?;
    }
    if outcome == FlipOutcome::Refused {
        std::fs::remove_dir_all(&data_dir)?;
        std::fs::rename(&kept, &data_dir)?;
        campaign.members.start(victim)?;
    } else if campaign.members.list[victim].log_since(log_from).contains("does not vote for 50 s") {
        // The next round may stop the leader, and then needs this vote.
        tokio::time::sleep(Duration::from_secs(51)).await;
    }
    Ok(u32::try_from(bits)?)
}

/// Checks that the status reports the member's lost registers, and then restores them from the data directory `kept`.
async fn restore_registers(campaign: &mut Campaign, victim: usize, kept: &Path) -> Result<()> {
    campaign.check_status(victim, &[KnownFault::DamagedRegisters(victim)]).await?;
    let member = &mut campaign.members.list[victim];
    member.signal(Signal::TERM)?;
    member.ended(END_LIMIT).await?;
    copy(&kept.join("registers"), &member.data_dir.join("registers")).await?;
    campaign.members.start(victim)
}

/// Returns the file's category for the statistics, which is its path with the numbers replaced by placeholders.
fn kind(file: &str) -> String {
    let words = file.split(['/', '-', '.']).map(|w| if w.chars().any(|c| c.is_ascii_digit()) { "N" } else { w });
    words.collect::<Vec<_>>().join(".")
}

/// Waits until the member serves correct data or rejects its data directory.
async fn verdict(campaign: &mut Campaign, victim: usize, log_from: u64) -> Result<FlipOutcome> {
    let started = Instant::now();
    let mut last = anyhow::anyhow!("not polled yet");
    while started.elapsed() < VERDICT_LIMIT {
        let member = &mut campaign.members.list[victim];
        if let Some(status) = member.try_ended()? {
            let said = member.log_since(log_from);
            let reason = said.lines().rev().find(|l| l.contains("ERROR")).map(str::to_owned);
            ensure!(
                status.code() == Some(1) && reason.is_some(),
                "{} exited with {status} without logging an error: {}",
                member.name,
                member.log_tail(8)
            );
            eprintln!("      refused: {}", reason.unwrap_or_default().chars().take(220).collect::<String>());
            return Ok(FlipOutcome::Refused);
        }
        // Check the log for a halt, because a halted member does not exit. It keeps running only to report that it must
        // be replaced.
        if let Some(reason) =
            member.log_since(log_from).lines().find(|line| REFUSALS.iter().any(|text| line.contains(text)))
        {
            eprintln!("      refused: {}", reason.chars().take(220).collect::<String>());
            member.signal(Signal::KILL)?;
            member.ended(END_LIMIT).await?;
            return Ok(FlipOutcome::Refused);
        }
        match serves(campaign, victim).await {
            Ok(revision) => {
                same_everywhere(campaign, victim, revision).await?;
                let lacks_registers = campaign.members.list[victim].log_since(log_from).contains(REGISTERS_REFUSAL);
                return Ok(if lacks_registers { FlipOutcome::ServedWithoutRegisters } else { FlipOutcome::Served });
            }
            Err(error) => last = error,
        }
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    bail!(
        "the member neither served requests nor rejected its data directory within {} s: {last:#}",
        VERDICT_LIMIT.as_secs()
    )
}

/// Returns the member's revision. Fails unless the member follows the current leader and has caught up.
async fn serves(campaign: &Campaign, victim: usize) -> Result<i64> {
    let leader = campaign.members.leader().await?;
    let status = campaign.members.list[victim].status().await?;
    let reference = campaign.members.list[leader].status().await?;
    ensure!(
        status.leader == reference.leader,
        "the member follows {:x}, which is not the cluster's leader",
        status.leader
    );
    let revision = |s: &quorate_proto::etcdserverpb::StatusResponse| s.header.as_ref().map_or(0, |h| h.revision);
    // The leader's status was fetched later than the member's, so allow some lag.
    ensure!(
        revision(&status) > 1 && status.raft_applied_index + 200 > reference.raft_applied_index,
        "the member has not caught up"
    );
    Ok(revision(&status))
}

/// Compares the victim's local data at `revision` with another member's, then compares the hashes of all members.
async fn same_everywhere(campaign: &Campaign, victim: usize, revision: i64) -> Result<()> {
    let url = campaign.members.list[victim].client_url();
    let other = campaign.members.list[(victim + 1) % 3].client_url();
    for prefix in [ONCE_PREFIX, "r/"] {
        let own = read_all(&url, prefix, Some(revision)).await?.1;
        let right = poll::until(
            "the other members to reach the tested member's revision",
            END_LIMIT,
            Duration::from_millis(20),
            async || Ok(read_all(&other, prefix, Some(revision)).await?.1),
        );
        let right = right.await?;
        if let Some((got, want)) = own.iter().zip(&right).find(|(got, want)| got != want) {
            bail!("WRONG BYTES at revision {revision}: {got:?} instead of {want:?}");
        }
        ensure!(own.len() == right.len(), "WRONG BYTES: {} keys under {prefix}, not {}", own.len(), right.len());
    }
    poll::until(
        "all members to have the same hash at the tested revision",
        END_LIMIT,
        Duration::from_millis(20),
        async || judge::same_hashes(&campaign.members, revision).await,
    )
    .await
}

/// Copies a directory, replacing the destination.
async fn copy(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    tool("cp", ["-a", "--sparse=always", &from.to_string_lossy(), &to.to_string_lossy()]).await?;
    Ok(())
}

/// Flips one bit in a random file under `dir`. Returns the file's relative path.
fn flip(dir: &Path, rng: &mut Rng, log: &Path) -> Result<String> {
    let mut files = Vec::new();
    collect(dir, &mut files)?;
    ensure!(!files.is_empty(), "{} holds no file", dir.display());
    let path = &files[rng.usize(..files.len())];
    let mut bytes = std::fs::read(path)?;
    let used = bytes.iter().rposition(|b| *b != 0).map_or(bytes.len(), |at| at + 1);
    let within = if rng.u64(..100) < USED_PERCENT { used } else { bytes.len() };
    let (at, bit) = (rng.usize(..within), rng.u64(..8));
    let before = bytes[at];
    bytes[at] ^= 1 << bit;
    let shown = path.strip_prefix(dir).unwrap_or(path).display().to_string();
    // Write only that byte, so that the file stays sparse.
    std::os::unix::fs::FileExt::write_all_at(
        &std::fs::OpenOptions::new().write(true).open(path)?,
        &bytes[at..=at],
        at as u64,
    )?;
    let now = std::fs::read(path)?;
    ensure!(now[at] != before, "the flip in {shown} had no effect");
    let mut log = std::fs::OpenOptions::new().create(true).append(true).open(log)?;
    writeln!(log, "{} byte {at} of {used} used, bit {bit}: {before:#04x} to {:#04x}", path.display(), now[at])?;
    Ok(shown)
}

fn collect(dir: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else if path.metadata()?.len() > 0 {
            files.push(path);
        }
    }
    files.sort();
    Ok(())
}

/// Checks that `flip` changes exactly one bit.
fn self_test(dir: &Path) -> Result<()> {
    let probe = dir.join("self-test");
    std::fs::create_dir_all(&probe)?;
    let before = vec![0x5a_u8; 8192];
    std::fs::write(probe.join("file"), &before)?;
    flip(&probe, &mut Rng::with_seed(1), &dir.join("self-test.log"))?;
    let after = std::fs::read(probe.join("file"))?;
    let bits: u32 = before.iter().zip(&after).map(|(a, b)| (a ^ b).count_ones()).sum();
    ensure!(bits == 1 && before.len() == after.len(), "a flip changed {bits} bits");
    std::fs::remove_dir_all(&probe)?;
    eprintln!("    self-test: a flip changed 1 bit of {}", before.len() * 8);
    Ok(())
}
