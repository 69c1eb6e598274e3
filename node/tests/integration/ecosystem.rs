//! Unmodified third-party programs, while members fail. `cargo xtask test ecosystem` installs them and runs these
//! tests.
#![allow(clippy::unwrap_used, reason = "a test may fail by panicking, in its helpers too")]

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate_testbed::postgres::{as_server, give_to_server, output};
use quorate_testbed::{OwnedProcess, Testbed, free_port};
use serde_json::{Value, json};

use crate::common::http;

/// Runs an example, which checks its own results, and kills the leader twice while the example writes.
fn run_example(language: &str, program: &str, arguments: impl FnOnce(String) -> Vec<String>) {
    let dir = PathBuf::from(std::env::var_os("QUORATE_EXAMPLES").expect("run `cargo xtask test ecosystem`"));
    let mut cluster = Testbed::start(3, &[]);
    let mut command = Command::new(program);
    command.args(arguments(cluster.endpoints().join(","))).current_dir(dir.join(language));
    let mut example = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut kills = 0;
    for line in BufReader::new(example.stdout.take().unwrap()).lines().map(Result::unwrap) {
        println!("{line}");
        if line.ends_with("wrote 20") || line.ends_with("wrote 100") {
            restart_after_kill(&mut cluster);
            kills += 1;
        }
    }
    assert!(example.wait().unwrap().success() && kills == 2, "the example failed after {kills} kills");
}

fn restart_after_kill(cluster: &mut Testbed) {
    let leader = cluster.leader();
    let member = &mut cluster.members[leader];
    member.kill();
    member.start();
    member.wait_ready();
}

#[test]
#[ignore = "needs Java and Maven: `cargo xtask test ecosystem`"]
fn jetcd_gets_fences_request_ids_and_sessions() {
    run_example("java", "mvn", |endpoints| {
        ["-q", "-B", "exec:java", &format!("-Dexec.args={endpoints}")].map(String::from).into()
    });
}

/// One Patroni with its PostgreSQL server.
struct Patroni {
    api: SocketAddr,
    process: Option<OwnedProcess>,
    dir: tempfile::TempDir,
}

impl Patroni {
    fn start(name: &str, cluster: &Testbed) -> Patroni {
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        give_to_server(dir.path());
        let [api, database] = [free_port(), free_port()].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let hosts: Vec<String> = cluster.endpoints().iter().map(|url| url.replace("http://", "")).collect();
        let config = json!({
            "scope": "shop", "name": name, "etcd3": {"hosts": hosts},
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 8}, "initdb": ["no-sync", {"auth": "trust"}]},
            "postgresql": {
                "listen": database, "connect_address": database, "data_dir": dir.path().join("data"),
                "pgpass": dir.path().join("pgpass"), "basebackup": {"checkpoint": "fast"},
                "parameters": {"unix_socket_directories": dir.path(), "fsync": "off"},
                "authentication": {"superuser": {"username": "admin"}, "replication": {"username": "replicator"}},
            },
        });
        std::fs::write(dir.path().join("patroni.yaml"), config.to_string()).unwrap();
        let process = OwnedProcess::spawn(as_server(Path::new("patroni"), dir.path()).arg("patroni.yaml")).unwrap();
        Patroni { api, process: Some(process), dir }
    }

    /// Waits until Patroni reports the role `primary` or `replica`, and returns its status.
    fn await_role(&self, role: &str) -> Value {
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            if let Some((200, body)) = http(self.api, &format!("/{role}")) {
                return serde_json::from_str(&body).unwrap();
            }
            assert!(Instant::now() < deadline, "Patroni did not become a {role}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

impl Drop for Patroni {
    /// Stops both programs without releasing the leader key.
    fn drop(&mut self) {
        self.process = None;
        // The server is not running if Patroni failed to start it.
        let _ = output(as_server(Path::new("pg_ctl"), self.dir.path()).args(["stop", "-D", "data", "-m", "immediate"]));
    }
}

#[test]
#[ignore = "needs Patroni: `cargo xtask test ecosystem`"]
fn patroni_keeps_its_primary_through_restarts_and_fails_over_when_the_primary_dies() {
    let mut cluster = Testbed::start(3, &[]);
    let first = Patroni::start("first", &cluster);
    let before = first.await_role("primary");
    let second = Patroni::start("second", &cluster);
    second.await_role("replica");
    restart_after_kill(&mut cluster);
    for member in &mut cluster.members {
        assert!(member.stop().unwrap().success());
        member.start();
        member.wait_ready();
    }
    // Outlast the TTL of the leader key, which Patroni must have kept renewing.
    std::thread::sleep(Duration::from_secs(22));
    let after = first.await_role("primary");
    for field in ["timeline", "postmaster_start_time"] {
        assert!(!before[field].is_null() && after[field] == before[field], "Patroni demoted its primary: {after}");
    }
    drop(first);
    second.await_role("primary");
}
