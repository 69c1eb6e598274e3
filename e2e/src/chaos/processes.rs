//! Suites that kill and pause member processes.

use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use anyhow::{Result, ensure};
use fastrand::Rng;
use rustix::process::Signal;

use crate::chaos::{Campaign, ClassResult, Setting};
use crate::diagnosis::oracle::KnownFault;
use crate::members::Members;
use crate::poll;

const KILL_ROUNDS: u32 = 10;
const STOP_ROUNDS: u32 = 5;
/// Maximum downtime of a killed member. With this value, some restarts happen before a new leader is elected and some
/// after.
const AWAY_MS_MAX: u64 = 800;
/// Maximum time that a member is paused. The longer pauses outlast an election.
const PAUSED_MS_MAX: u64 = 3_000;
/// Timeout for a signal to take effect.
const SIGNAL_LIMIT: Duration = Duration::from_secs(2);

pub async fn kill(setting: &Setting) -> Result<Vec<ClassResult>> {
    let mut campaign = Campaign::on_loopback(setting, &["--snapshot-count", "2000"]).await?;
    let (rounds, mut rng) = (setting.rounds(KILL_ROUNDS), setting.rng(1));
    let body = async {
        campaign
            .class("kill leader", rounds, async |c, _| {
                let victim = c.members.led().await?;
                kill_some(c, &[victim], &mut rng).await
            })
            .await?;
        campaign
            .class("kill follower", rounds, async |c, _| {
                let victim = (c.members.led().await? + 1) % 3;
                kill_some(c, &[victim], &mut rng).await
            })
            .await?;
        campaign
            .class("kill until diagnosed", 1, async |c, _| {
                let victim = c.members.led().await?;
                c.members.list[victim].kill().await?;
                c.check_status((victim + 1) % 3, &[KnownFault::Down(victim)]).await?;
                c.members.start_missing().map(|()| 1)
            })
            .await?;
        campaign.class("kill all", rounds, async |c, _| kill_some(c, &[0, 1, 2], &mut rng).await).await
    };
    let body = body.await;
    campaign.finish("kill", body).await
}

async fn kill_some(campaign: &mut Campaign, victims: &[usize], rng: &mut Rng) -> Result<u32> {
    // Send the signal to all selected members before reaping any of them, so that no member has time to react to
    // another's exit.
    for &victim in victims {
        campaign.members.list[victim].signal(Signal::KILL)?;
    }
    let mut seen = 0;
    for &victim in victims {
        let status = campaign.members.list[victim].ended(SIGNAL_LIMIT).await?;
        ensure!(status.signal() == Some(9), "the member exited with {status}, not from SIGKILL");
        seen += 1;
    }
    tokio::time::sleep(Duration::from_millis(rng.u64(..AWAY_MS_MAX))).await;
    campaign.members.start_missing()?;
    Ok(seen)
}

pub async fn stop(setting: &Setting) -> Result<Vec<ClassResult>> {
    let mut campaign = Campaign::on_loopback(setting, &["--snapshot-count", "2000"]).await?;
    let (rounds, mut rng) = (setting.rounds(STOP_ROUNDS), setting.rng(2));
    let body = async {
        campaign
            .class("stop leader", rounds, async |c, _| {
                let victim = c.members.led().await?;
                pause(&c.members, victim, &mut rng).await?;
                Ok(1)
            })
            .await?;
        campaign
            .class("stop until diagnosed", 1, async |c, _| {
                let victim = c.members.led().await?;
                c.members.list[victim].signal(Signal::STOP)?;
                let diagnosed = c.check_status((victim + 1) % 3, &[KnownFault::Down(victim)]).await;
                c.members.list[victim].signal(Signal::CONT).and(diagnosed).map(|()| 1)
            })
            .await?;
        campaign
            .class("stop follower", rounds, async |c, _| {
                let victim = (c.members.led().await? + 1) % 3;
                pause(&c.members, victim, &mut rng).await?;
                Ok(1)
            })
            .await
    };
    let body = body.await;
    campaign.finish("stop", body).await
}

pub async fn pause(members: &Members, victim: usize, rng: &mut Rng) -> Result<()> {
    let member = &members.list[victim];
    member.signal(Signal::STOP)?;
    poll::until("the process to be stopped", SIGNAL_LIMIT, Duration::from_millis(1), async || {
        let state = member.state()?;
        ensure!(state == 'T', "its state is {state}");
        Ok(())
    })
    .await?;
    tokio::time::sleep(Duration::from_millis(100 + rng.u64(..PAUSED_MS_MAX))).await;
    let state = member.state()?;
    ensure!(state == 'T', "the paused process resumed without SIGCONT: its state is {state}");
    member.signal(Signal::CONT)
}
