//! A cluster on loopback for Cargo tests. Every function panics on failure.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::{LOOPBACK, MemberPorts, TempCa, TestbedMember, free_port, initial_cluster, program, wait_for};

/// Long Raft timeouts, so that CPU contention on a busy machine does not trigger an election.
const TIMEOUTS: [&str; 2] = ["--election-timeout=1000", "--heartbeat-interval=100"];

/// A test cluster on loopback. Dropping it kills the members and deletes their data.
#[derive(Debug)]
pub struct Testbed {
    pub members: Vec<TestbedMember>,
    dir: TempDir,
}

impl Testbed {
    /// A flag that makes log segments small. A member writes two log segments in full when it first starts. At the
    /// default size, those writes delay the flushes of concurrent tests enough to cause leader changes.
    pub const SMALL_LOG: &str = "--log-segment-bytes=8388608";

    /// A flag that lets a new cluster serve at once. Test members get unused ports, so no predecessor can object.
    pub const NO_OBJECTIONS: &str = "--objection-timeout=0s";

    /// Starts a cluster with extra member flags and waits until it is ready.
    pub fn start(size: usize, flags: &[&str]) -> Testbed {
        Testbed::configure(size, "http", flags).launch()
    }

    /// Like [`Testbed::start`], with a client port that requires a certificate from `test_ca`.
    pub fn start_tls(size: usize, test_ca: &TempCa, flags: &[&str]) -> Testbed {
        let server = test_ca.issue("server");
        let tls = [("cert-file", server.cert), ("key-file", server.key), ("trusted-ca-file", test_ca.ca())]
            .map(|(flag, path)| format!("--{flag}={}", path.display()));
        let flags = [&tls.each_ref().map(String::as_str)[..], &["--client-cert-auth"], flags].concat();
        Testbed::configure(size, "https", &flags).launch()
    }

    /// Allocates ports and directories without starting any member. `scheme` is the scheme of the client URLs.
    pub fn configure(size: usize, scheme: &str, extra: &[&str]) -> Testbed {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let member = |index| {
            let ports = MemberPorts { metrics: Some(free_port()), ..MemberPorts::free() };
            TestbedMember::new(&program("quorate-node"), dir.path(), &format!("m{index}"), LOOPBACK, ports)
        };
        let mut members: Vec<TestbedMember> = (0..size).map(member).collect();
        let initial = initial_cluster(&members);
        for member in &mut members {
            member.client_url = member.client_url.replacen("http", scheme, 1);
            member
                .set_flags(&initial, TIMEOUTS.iter().chain(&[Testbed::SMALL_LOG, Testbed::NO_OBJECTIONS]).chain(extra));
        }
        Testbed { members, dir }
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
        self.spawn(|command| command).expect("the member starts");
    }

    pub fn wait_ready(&mut self) {
        assert!(self.is_started(), "the member is not running");
        wait_for("a member to be ready", || {
            assert_eq!(self.try_ended().expect("its status"), None, "the member exited");
            self.get("/readyz")
        });
    }

    pub fn freeze(&self) {
        self.signal(Signal::STOP).expect("the member is paused");
    }

    pub fn resume(&self) {
        self.signal(Signal::CONT).expect("the member continues");
    }

    /// The body of a successful GET on the metrics port.
    pub fn get(&self, path: &str) -> Option<String> {
        let mut socket = TcpStream::connect((LOOPBACK, self.ports.metrics.expect("a metrics port"))).ok()?;
        socket.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
        socket.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
        let mut response = String::new();
        socket.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        (head.split(' ').nth(1) == Some("200")).then(|| body.to_owned())
    }

    /// Waits for the newest cluster version. If a member starts late, the cluster begins at the previous one. It would
    /// stay there if the test stopped a member before the version was raised.
    fn wait_for_version(&self) {
        if !self.flags.iter().any(|flag| flag.starts_with("--max-cluster-version")) {
            let is_newest = |page: &String| {
                let field = |name: &str| page.split_once(&format!(r#""{name}":""#))?.1.split('"').next();
                field("quorate").and_then(|release| release.rsplit_once('.')).map(|(minor, _)| minor)
                    == field("quorateCluster")
            };
            wait_for("the cluster version to be raised", || self.get("/version").filter(is_newest));
        }
    }
}
