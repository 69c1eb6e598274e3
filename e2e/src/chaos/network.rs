//! Network faults. Each member has its own network namespace on a bridge, and iptables drops packets at chosen
//! receivers.
//!
//! Each firewall rule blocks only one direction. Clients are attached to the bridge and can always reach every member,
//! so the test can verify that an isolated member never returns a wrong result.

use std::time::Duration;

use anyhow::{Result, ensure};
use fastrand::Rng;
use quorate_testbed::faults::network::{CLUSTER, Cut, build, cut, cut_for, mend};

use crate::chaos::{Campaign, ClassResult, Setting};
use crate::diagnosis::oracle::KnownFault;
use crate::members::{Home, Members};

const ROUNDS: u32 = 4;
/// The average duration of a fault, long enough for many elections.
const FAULT_MS: u64 = 2_500;
/// The packet loss rate. TCP connections survive this rate, although with many retransmissions.
const LOSS_PERCENT: u8 = 15;

pub async fn run_suite(setting: &Setting) -> Result<Vec<ClassResult>> {
    build(CLUSTER).await?;
    let homes = (0..CLUSTER).map(|n| Home::on_bridge(&setting.dir, n)).collect();
    let members = Members::new(setting.program(&["--snapshot-count", "2000"]), homes, &setting.dir)?;
    let mut campaign = Campaign::start(setting, members).await?;
    let body = classes(&mut campaign, setting).await;
    campaign.finish("net", body).await
}

async fn classes(campaign: &mut Campaign, setting: &Setting) -> Result<()> {
    let (rounds, mut rng) = (setting.rounds(ROUNDS), setting.rng(3));
    campaign
        .class("cut leader off", rounds, async |c, _| {
            let leader = c.members.led().await?;
            let others = [(leader + 1) % 3, (leader + 2) % 3];
            let cuts = others.map(|o| [Cut::between(o, leader), Cut::between(leader, o)]);
            cut_for_a_while(cuts.as_flattened(), &mut rng).await
        })
        .await?;
    campaign
        .class("leader cannot receive", rounds, async |c, _| {
            let leader = c.members.led().await?;
            let cuts = [(leader + 1) % 3, (leader + 2) % 3].map(|from| Cut::between(from, leader));
            cut_for_a_while(&cuts, &mut rng).await
        })
        .await?;
    campaign
        .class("leader cannot send", rounds, async |c, _| {
            let leader = c.members.led().await?;
            let cuts = [(leader + 1) % 3, (leader + 2) % 3].map(|at| Cut::between(leader, at));
            cut_for_a_while(&cuts, &mut rng).await
        })
        .await?;
    // Cut each of the six directed links in turn.
    campaign
        .class("one directed link", rounds.max(6), async |_, n| {
            let from = n as usize % 3;
            let at = (from + 1 + n as usize / 3 % 2) % 3;
            cut_for_a_while(&[Cut::between(from, at)], &mut rng).await
        })
        .await?;
    // Disconnect only one pair of members. The third member can still reach both. Depending on the round, the leader is
    // either in the pair or the third member.
    campaign
        .class("partial partition", rounds, async |_, n| {
            let (a, b) = (n as usize % 3, (n as usize + 1) % 3);
            cut_for_a_while(&[Cut::between(a, b), Cut::between(b, a)], &mut rng).await
        })
        .await?;
    campaign.class("cut until diagnosed", 3, async |c, n| cut_until_diagnosed(c, n as usize).await).await?;
    campaign
        .class("random loss", rounds, async |c, _| {
            let leader = c.members.led().await?;
            let (a, b) = ((leader + 1) % 3, (leader + 2) % 3);
            let lossy = |a, b| [Cut::between(a, b), Cut::between(b, a)].map(|cut| cut.lossy(LOSS_PERCENT));
            let busy = [lossy(a, leader), lossy(b, leader)];
            // The links between the followers are almost idle, so they need not lose a packet.
            let idle = lossy(a, b);
            cut(&idle).await?;
            let seen = cut_for_a_while(busy.as_flattened(), &mut rng).await;
            mend(&idle).await.and(seen)
        })
        .await
}

/// Drops the packets from one member to the next until every member reports that link.
async fn cut_until_diagnosed(campaign: &Campaign, from: usize) -> Result<u32> {
    let at = (from + 1) % CLUSTER;
    let (cuts, faults) = ([Cut::between(from, at)], [KnownFault::Link(from, at)]);
    cut(&cuts).await?;
    let diagnosed = futures::future::try_join_all((0..CLUSTER).map(|via| campaign.check_status(via, &faults))).await;
    mend(&cuts).await.and(diagnosed).map(|_| 1)
}

async fn cut_for_a_while(cuts: &[Cut], rng: &mut Rng) -> Result<u32> {
    let seen = cut_for(Duration::from_millis(FAULT_MS / 2 + rng.u64(..FAULT_MS)), cuts).await?;
    ensure!(seen == cuts.len(), "only {seen} of these firewall rules dropped a packet: {cuts:?}");
    Ok(u32::try_from(seen)?)
}
