//! Replica clusters, with real members and the built `quoratectl`.

#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_client::proto::etcdserverpb as pb;
use quorate_client::proto::etcdserverpb::auth_client::AuthClient;
use quorate_client::proto::quorate::v1::ChangesRequest;
use quorate_client::proto::quorate::v1::history_client::HistoryClient;
use quorate_client::{Client, ClientConfig, Consistency, Lock, Outcome, Reason, Watcher};
use quorate_testbed::{OwnedProcess, TempCa, Testbed, wait_for};
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// A timeout that is reached only if a test hangs.
const LONG: Duration = Duration::from_secs(90);

/// A cluster, and a directory with the files that `quoratectl` needs to reach it.
struct Site {
    cluster: Testbed,
    secret: PathBuf,
}

impl Site {
    fn new(cluster: Testbed) -> Site {
        let secret = cluster.dir().join("secret");
        std::fs::create_dir(&secret).unwrap();
        std::fs::write(secret.join("endpoints"), cluster.endpoints().join(",")).unwrap();
        Site { cluster, secret }
    }

    fn with_tls(size: usize, test_ca: &TempCa) -> Site {
        let site = Site::new(Testbed::start_tls(size, test_ca, &["--bcrypt-cost=4"]));
        let client = test_ca.issue("client");
        for (name, file) in [("ca.crt", test_ca.ca()), ("tls.crt", client.cert), ("tls.key", client.key)] {
            std::fs::copy(file, site.secret.join(name)).unwrap();
        }
        for name in ["username", "password"] {
            std::fs::write(site.secret.join(name), "root").unwrap();
        }
        site
    }

    async fn client(&self) -> Client {
        Client::connect(ClientConfig::from_secret(&self.secret)).await.unwrap().with_timeout(LONG)
    }

    async fn enable_authentication(&self) {
        let mut auth = AuthClient::new(self.client().await.connection());
        let root = || "root".to_owned();
        auth.user_add(pb::AuthUserAddRequest { name: root(), password: root(), ..Default::default() }).await.unwrap();
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: root(), role: root() }).await.unwrap();
        auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    }

    fn as_source(&self) -> String {
        format!("--source-secret-dir={}", self.secret.display())
    }

    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quoratectl"));
        command.env_clear().env("QUORATE_SECRET_DIR", &self.secret).args(words.split_whitespace());
        command
    }

    fn spawn(&self, words: &str) -> OwnedProcess {
        OwnedProcess::spawn(self.command(words).stdout(Stdio::null())).unwrap()
    }

    #[track_caller]
    fn succeed(&self, words: &str) -> Value {
        let output = self.command(words).arg("--write-out=json").output().unwrap();
        assert!(output.status.success(), "{words}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Checks that the command exits with 1 and that its output has `expected`.
    #[track_caller]
    fn fail(&self, words: &str, expected: &str) {
        // Enforce a time limit, because a follower that does not hit the expected error would run forever.
        let mut child = self.command(words).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let started = Instant::now();
        while child.try_wait().unwrap().is_none() && started.elapsed() < LONG {
            std::thread::sleep(Duration::from_millis(10));
        }
        child.kill().unwrap();
        let output = child.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.code() == Some(1) && text.contains(expected), "{words}: {}: {text}", output.status);
    }

    fn status(&self) -> Value {
        self.succeed("replica status")
    }

    fn wait_for_revision(&self, revision: i64) {
        wait_for("the replica to catch up", || {
            let status = self.status();
            (status["seeded"] == true && status["revision"].as_i64() >= Some(revision)).then_some(())
        });
    }

    fn switch_over_from(&self, source: &Site) {
        self.succeed(&format!("replica switchover --timeout=90s {}", source.as_source()));
        assert_eq!([&self.status()["role"], &source.status()["role"]], ["primary", "replica"]);
    }
}

