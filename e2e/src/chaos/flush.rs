//! Injects failing and hanging flushes.
//!
//! After a failed flush the state of the log is unknown, so the member must exit immediately without retrying. A flush
//! that hangs on one member must not delay clients, and a leader must also transfer leadership.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_testbed::command::tool;
use quorate_testbed::faults::SyscallEffect::{DelayBefore, FailAt};
use quorate_testbed::faults::SyscallFault;

use crate::chaos::{Campaign, ClassResult, Setting};
use crate::poll;

const ROUNDS: u32 = 5;
/// Timeout for the process to exit after a failed flush.
const END_LIMIT: Duration = Duration::from_secs(10);
/// How long a flush hangs.
const HANG: Duration = Duration::from_secs(6);
/// The longest allowed gap between acknowledged writes while the leader's flush hangs, which includes the transfer.
const STALL_GAP_MAX: Duration = Duration::from_millis(1_000);
/// The longest allowed gap between acknowledged writes while a follower's flush hangs.
const FOLLOWER_GAP_MAX: Duration = Duration::from_millis(500);

pub async fn run(setting: &Setting) -> Result<Vec<ClassResult>> {
    self_test(&setting.dir).await.context("self-test of failing flushes")?;
    let mut campaign = Campaign::on_loopback(setting, &["--snapshot-count", "2000"]).await?;
    let body = classes(&mut campaign, setting).await;
    campaign.finish("fsync", body).await
}

async fn classes(campaign: &mut Campaign, setting: &Setting) -> Result<()> {
    let rounds = setting.rounds(ROUNDS);
    for (name, offset) in [("flush fails on leader", 0), ("flush fails on follower", 1)] {
        campaign.class(name, rounds, async |c, _| fails(c, (c.members.led().await? + offset) % 3).await).await?;
    }
    campaign
        .class("flush hangs on leader", rounds, async |c, _| {
            let victim = c.members.led().await?;
            let gap = hangs(c, victim).await?;
            let now = c.members.led().await?;
            ensure!(now != victim, "the leader kept leadership while its flush hung");
            ensure!(gap <= STALL_GAP_MAX, "no write for {} ms", gap.as_millis());
            Ok(1)
        })
        .await?;
    campaign
        .class("flush hangs on follower", rounds, async |c, _| {
            let victim = (c.members.led().await? + 1) % 3;
            let gap = hangs(c, victim).await?;
            ensure!(
                gap <= FOLLOWER_GAP_MAX,
                "no write succeeded for {} ms, although only a follower's disk is slow",
                gap.as_millis()
            );
            Ok(1)
        })
        .await
}

async fn fails(campaign: &mut Campaign, victim: usize) -> Result<u32> {
    let trace = campaign.context.dir.join("trace");
    let member = &mut campaign.members.list[victim];
    let log_from = member.log_bytes();
    // Only one thread flushes these files, so the log gets exactly one error. The recorded end is left out, because the
    // member must write it again after a failure.
    let files = std::fs::read_dir(member.data_dir.join("log"))?.flatten().map(|entry| entry.path());
    let files = Vec::from_iter(files.filter(|file| !file.ends_with("end")));
    let tracer = SyscallFault::flushes(FailAt(1, "EIO")).attach_for(member.pid()?, &files, trace).await?;
    let status = member.ended(END_LIMIT).await.context("the member kept running after a failed flush")?;
    let lines = tracer.detach().await?;
    ensure!(!status.success(), "the member exited successfully after a failed flush");
    let seen = lines.iter().filter(|l| l.contains("(INJECTED)")).count();
    ensure!(seen > 0, "no flush error was injected");
    no_second_try(&lines)?;
    let said = member.log_since(log_from);
    ensure!(said.contains("os error 5"), "the member's log does not mention the I/O error: {}", member.log_tail(5));
    campaign.members.start(victim)?;
    Ok(u32::try_from(seen).unwrap_or(u32::MAX))
}

/// Checks that no thread flushes again after a failed flush.
fn no_second_try(lines: &[String]) -> Result<()> {
    for (at, failed) in lines.iter().enumerate().filter(|(_, l)| l.contains("(INJECTED)")) {
        let thread = failed.split_whitespace().next().unwrap_or_default();
        let again = lines[at + 1..].iter().find(|l| l.split_whitespace().next() == Some(thread) && l.contains("sync("));
        ensure!(
            again.is_none(),
            "the thread flushed again after a failed flush: {}",
            again.expect("this argument is evaluated only if a trace line matched")
        );
    }
    Ok(())
}

/// Delays a member's flushes. Returns the longest gap between acknowledged writes during the delay.
async fn hangs(campaign: &mut Campaign, victim: usize) -> Result<Duration> {
    let trace = campaign.context.dir.join("trace");
    let tracer = SyscallFault::flushes(DelayBefore(HANG)).attach(campaign.members.list[victim].pid()?, trace).await?;
    let seen = poll::until("a flush to hang", HANG, Duration::from_millis(10), async || {
        ensure!(tracer.lines().iter().any(|l| l.contains("sync(")), "no flush was called");
        Ok(())
    });
    // The hanging flush is already visible in the trace, because strace starts a call's trace line as soon as the call
    // begins.
    seen.await?;
    campaign.recorder().forget_gap();
    tokio::time::sleep(HANG * 5 / 6).await;
    let gap = campaign.recorder().take_gap();
    // Wait for the flush to return, because strace marks a call as delayed only at that point.
    tokio::time::sleep(HANG / 2).await;
    let lines = tracer.detach().await?;
    ensure!(lines.iter().any(|l| l.contains("(DELAYED)")), "no flush was delayed");
    Ok(gap)
}

/// Checks with `dd` that strace can inject flush errors and delays.
async fn self_test(dir: &Path) -> Result<()> {
    let file = dir.join("self-test");
    let dd = async |effect| {
        let (mut words, out) = (SyscallFault::flushes(effect).wrapper(), format!("of={}", file.display()));
        words.extend(["dd", "if=/dev/zero", &out, "count=1", "conv=fdatasync"].map(str::to_owned));
        let started = std::time::Instant::now();
        (tool(&words[0], &words[1..]).await, started.elapsed())
    };
    let (failed, _) = dd(FailAt(1, "EIO")).await;
    ensure!(
        failed.is_err_and(|e| e.to_string().contains("Input/output error")),
        "the injected flush error had no effect"
    );
    let (slow, took) = dd(DelayBefore(Duration::from_millis(300))).await;
    slow?;
    ensure!(took >= Duration::from_millis(300), "an injected delay of 300 ms took {} ms", took.as_millis());
    std::fs::remove_file(&file)?;
    eprintln!("    self-test: an injected error reached dd, and a delay of 300 ms took {} ms", took.as_millis());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::no_second_try;

    #[test]
    fn flush_retry_on_the_same_thread_is_detected() {
        let line = |thread: &str, rest: &str| format!("{thread} 1.0 {rest}");
        let failed = line("7", "fdatasync(9) = -1 EIO (Input/output error) (INJECTED)");
        let other = line("8", "fdatasync(9) = 0");
        assert!(no_second_try(&[failed.clone(), other]).is_ok());
        assert!(no_second_try(&[failed, line("7", "fdatasync(9) = 0")]).is_err());
    }
}
