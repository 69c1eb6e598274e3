//! The cluster of a benchmark, and the CPU time and memory that it uses.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use quorate_testbed::{LOOPBACK, MemberPorts, OwnedProcess, TempCa, TestbedMember, free_port, initial_cluster};

use super::programs::BenchPrograms;

const FLAGS: [&str; 3] = ["--initial-cluster-state=new", "--heartbeat-interval=100", "--election-timeout=1000"];

#[derive(Debug)]
pub struct BenchCluster {
    pub members: Vec<TestbedMember>,
    /// The members' client URLs.
    pub endpoints: Vec<String>,
    _relay: Option<OwnedProcess>,
}

impl BenchCluster {
    /// Starts quorate-node or etcd, with the same flags. Data and logs go to `dir`.
    pub fn start(program: &Path, dir: &Path, size: u8, flags: &[&str]) -> Result<BenchCluster> {
        let member = |n| {
            let mut member = TestbedMember::new(program, dir, &format!("m{n}"), LOOPBACK, MemberPorts::free());
            member.serves_admin = false;
            member
        };
        BenchCluster::launch((0..size).map(member).collect(), None, dir, flags)
    }

    /// Starts three members of quorate-node or etcd. Their clients and peers must present a certificate signed by `ca`. If `wrapper` is
    /// not empty, each member runs under that command.
    pub fn with_mutual_tls(program: &Path, dir: &Path, ca: &TempCa, wrapper: &[&str]) -> Result<BenchCluster> {
        let member = |n| {
            let mut member = TestbedMember::new(program, dir, &format!("m{n}"), LOOPBACK, MemberPorts::free());
            member.serves_admin = false;
            member.set_scheme("https");
            member.peer_url = format!("https://{LOOPBACK}:{}", member.ports.peer);
            member.wrapper = wrapper.iter().map(|word| (*word).to_owned()).collect();
            member
        };
        let identity = ca.issue(&dir.file_name().unwrap_or_default().to_string_lossy());
        let flags = ["", "peer-"].map(|listener| {
            [
                format!("--{listener}cert-file={}", identity.cert.display()),
                format!("--{listener}key-file={}", identity.key.display()),
                format!("--{listener}trusted-ca-file={}", ca.ca().display()),
                format!("--{listener}client-cert-auth"),
            ]
        });
        let flags: Vec<&str> = flags.iter().flatten().map(String::as_str).collect();
        BenchCluster::launch((0..3).map(member).collect(), None, dir, &flags)
    }

    /// Starts quorate-node with an admin port.
    pub fn with_admin(program: &Path, dir: &Path, size: u8) -> Result<BenchCluster> {
        let member = |n| TestbedMember::new(program, dir, &format!("m{n}"), LOOPBACK, MemberPorts::free());
        BenchCluster::launch((0..size).map(member).collect(), None, dir, &[])
    }

    /// Starts the members `zone-a`, `zone-b` and so on, behind a relay that adds each member's one-way delay from `delays_us`.
    pub fn in_zones(programs: &BenchPrograms, dir: &Path, delays_us: &[u64], flags: &[&str]) -> Result<BenchCluster> {
        let (mut members, mut routes) = (Vec::new(), Vec::new());
        for (letter, delay_us) in ('a'..).zip(delays_us) {
            let (ports, relayed) = (MemberPorts::free(), format!("{LOOPBACK}:{}", free_port()));
            let mut member = TestbedMember::new(&programs.node(), dir, &format!("zone-{letter}"), LOOPBACK, ports);
            member.peer_url = format!("http://{relayed}");
            members.push(member);
            routes.push(format!("{relayed}={LOOPBACK}:{}={delay_us}", ports.peer));
        }
        let mut relay = Command::new(programs.e2e());
        relay.args(["relay", "--routes", &routes.join(",")]).stdin(Stdio::null());
        BenchCluster::launch(members, Some(OwnedProcess::spawn(&mut relay)?), dir, flags)
    }

    fn launch(
        mut members: Vec<TestbedMember>,
        relay: Option<OwnedProcess>,
        dir: &Path,
        flags: &[&str],
    ) -> Result<BenchCluster> {
        std::fs::create_dir_all(dir)?;
        let initial = initial_cluster(&members);
        for member in &mut members {
            member.set_flags(&initial, FLAGS.iter().chain(flags));
            member.spawn(|command| command)?;
        }
        let endpoints = members.iter().map(|member| member.client_url.clone()).collect();
        Ok(BenchCluster { members, endpoints, _relay: relay })
    }

    /// User and system time of all members so far, in microseconds.
    pub fn cpu_us(&self) -> Result<f64> {
        const TICKS_PER_SECOND: f64 = 100.0;
        let mut ticks = 0.0;
        for member in &self.members {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", member.pid()?))?;
            // After the command's closing parenthesis, utime and stime are the 12th and 13th fields.
            let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
            ticks += fields[11].parse::<f64>()? + fields[12].parse::<f64>()?;
        }
        Ok(ticks / TICKS_PER_SECOND * 1e6)
    }

    pub fn rss_mib(&self) -> Result<f64> {
        (0..self.members.len()).map(|member| self.member_rss_mib(member)).sum()
    }

    pub fn member_rss_mib(&self, member: usize) -> Result<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.members[member].pid()?))?;
        let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).context("no VmRSS")?;
        Ok(line.trim().trim_end_matches(" kB").parse::<f64>()? / 1024.0)
    }
}
