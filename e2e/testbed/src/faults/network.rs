//! Drops packets with iptables, between members that each have a network namespace on a bridge, or behind relays.
//!
//! Members are numbered across all clusters on the bridge. Clients can always reach every member.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::links::link_address;
use crate::command::run;

const BRIDGE: &str = "chaos0";
/// Timeout for a connection attempt across a cut link.
const CONNECT_SECONDS: &str = "0.5";

/// Members per cluster. Each cluster has its own /24 subnet.
pub const CLUSTER: usize = 3;

pub fn host(n: usize) -> String {
    format!("10.77.{}.{}", n / CLUSTER, 10 + n % CLUSTER)
}

fn namespace(n: usize) -> String {
    format!("m{n}")
}

/// Returns a wrapper command that starts a program in the namespace of member `n`.
pub fn wrapper(n: usize) -> Vec<String> {
    ["ip", "netns", "exec", &namespace(n)].map(str::to_owned).into()
}

/// A firewall rule that drops packets in one direction.
#[derive(Clone, Debug)]
pub struct Cut {
    /// The options that select the packets. The second word is an address or network, as iptables prints it.
    selector: String,
    /// The member whose namespace has the rule, or `None` for the namespace of this process.
    at: Option<usize>,
}

impl Cut {
    pub fn between(from: usize, at: usize) -> Cut {
        Cut { selector: format!("-s {}", host(from)), at: Some(at) }
    }

    /// Returns a rule that makes member `at` drop the packets from all members of `cluster`.
    pub fn from_cluster(cluster: usize, at: usize) -> Cut {
        Cut { selector: format!("-s 10.77.{cluster}.0/24"), at: Some(at) }
    }

    /// Returns the rules for both directions of the connections that member `from` opens to the relay of member `to`.
    pub fn relayed(from: usize, to: usize) -> [Cut; 2] {
        ["-s", "-d"].map(|side| Cut { selector: format!("{side} {} -i lo", link_address(from, to)), at: None })
    }

    /// Makes the rule drop only a random share of its packets.
    pub fn lossy(mut self, percent: u8) -> Cut {
        self.selector += &format!(" -m statistic --mode random --probability {}", f64::from(percent) / 100.0);
        self
    }

    async fn iptables(&self, options: &str) -> Result<String> {
        run(&format!("{} iptables -w {options}", self.at.map(wrapper).unwrap_or_default().join(" "))).await
    }
}

/// Applies the firewall rules for `time`. Returns how many of the rules dropped a packet.
pub async fn cut_for(time: Duration, cuts: &[Cut]) -> Result<usize> {
    cut(cuts).await?;
    tokio::time::sleep(time).await;
    let mut seen = 0;
    for cut in cuts {
        seen += usize::from(dropped(cut).await? > 0);
    }
    mend(cuts).await?;
    Ok(seen)
}

pub async fn cut(cuts: &[Cut]) -> Result<()> {
    for cut in cuts {
        cut.iptables(&format!("-A INPUT {} -j DROP", cut.selector)).await?;
    }
    Ok(())
}

pub async fn mend(cuts: &[Cut]) -> Result<()> {
    for cut in cuts {
        cut.iptables(&format!("-D INPUT {} -j DROP", cut.selector)).await?;
    }
    Ok(())
}

/// Returns the number of packets that the firewall rule has dropped.
async fn dropped(cut: &Cut) -> Result<u64> {
    let (listing, address) = (cut.iptables("-nvxL INPUT").await?, cut.selector.split(' ').nth(1));
    let line = listing.lines().find(|l| l.contains("DROP") && l.split_whitespace().any(|w| Some(w) == address));
    let packets = line.and_then(|l| l.split_whitespace().next()).with_context(|| format!("no rule of {cut:?}"))?;
    Ok(packets.parse()?)
}

/// Creates a network namespace with an address for each member, and a bridge that connects them.
pub async fn build(members: usize) -> Result<()> {
    run("ip link set lo up").await?;
    // Remove the namespaces and bridge of an earlier suite in this run.
    for line in run("ip netns list").await?.lines() {
        let name = line.split(' ').next().unwrap_or_default();
        // The kernel removes the devices of a deleted namespace later, so their names could still be in use below.
        run(&format!("ip link del {name}a")).await?;
        run(&format!("ip netns del {name}")).await?;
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
    self_test().await.context("self-test of the network faults")
}

/// Checks that a firewall rule drops only one sender's packets at one receiver, and only while the rule is installed.
async fn self_test() -> Result<()> {
    // `reaches` connects to a closed port, so a delivered packet causes an immediate reset. The command's exit code
    // distinguishes a reset from a timeout.
    ensure!(
        reaches(0, 1).await? && reaches(1, 0).await?,
        "the network namespaces cannot reach each other, although no fault is active"
    );
    let cuts = [Cut::between(0, 1)];
    cut(&cuts).await?;
    let (through, others) = (reaches(0, 1).await?, reaches(2, 1).await?);
    let count = dropped(&cuts[0]).await?;
    mend(&cuts).await?;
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
