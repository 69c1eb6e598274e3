//! Runs many members as plain processes, each on its own IP address. The program is controlled by JSON lines on
//! standard input. It takes the place of a container runtime and avoids the overhead of pods.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

/// The interval of readiness probes and of checks for exited processes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of a readiness probe.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
const CLIENT_PORT: u16 = 2379;

#[derive(Args, Debug, Clone)]
pub struct HostArgs {
    /// Path of the quorate-node binary
    #[arg(long, default_value = "/quorate-node")]
    node: PathBuf,
    /// Parent directory of the members' data directories
    #[arg(long, default_value = "/hosted")]
    dir: PathBuf,
}

/// A command, read as one line from standard input.
#[derive(Serialize, Deserialize, Debug, Clone)]
#[serde(rename_all = "camelCase")]
pub enum Order {
    /// Starts a member. `data` names its directory, which is reused when the member restarts.
    Start {
        id: String,
        data: String,
        address: String,
        arguments: Vec<String>,
    },
    Stop {
        id: String,
    },
    /// Sends SIGSTOP to a member. The kernel still accepts connections to the member, but the member never responds.
    Freeze {
        id: String,
    },
    Thaw {
        id: String,
    },
}

/// A change of a member's state, written as one line to standard output.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum HostReport {
    Ready { id: String },
    NotReady { id: String },
    Ended { id: String },
}

struct HostedMember {
    child: Child,
    address: String,
    is_ready: bool,
}

pub async fn run(args: HostArgs) -> Result<()> {
    let mut orders = BufReader::new(tokio::io::stdin()).lines();
    let mut members = BTreeMap::<String, HostedMember>::new();
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            line = orders.next_line() => match line? {
                Some(line) => obey(&args, &mut members, serde_json::from_str(&line).context(line)?)?,
                // End of input. The members are killed when their handles are dropped.
                None => return Ok(()),
            },
            _ = ticker.tick() => report_changes(&mut members).await?,
        }
    }
}

fn obey(args: &HostArgs, members: &mut BTreeMap<String, HostedMember>, order: Order) -> Result<()> {
    match order {
        Order::Start { id, data, address, arguments } => {
            let dir = args.dir.join(data);
            std::fs::create_dir_all(&dir)?;
            let log = std::fs::File::options().create(true).append(true).open(dir.join("log.txt"))?;
            let mut command = Command::new(&args.node);
            let own = arguments.into_iter().filter(|argument| !argument.starts_with("--data-dir="));
            command.args(own.map(|argument| argument.replace("0.0.0.0", &address)));
            command.arg("--data-dir").arg(dir.join("member")).args(["--log-segment-bytes", "1048576"]);
            // At the default interval, the audits of a hundred clusters and their DNS queries overload a two-core
            // machine.
            command.args(["--audit-interval", "2m"]);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).kill_on_drop(true);
            let child = command.spawn().with_context(|| format!("cannot start {}", args.node.display()))?;
            members.insert(id, HostedMember { child, address, is_ready: false });
        }
        Order::Stop { id } => signal(members, &id, rustix::process::Signal::TERM),
        Order::Freeze { id } => signal(members, &id, rustix::process::Signal::STOP),
        Order::Thaw { id } => signal(members, &id, rustix::process::Signal::CONT),
    }
    Ok(())
}

fn signal(members: &BTreeMap<String, HostedMember>, id: &str, signal: rustix::process::Signal) {
    let pid = members.get(id).and_then(|member| member.child.id()).and_then(|id| i32::try_from(id).ok());
    if let Some(pid) = pid.and_then(rustix::process::Pid::from_raw) {
        // The process may have exited already. The next poll reports the exit either way.
        let _ = rustix::process::kill_process(pid, signal);
    }
}

async fn report_changes(members: &mut BTreeMap<String, HostedMember>) -> Result<()> {
    let mut host_reports = Vec::new();
    for (id, member) in members.iter_mut() {
        if member.child.try_wait()?.is_some() {
            host_reports.push(HostReport::Ended { id: id.clone() });
        }
    }
    for gone in &host_reports {
        if let HostReport::Ended { id } = gone {
            members.remove(id);
        }
    }
    let asked = members.values().map(|member| is_ready(&member.address));
    let answers = futures::future::join_all(asked).await;
    for ((id, member), now) in members.iter_mut().zip(answers) {
        if now != member.is_ready {
            member.is_ready = now;
            let id = id.clone();
            host_reports.push(if now { HostReport::Ready { id } } else { HostReport::NotReady { id } });
        }
    }
    let mut out = tokio::io::stdout();
    for line in host_reports {
        out.write_all(format!("{}\n", serde_json::to_string(&line)?).as_bytes()).await?;
    }
    Ok(out.flush().await?)
}

/// Probes `/readyz`, as a kubelet would.
async fn is_ready(address: &str) -> bool {
    let asked = async {
        let mut stream = TcpStream::connect((address, CLIENT_PORT)).await.ok()?;
        stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: member\r\nConnection: close\r\n\r\n").await.ok()?;
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).await.ok()?;
        Some(answer == *b"HTTP/1.1 200")
    };
    tokio::time::timeout(ANSWER_LIMIT, asked).await.ok().flatten().unwrap_or_default()
}
