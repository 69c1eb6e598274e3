//! Network faults. Each member has its own network namespace on a bridge, and iptables drops packets at chosen
//! receivers.
//!
//! Each firewall rule blocks only one direction. Clients are attached to the bridge and can always reach every member,
//! so the test can verify that an isolated member never returns a wrong result.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;

use crate::chaos::members::{Home, Members};
use crate::chaos::rig::{run, tool};
use crate::chaos::{Campaign, ClassResult, Setting};
use crate::diagnosis::oracle::KnownFault;

const ROUNDS: u32 = 4;
/// The average duration of a fault, long enough for many elections.
const FAULT_MS: u64 = 2_500;
/// The packet loss rate. TCP connections survive this rate, although with many retransmissions.
const LOSS: &str = "0.15";
const BRIDGE: &str = "chaos0";
/// Timeout for a connection attempt across a cut link.
const CONNECT_SECONDS: &str = "0.5";

/// Members per cluster. Each cluster has its own /24 subnet.
const CLUSTER: usize = 3;

fn host(n: usize) -> String {
    format!("10.77.{}.{}", n / CLUSTER, 10 + n % CLUSTER)
}

fn namespace(n: usize) -> String {
    format!("m{n}")
}

/// Returns the data directory and network location of member `n`. Members are numbered across all clusters on the
/// network.
pub fn home(dir: &Path, n: usize) -> Home {
    Home { data_dir: dir.join(namespace(n)), host: host(n), port_offset: 0, namespace: Some(namespace(n)) }
}

/// A firewall rule on one member that drops the packets from one source.
#[derive(Clone, Debug)]
pub struct Cut {
    /// The source address or network, as iptables prints it.
    from: String,
    at: usize,
}

impl Cut {
    pub fn between(from: usize, at: usize) -> Cut {
        Cut { from: host(from), at }
    }

    /// Returns a rule that makes member `at` drop the packets from all members of `cluster`.
    pub fn from_cluster(cluster: usize, at: usize) -> Cut {
        Cut { from: format!("10.77.{cluster}.0/24"), at }
    }
}

pub async fn run_suite(setting: &Setting) -> Result<Vec<ClassResult>> {
    build(CLUSTER).await?;
    self_test().await.context("self-test of the network faults")?;
    let homes = (0..CLUSTER).map(|n| home(&setting.dir, n)).collect();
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
            cut_for_a_while(cuts.as_flattened(), &[], &mut rng).await
        })
        .await?;
    campaign
        .class("leader cannot receive", rounds, async |c, _| {
            let leader = c.members.led().await?;
            let cuts = [(leader + 1) % 3, (leader + 2) % 3].map(|from| Cut::between(from, leader));
            cut_for_a_while(&cuts, &[], &mut rng).await
        })
        .await?;
    campaign
        .class("leader cannot send", rounds, async |c, _| {
            let leader = c.members.led().await?;
            let cuts = [(leader + 1) % 3, (leader + 2) % 3].map(|at| Cut::between(leader, at));
            cut_for_a_while(&cuts, &[], &mut rng).await
        })
        .await?;
    // Cut each of the six directed links in turn.
    campaign
        .class("one directed link", rounds.max(6), async |_, n| {
            let from = n as usize % 3;
            let at = (from + 1 + n as usize / 3 % 2) % 3;
            cut_for_a_while(&[Cut::between(from, at)], &[], &mut rng).await
        })
        .await?;
    // Disconnect only one pair of members. The third member can still reach both. Depending on the round, the leader is
    // either in the pair or the third member.
    campaign
        .class("partial partition", rounds, async |_, n| {
            let (a, b) = (n as usize % 3, (n as usize + 1) % 3);
            cut_for_a_while(&[Cut::between(a, b), Cut::between(b, a)], &[], &mut rng).await
        })
        .await?;
    campaign.class("cut until diagnosed", 3, async |c, n| cut_until_diagnosed(c, n as usize).await).await?;
    let loss = ["-m", "statistic", "--mode", "random", "--probability", LOSS];
    campaign
        .class("random loss", rounds, async |c, _| {
            let leader = c.members.led().await?;
            let (a, b) = ((leader + 1) % 3, (leader + 2) % 3);
            let busy = [a, b].map(|follower| [Cut::between(follower, leader), Cut::between(leader, follower)]);
            // The links between the followers are almost idle, so they need not lose a packet.
            let idle = [Cut::between(a, b), Cut::between(b, a)];
            cut(&idle, &loss).await?;
            let seen = cut_for_a_while(busy.as_flattened(), &loss, &mut rng).await;
            mend(&idle, &loss).await.and(seen)
        })
        .await
}

/// Drops the packets from one member to the next until every member reports that link.
async fn cut_until_diagnosed(campaign: &Campaign, from: usize) -> Result<u32> {
    let at = (from + 1) % CLUSTER;
    let (cuts, faults) = ([Cut::between(from, at)], [KnownFault::Link(from, at)]);
    cut(&cuts, &[]).await?;
    let diagnosed = futures::future::try_join_all((0..CLUSTER).map(|via| campaign.check_status(via, &faults))).await;
    mend(&cuts, &[]).await.and(diagnosed).map(|_| 1)
}