/// A test application that has the endpoints of both sites. It increments a counter key under a lock, and watches that
/// key.
struct Application {
    client: Client,
    watcher: Watcher,
    seen: i64,
    is_stopped: Arc<AtomicBool>,
    writer: JoinHandle<(i64, Lock)>,
}

impl Application {
    async fn start(sites: [&Site; 2]) -> Application {
        let endpoints: Vec<String> = sites.iter().flat_map(|site| site.cluster.endpoints()).collect();
        let config = ClientConfig { endpoints, ..ClientConfig::from_secret(&sites[0].secret) };
        let client = Client::connect(config.clone()).await.unwrap().with_timeout(LONG);
        // The watch uses its own client, so that a failed write does not switch the watch to the other site.
        let watcher = Client::connect(config).await.unwrap().watch("count").await.unwrap();
        let (lock, is_stopped) = (client.lock("lock", LONG).await.unwrap(), Arc::new(AtomicBool::new(false)));
        let stop = is_stopped.clone();
        let writer = tokio::spawn(async move {
            let mut count = 0;
            while !stop.load(Ordering::Relaxed) {
                count += 1;
                lock.put("count", count.to_string()).await.unwrap();
                sleep(Duration::from_millis(5)).await;
            }
            (count, lock)
        });
        Application { client, watcher, seen: 0, is_stopped, writer }
    }

    /// Checks that the watch delivers each write up to `count` once and in order, and that no write was applied twice.
    async fn watch_until(watcher: &mut Watcher, seen: &mut i64, count: i64) {
        while *seen < count {
            *seen += 1;
            let kv = timeout(LONG, watcher.next()).await.unwrap().unwrap().kv.unwrap();
            assert_eq!((kv.version, &kv.value[..]), (*seen, seen.to_string().as_bytes()));
        }
    }

    /// Waits until the watch has delivered a write that begins after this call.
    async fn expect_progress(&mut self) {
        let current = self.client.get("count").await.unwrap().map_or(0, |kv| kv.version);
        Application::watch_until(&mut self.watcher, &mut self.seen, current + 2).await;
    }

    async fn finish(mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let (count, lock) = self.writer.await.unwrap();
        Application::watch_until(&mut self.watcher, &mut self.seen, count).await;
        assert_eq!(self.client.get("count").await.unwrap().unwrap().version, count);
        assert_eq!(self.client.try_lock("lock", LONG).await.unwrap_err().reason(), Reason::LockBusy);
        lock.release().await.unwrap();
    }
}

