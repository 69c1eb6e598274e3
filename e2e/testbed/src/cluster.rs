//! A cluster of member processes on loopback.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::{TestAuthority, free_port, program, wait_for};

/// Dropping it kills the members and deletes their data.
#[derive(Debug)]
pub struct Testbed {
    pub members: Vec<TestbedMember>,
    dir: TempDir,
}

#[derive(Debug)]
pub struct TestbedMember {
    pub client_url: String,
    pub admin_url: String,
    pub data_dir: PathBuf,
    /// The program and flags of the next start.
    pub program: PathBuf,
    pub flags: Vec<String>,
    metrics_port: u16,
    child: Option<Child>,
}

impl Testbed {
    /// Starts a cluster with extra member flags and waits until it is ready.
    pub fn start(size: usize, flags: &[&str]) -> Testbed {
        Testbed::configure(size, "http", flags).launch()
    }

    /// Like [`Testbed::start`], with a client port that requires a certificate from `authority`.
    pub fn start_tls(size: usize, authority: &TestAuthority, flags: &[&str]) -> Testbed {
        let server = authority.issue("server");
        let tls = [("cert-file", server.cert), ("key-file", server.key), ("trusted-ca-file", authority.ca())]
            .map(|(flag, path)| format!("--{flag}={}", path.display()));
        let flags = [&tls.each_ref().map(String::as_str)[..], &["--client-cert-auth"], flags].concat();
        Testbed::configure(size, "https", &flags).launch()
    }

    /// Allocates ports and directories without starting any member. `scheme` is that of the client URLs.
    pub fn configure(size: usize, scheme: &str, extra: &[&str]) -> Testbed {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let url = |scheme: &str| format!("{scheme}://127.0.0.1:{}", free_port());
        let peers: Vec<String> = (0..size).map(|_| url("http")).collect();
        let initial: Vec<String> = peers.iter().enumerate().map(|(index, peer)| format!("m{index}={peer}")).collect();
        let member = |(index, peer): (usize, &String)| {
            let (client_url, admin_url, metrics_port) = (url(scheme), url("http"), free_port());
            let mut flags = vec![
                format!("--name=m{index}"),
                format!("--initial-cluster={}", initial.join(",")),
                format!("--listen-peer-urls={peer}"),
                format!("--initial-advertise-peer-urls={peer}"),
                format!("--listen-client-urls={client_url}"),
                format!("--advertise-client-urls={client_url}"),
                format!("--listen-admin-urls={admin_url}"),
                format!("--listen-metrics-urls=http://127.0.0.1:{metrics_port}"),
                // Waiting for a CPU on a busy machine must not start an election.
                "--election-timeout=1000".to_owned(),
                "--heartbeat-interval=100".to_owned(),
            ];
            flags.extend(extra.iter().map(|flag| (*flag).to_owned()));
            let (data_dir, program) = (dir.path().join(format!("m{index}")), program("quorate-node"));
            TestbedMember { client_url, admin_url, data_dir, program, flags, metrics_port, child: None }
        };
        Testbed { members: peers.iter().enumerate().map(member).collect(), dir }
    }

    /// Starts all members and waits until they are ready.
    pub fn launch(mut self) -> Testbed {
        self.members.iter_mut().for_each(TestbedMember::start);
        self.members.iter_mut().for_each(TestbedMember::wait_ready);
        if self.members.len() > 1 {
            self.members.iter().for_each(TestbedMember::wait_for_version);
        }
        self
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_url.clone()).collect()
    }

    /// A directory for the test's own files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Waits for a leader and returns its position in `members`.
    pub fn leader(&self) -> usize {
        let leads = |member: &TestbedMember| {
            member.get("/metrics").is_some_and(|page| page.lines().any(|line| line == "etcd_server_is_leader 1"))
        };
        wait_for("a leader", || self.members.iter().position(leads))
    }
}

impl TestbedMember {
    pub fn start(&mut self) {
        assert!(self.child.is_none(), "the member is already running");
        let log = File::options().create(true).append(true).open(self.log_path()).expect("a log file");
        let mut command = Command::new(&self.program);
        command.arg("--data-dir").arg(&self.data_dir).args(&self.flags);
        self.child = Some(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().expect("a member"));
    }

    pub fn wait_ready(&mut self) {
        wait_for("a member to be ready", || {
            let exit = self.child.as_mut().expect("a started member").try_wait().expect("its status");
            assert_eq!(exit, None, "the member exited");
            self.get("/readyz")
        });
    }

    /// Sends SIGKILL, if the member is running.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Both fail only if the process is already gone.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn freeze(&self) {
        self.signal(Signal::STOP);
    }

    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// The body of a successful GET on the metrics port.
    pub fn get(&self, path: &str) -> Option<String> {
        let mut socket = TcpStream::connect(("127.0.0.1", self.metrics_port)).ok()?;
        socket.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
        socket.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
        let mut response = String::new();
        socket.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        (head.split(' ').nth(1) == Some("200")).then(|| body.to_owned())
    }

    /// A cluster with a late member begins at version 0.1, and stays there if a member stops before the version rises.
    fn wait_for_version(&self) {
        if !self.flags.iter().any(|flag| flag.starts_with("--max-cluster-version")) {
            let has_risen = |page: &String| {
                ["0.0", "0.1"].iter().all(|old| !page.contains(&format!(r#""quorateCluster":"{old}""#)))
            };
            wait_for("the cluster version to rise", || self.get("/version").filter(has_risen));
        }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.child.as_ref().expect("a running member")), signal).expect("a signal");
    }

    fn log_path(&self) -> PathBuf {
        self.data_dir.with_extension("log")
    }
}

impl Drop for TestbedMember {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("end of the log of {}:\n{}", self.client_url, lines[lines.len().saturating_sub(15)..].join("\n"));
        }
    }
}