async fn cut_for_a_while(cuts: &[Cut], condition: &[&str], rng: &mut Rng) -> Result<u32> {
    let seen = cut_for(Duration::from_millis(FAULT_MS / 2 + rng.u64(..FAULT_MS)), cuts, condition).await?;
    ensure!(seen == cuts.len(), "only {seen} of these firewall rules dropped a packet: {cuts:?}");
    Ok(u32::try_from(seen)?)
}

/// Applies the firewall rules for `time`. Returns how many of the rules dropped a packet.
pub async fn cut_for(time: Duration, cuts: &[Cut], condition: &[&str]) -> Result<usize> {
    cut(cuts, condition).await?;
    tokio::time::sleep(time).await;
    let mut seen = 0;
    for cut in cuts {
        seen += usize::from(dropped(cut).await? > 0);
    }
    mend(cuts, condition).await?;
    Ok(seen)
}

pub async fn cut(cuts: &[Cut], condition: &[&str]) -> Result<()> {
    for cut in cuts {
        rule("-A", cut, condition).await?;
    }
    Ok(())
}

pub async fn mend(cuts: &[Cut], condition: &[&str]) -> Result<()> {
    for cut in cuts {
        rule("-D", cut, condition).await?;
    }
    Ok(())
}

async fn rule(action: &str, cut: &Cut, condition: &[&str]) -> Result<()> {
    let namespace = namespace(cut.at);
    let mut args = vec!["netns", "exec", &namespace, "iptables", "-w", action, "INPUT", "-s", &cut.from];
    args.extend(condition);
    args.extend(["-j", "DROP"]);
    tool("ip", args).await.map(drop)
}

/// Returns the number of packets that the firewall rule has dropped.
async fn dropped(cut: &Cut) -> Result<u64> {
    let listing = run(&format!("ip netns exec {} iptables -w -nvxL INPUT", namespace(cut.at))).await?;
    let line = listing.lines().find(|l| l.contains("DROP") && l.split_whitespace().any(|w| w == cut.from));
    let packets = line.and_then(|l| l.split_whitespace().next()).with_context(|| format!("no rule of {cut:?}"))?;
    Ok(packets.parse()?)
}

/// Creates a network namespace with an address for each member, and a bridge that connects them.
pub async fn build(members: usize) -> Result<()> {
    run("ip link set lo up").await?;
    // Remove the namespaces and bridge of an earlier suite in this run.
    for line in run("ip netns list").await?.lines() {
        run(&format!("ip netns del {}", line.split(' ').next().unwrap_or_default())).await?;
    }
    if run("ip link show").await?.contains(BRIDGE) {
        run(&format!("ip link del {BRIDGE}")).await?;
    }
    run(&format!("ip link add {BRIDGE} type bridge")).await.context("no permission to create network devices")?;
    run(&format!("ip addr add 10.77.255.1/16 dev {BRIDGE}")).await?;
    run(&format!("ip link set {BRIDGE} up")).await?;
    for n in 0..members {
        let (name, host) = (namespace(n), host(n));
        run(&format!("ip netns add {name}")).await?;
        run(&format!("ip link add {name}a type veth peer name eth0 netns {name}")).await?;
        run(&format!("ip link set {name}a master {BRIDGE} up")).await?;
        run(&format!("ip -n {name} link set lo up")).await?;
        run(&format!("ip -n {name} addr add {host}/16 dev eth0")).await?;
        run(&format!("ip -n {name} link set eth0 up")).await?;
    }
    Ok(())
}

/// Checks that a firewall rule drops only one sender's packets at one receiver, and only while the rule is installed.
pub async fn self_test() -> Result<()> {
    // `reaches` connects to a closed port, so a delivered packet causes an immediate reset. The command's exit code
    // distinguishes a reset from a timeout.
    ensure!(
        reaches(0, 1).await? && reaches(1, 0).await?,
        "the network namespaces cannot reach each other, although no fault is active"
    );
    let cut = Cut::between(0, 1);
    rule("-A", &cut, &[]).await?;
    let (through, others) = (reaches(0, 1).await?, reaches(2, 1).await?);
    let count = dropped(&cut).await?;
    rule("-D", &cut, &[]).await?;
    ensure!(!through && count > 0, "packets pass the cut ({count} dropped)");
    ensure!(others, "the partition rule also drops packets from other senders");
    ensure!(reaches(0, 1).await?, "packets are still dropped after the partition was removed");
    eprintln!(
        "    self-test: a partition rule dropped {count} packet(s) from one sender to one receiver; none were dropped without it"
    );
    Ok(())
}

/// Whether a connection attempt from one member to another gets any response, including a reset.
async fn reaches(from: usize, to: usize) -> Result<bool> {
    let script = format!("exec 3<>/dev/tcp/{}/9", host(to));
    let name = namespace(from);
    let args = ["netns", "exec", &name, "timeout", CONNECT_SECONDS, "bash", "-c", &script];
    let output = tokio::process::Command::new("ip").args(args).output().await?;
    // The `timeout` command exits with 124 if there was no response. If the connection was refused, the exit code is 1.
    Ok(output.status.code() != Some(124))
}