async fn put(client: &Client, key: &str) -> i64 {
    client.put(key, key).await.unwrap().header.unwrap().revision
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_a_watch_and_a_lock_survive_a_switchover_and_a_switchback() {
    let test_ca = TempCa::generate();
    let (a, b) = (Site::with_tls(1, &test_ca), Site::with_tls(1, &test_ca));
    a.enable_authentication().await;
    b.fail(&format!("replica follow {} --source-password=wrong", a.as_source()), "AccessDenied");
    assert_eq!(b.status()["role"], "primary");
    let follower = b.spawn(&format!("replica follow {}", a.as_source()));
    b.wait_for_revision(put(&a.client().await, "first").await);

    let local = b.client().await;
    local.connection().limit_primary_wait(Duration::ZERO);
    assert_eq!(local.with_consistency(Consistency::Eventual).get("first").await.unwrap().unwrap().value, "first");
    for error in [local.get("first").await.unwrap_err(), local.put("first", "").await.map(drop).unwrap_err()] {
        assert_eq!((error.reason(), error.outcome()), (Reason::Replica, Outcome::NotApplied), "{error}");
    }

    let mut application = Application::start([&a, &b]).await;
    application.expect_progress().await;
    a.fail(&format!("replica switchover {}", a.as_source()), "both name cluster");
    b.switch_over_from(&a);
    application.expect_progress().await;
    // No follower process runs for `a`, so the switchover itself copies the writes that `b` has accepted.
    a.switch_over_from(&b);
    application.expect_progress().await;
    drop(follower);

    // An interrupted switchover can be cancelled, after which its token is no longer valid.
    let token =
        a.succeed(&format!("replica demote --successor={}", b.status()["replica_id"].as_str().unwrap()))["token"]
            .clone();
    b.succeed(&format!("replica switchover --cancel {}", a.as_source()));
    let _follower = b.spawn(&format!("replica follow {}", a.as_source()));
    application.expect_progress().await;
    b.wait_for_revision(a.status()["revision"].as_i64().unwrap());
    b.fail(&format!("replica promote --timeout=0s --token={}", token.as_str().unwrap()), "declined");
    assert_eq!(b.status()["role"], "replica");
    application.finish().await;
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_replica_copies_writes_above_its_own_request_limit() {
    let a = Site::new(Testbed::start(1, &["--max-request-bytes=8388608"]));
    let b = Site::new(Testbed::start(3, &["--max-request-bytes=100000"]));
    let client = a.client().await;
    let write = async |key| client.put(key, vec![b'v'; 8_000_000]).await.unwrap().header.unwrap().revision;
    let seeded = write("in-the-seed").await;
    let _follower = b.spawn(&format!("replica follow {}", a.as_source()));
    b.wait_for_revision(seeded);
    let streamed = write("in-the-log").await;
    b.wait_for_revision(streamed);
}

#[tokio::test]
async fn a_replica_lists_past_changes_if_the_caller_accepts_stale_data() {
    let (a, b) = (Site::new(Testbed::start(1, &[])), Site::new(Testbed::start(1, &[])));
    let _follower = b.spawn(&format!("replica follow {}", a.as_source()));
    let revision = put(&a.client().await, "key").await;
    b.wait_for_revision(revision);
    let mut history = HistoryClient::new(b.client().await.connection());
    let changes = ChangesRequest { key: "key".into(), start_revision: 1, ..ChangesRequest::default() };
    assert!(history.changes(changes.clone()).await.unwrap_err().message().contains("read-only replica"));
    let mut request = tonic::Request::new(changes);
    request.metadata_mut().insert("quorate-consistency", "eventual".parse().unwrap());
    assert_eq!(history.changes(request).await.unwrap().into_inner().revisions[0].revision, revision);
    assert_eq!(b.succeed("history key")["revision"], revision);
    b.fail(&format!("undo key --revision={revision} --dry-run"), "read-only replica");
}

#[tokio::test]
async fn the_status_and_a_switchover_name_the_reason_why_a_replica_is_stuck() {
    let a = Site::new(Testbed::start(1, &[]));
    let b = Site::new(Testbed::start(1, &["--quota-backend-bytes=300000"]));
    let client = a.client().await;
    let _follower = b.spawn(&format!("replica follow {}", a.as_source()));
    b.wait_for_revision(put(&client, "first").await);
    b.wait_for_revision(client.put("large", vec![b'v'; 400_000]).await.unwrap().header.unwrap().revision);
    let last = put(&client, "refused").await;
    let status = wait_for("the report", || {
        Some(b.status()).filter(|status| status["source"]["revision"] == last && status["problem"].is_string())
    });
    let problem = status["problem"].as_str().unwrap_or_default();
    assert!(problem.starts_with("replica: the replica needs more than its quota"), "{status}");
    b.fail(&format!("replica switchover --timeout=3s {}", a.as_source()), "--quota-backend-bytes");
    put(&client, "still-primary").await;
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_replica_fills_a_log_gap_from_the_archive_and_can_then_fail_over() {
    let mut a = Site::new(Testbed::start(1, &["--snapshot-count=5", "--snapshot-catchup-entries=25"]));
    let b = Site::new(Testbed::start(1, &[]));
    let directory = tempfile::tempdir().unwrap();
    let repository = format!("--repository={}", directory.path().display());
    let client = a.client().await;
    let first = put(&client, "first").await;
    a.fail(&format!("replica follow {}", b.as_source()), "TargetNotEmpty");
    let archiver = a.spawn(&format!("backup archive --max-lag=1s {repository}"));
    let archived = |revision: i64| {
        let file = directory.path().join("fetched.db");
        let mut fetch = a.command(&format!("backup fetch {} {repository} --to-revision={revision}", file.display()));
        wait_for("the archiver", || fetch.output().unwrap().status.success().then_some(()));
    };
    archived(first);

    // A delayed replica learns of later writes, but does not apply them.
    let follower = b.spawn(&format!("replica follow --delay=1h {repository}"));
    b.wait_for_revision(first);
    let mut last = first;
    for _ in 0..50 {
        last = put(&client, "later").await;
    }
    let status =
        wait_for("the archived writes", || Some(b.status()).filter(|status| status["source"]["revision"] == last));
    assert_eq!(status["revision"], first);
    b.fail("replica failover", "at least 50 revisions");
    drop((follower, archiver));

    // After a restart, the source member retains only its most recent log entries, so the replica cannot catch up from
    // it.
    a.cluster.members[0].kill();
    a.cluster.members[0].start();
    a.cluster.members[0].wait_ready();
    b.fail(&format!("replica follow {}", a.as_source()), "LogGap");
    assert_eq!((&b.status()["halt"], &b.status()["revision"]), (&"LogGap".into(), &first.into()));
    let follower = b.spawn(&format!("replica follow {} {repository}", a.as_source()));
    b.wait_for_revision(put(&client, "newest").await);
    drop(follower);

    let lost = put(&client, "lost").await;
    assert!(b.succeed("replica failover --yes")["revision"].as_i64() > Some(lost));
    let kept = put(&b.client().await, "kept").await;
    a.fail(&format!("replica follow {}", b.as_source()), &format!("--discard-revision {lost}"));
    let _follower = a.spawn(&format!("replica follow --discard-revision={lost} {}", b.as_source()));
    a.wait_for_revision(kept);
    assert_eq!(a.client().await.with_consistency(Consistency::Eventual).get("lost").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes: `cargo xtask test replicas`"]
async fn ten_switchovers_lose_nothing_while_commands_followers_and_members_are_killed() {
    let test_ca = TempCa::generate();
    let mut sites = [Site::with_tls(3, &test_ca), Site::with_tls(3, &test_ca)];
    sites[0].enable_authentication().await;
    let follow = |own: &Site, other: &Site| own.spawn(&format!("replica follow {}", other.as_source()));
    let first = put(&sites[0].client().await, "first").await;
    let seeding = follow(&sites[1], &sites[0]);
    sites[1].wait_for_revision(first);
    let mut followers = [follow(&sites[0], &sites[1]), seeding];
    let mut application = Application::start([&sites[0], &sites[1]]).await;
    for round in 0..10 {
        let (old, new) = (round % 2, 1 - round % 2);
        let (watched, role) = [(old, "fenced"), (new, "primary"), (old, "replica")][round % 3];
        let command = sites[new].spawn(&format!("replica switchover --timeout=90s {}", sites[old].as_source()));
        wait_for("a step of the switchover", || {
            // Read the successor's role first and the source's role second. If both reads return "primary", the two
            // clusters accepted writes at the same time.
            let roles = [new, old].map(|site| sites[site].status()["role"].clone());
            assert_ne!(roles, ["primary", "primary"]);
            (roles[usize::from(watched == old)] == role || roles == ["primary", "replica"]).then_some(())
        });
        drop(command);
        followers[new] = follow(&sites[new], &sites[old]);
        let cluster = &mut sites[round / 2 % 2].cluster;
        let leader = cluster.leader();
        cluster.members[leader].kill();
        cluster.members[leader].start();
        sites[new].switch_over_from(&sites[old]);
        application.expect_progress().await;
    }
    application.finish().await;
    sites[1].wait_for_revision(sites[0].status()["revision"].as_i64().unwrap());
    drop(followers);
}
