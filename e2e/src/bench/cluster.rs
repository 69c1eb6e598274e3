//! Members as processes of this machine, on loopback, for as long as something is measured.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

/// Ports of one member, from its first one on.
const CLIENT: u16 = 0;
const PEER: u16 = 1;
const RELAY: u16 = 2;
const ADMIN: u16 = 3;
const PORTS: u16 = 10;

/// What is started.
#[derive(Debug)]
pub struct BenchSetup<'a> {
    pub program: &'a Path,
    /// For data and logs.
    pub dir: PathBuf,
    pub names: Vec<String>,
    pub base_port: u16,
    pub flags: &'a [&'a str],
    pub distance: Option<Distance<'a>>,
}

/// Members that do not share a machine in earnest; for quorate-node alone.
#[derive(Debug)]
pub struct Distance<'a> {
    /// quorate-e2e, which relays.
    pub relay: &'a Path,
    /// Of each member from all others, each way.
    pub delays_us: Vec<u64>,
}

/// Processes that end with this value.
#[derive(Debug, Default)]
struct Processes(Vec<Child>);

impl Drop for Processes {
    fn drop(&mut self) {
        for process in &mut self.0 {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

#[derive(Debug)]
pub struct BenchCluster {
    members: Processes,
    _relay: Processes,
    /// Client URLs.
    pub endpoints: Vec<String>,
    /// Where the first member listens for the operator, if it does.
    pub admin: String,
}

fn address(base: u16, member: usize, port: u16) -> String {
    let member = u16::try_from(member).expect("a cluster has few members");
    format!("127.0.0.1:{}", base + PORTS * member + port)
}

impl BenchCluster {
    /// Flags are those that etcd has as well, but where distance is asked for.
    pub fn start(setup: &BenchSetup<'_>) -> Result<BenchCluster> {
        let BenchSetup { program, dir, names, base_port, flags, distance } = setup;
        let url = |n: usize, port: u16| format!("http://{}", address(*base_port, n, port));
        let reached = if distance.is_some() { RELAY } else { PEER };
        let initial: Vec<_> = names.iter().enumerate().map(|(n, name)| format!("{name}={}", url(n, reached))).collect();
        let mut relay = Processes::default();
        if let Some(distance) = distance {
            relay.0.push(start_relay(distance, *base_port)?);
        }
        let mut members = Processes::default();
        for (n, name) in names.iter().enumerate() {
            let data = dir.join(name);
            std::fs::create_dir_all(&data)?;
            let log = std::fs::File::create(dir.join(format!("{name}.log")))?;
            let mut command = Command::new(program);
            command.args(["--name", name, "--data-dir"]).arg(&data);
            command.args(["--listen-client-urls", &url(n, CLIENT), "--advertise-client-urls", &url(n, CLIENT)]);
            command.args(["--listen-peer-urls", &url(n, PEER), "--initial-advertise-peer-urls", &url(n, reached)]);
            command.args(["--initial-cluster", &initial.join(","), "--initial-cluster-state", "new"]);
            command.args(["--heartbeat-interval", "100", "--election-timeout", "1000"]).args(*flags);
            if distance.is_some() {
                command.args(["--listen-admin-urls", &url(n, ADMIN)]);
            }
            members.0.push(command.stdout(log.try_clone()?).stderr(log).spawn().context("cannot start a member")?);
        }
        let endpoints = (0..names.len()).map(|n| url(n, CLIENT)).collect();
        Ok(BenchCluster { members, _relay: relay, endpoints, admin: url(0, ADMIN) })
    }

    /// User and system time of all members so far, in microseconds.
    pub fn cpu_us(&self) -> Result<f64> {
        const TICKS_PER_SECOND: f64 = 100.0;
        let mut ticks = 0.0;
        for member in &self.members.0 {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", member.id()))?;
            // Fields behind the command's closing parenthesis: utime and stime are the 12th and 13th.
            let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
            ticks += fields[11].parse::<f64>()? + fields[12].parse::<f64>()?;
        }
        Ok(ticks / TICKS_PER_SECOND * 1e6)
    }

    /// `signal` is an option of `kill`, such as `-STOP`.
    pub fn signal(&self, member: usize, signal: &str) -> Result<()> {
        super::programs::output(Command::new("kill").arg(signal).arg(self.members.0[member].id().to_string())).map(drop)
    }

    pub fn rss_mib(&self) -> Result<f64> {
        (0..self.members.0.len()).map(|member| self.member_rss_mib(member)).sum()
    }

    pub fn member_rss_mib(&self, member: usize) -> Result<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.members.0[member].id()))?;
        let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).context("no VmRSS")?;
        Ok(line.trim().trim_end_matches(" kB").parse::<f64>()? / 1024.0)
    }
}

fn start_relay(distance: &Distance<'_>, base_port: u16) -> Result<Child> {
    let route = |(n, delay_us): (usize, &u64)| {
        format!("{}={}={delay_us}", address(base_port, n, RELAY), address(base_port, n, PEER))
    };
    let routes: Vec<String> = distance.delays_us.iter().enumerate().map(route).collect();
    let mut command = Command::new(distance.relay);
    command.args(["relay", "--routes", &routes.join(",")]).stdin(Stdio::null());
    command.spawn().context("cannot start the relay")
}
