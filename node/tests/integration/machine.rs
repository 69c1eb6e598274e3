//! Tests how a member copes with its host environment: processes that read its log output, signals, resource limits and
//! other OS users.

use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::Signal;

use crate::common::{Cluster, Member, STEADY_ELECTION_MS, http, until};
use quorate_proto::etcdserverpb::PutRequest;

async fn stops_well(cluster: &mut Cluster, what: &str) {
    cluster.members[0].send_sigterm();
    loop {
        if let Some(ended) = cluster.members[0].ended() {
            return assert!(ended.success(), "{what}: {ended}");
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_member_serves_and_stops_even_if_its_log_output_is_broken() {
    let file = |path: &str| File::options().write(true).open(path).expect("a device");
    let (unread, pipe) = std::io::pipe().expect("a pipe");
    let (gone_soon, of_gone) = std::io::pipe().expect("a pipe");
    let mut gone_soon = Some(gone_soon);
    let cases: [(&str, Stdio); 3] =
        [("a full disk", file("/dev/full").into()), ("nobody reads", pipe.into()), ("the reader goes", of_gone.into())];
    for (what, log) in cases {
        // The `trace` level produces enough log output to fill a pipe.
        let mut cluster = Cluster::unstarted(1, &["--log-level", "trace"]);
        cluster.run_under(0, "new", ":", log);
        cluster.members[0].put_surely("k", "before").await;
        if what == "the reader goes" {
            drop(gone_soon.take());
        }
        for n in 0..60 {
            cluster.members[0].put_surely("k", &n.to_string()).await;
        }
        stops_well(&mut cluster, what).await;
    }
    drop(unread);
}

/// Log rotation tools may send signals that the member does not use.
#[tokio::test]
async fn signals_that_the_member_does_not_use_do_not_stop_it() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.members[0].put_surely("k", "before").await;
    for signal in [Signal::HUP, Signal::USR1, Signal::USR2] {
        cluster.members[0].signal(signal).expect("the member is running");
        for n in 0..20 {
            cluster.members[0].put_surely("k", &n.to_string()).await;
        }
    }
    assert!(cluster.members[0].ended().is_none());
    stops_well(&mut cluster, "after signals").await;
}

fn everything_in(dir: &Path) -> Vec<PathBuf> {
    let mut all = vec![dir.to_owned()];
    for entry in fs::read_dir(dir).expect("listable") {
        let path = entry.expect("an entry").path();
        if path.is_dir() { all.extend(everything_in(&path)) } else { all.push(path) }
    }
    all
}

#[tokio::test]
async fn data_files_are_not_readable_by_other_users() {
    for umask in ["0", "0777"] {
        let mut cluster = Cluster::unstarted(1, &["--snapshot-count", "5"]);
        for is_older in [false, true] {
            let log = File::create(cluster.data_dir(0).with_extension("log")).expect("a log");
            cluster.run_under(0, "new", &format!("umask {umask}"), log.into());
            for n in 0..20 {
                cluster.members[0].put_surely(&format!("k{n}"), "v").await;
            }
            let snap = cluster.data_dir(0).join("snap");
            until("a checkpoint is there", || async { (everything_in(&snap).len() > 2).then_some(()) }).await;
            stops_well(&mut cluster, umask).await;
            for path in everything_in(&cluster.data_dir(0)) {
                let mode = fs::metadata(&path).expect("it is there").permissions().mode() & 0o777;
                let wanted = if path.is_dir() { 0o700 } else { 0o600 };
                assert_eq!(mode, wanted, "umask {umask}, older {is_older}: {} is {mode:o}", path.display());
                // Set the more permissive file modes that earlier releases used.
                let open = if path.is_dir() { 0o755 } else { 0o644 };
                fs::set_permissions(&path, Permissions::from_mode(open)).expect("ours");
            }
        }
    }
}

/// The opening bytes of an idle client: the HTTP/2 preface and empty settings.
const IDLE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

#[tokio::test]
async fn connections_beyond_the_open_file_limit_are_refused_and_the_member_continues() {
    let mut cluster = Cluster::unstarted(1, &["--snapshot-count", "50", "--log-segment-bytes", "1048576"]);
    let log = File::create(cluster.data_dir(0).with_extension("log")).expect("a log");
    cluster.run_under(0, "new", "ulimit -n 128", log.into());
    cluster.members[0].put_surely("k", "v").await;
    let mut kv = cluster.members[0].kv();
    let mut put = async || {
        let request = PutRequest { key: "k".into(), value: vec![b'v'; 50_000].into(), ..Default::default() };
        kv.put(request).await
    };
    put().await.expect("a connection is open");
    let address = cluster.members[0].client_address();
    let idle: Vec<TcpStream> = (0..200)
        .map(|_| {
            let mut idle = TcpStream::connect(address).expect("the kernel takes it");
            // Ignore write errors, because the member may already have closed this connection.
            let _ = idle.write_all(IDLE);
            idle
        })
        .collect();
    until("unused connections are closed", || async {
        cluster.log(0).contains("the client port is closing connections without a login").then_some(())
    })
    .await;
    // Write enough to need new segment and checkpoint files.
    for _ in 0..120 {
        put().await.expect("who is in is served");
    }
    let mut probe = TcpStream::connect(address).expect("the kernel takes it");
    probe.write_all(b"GET /livez HTTP/1.1\r\nHost: m\r\nConnection: close\r\n\r\n").expect("it is heard");
    let mut answer = String::new();
    probe.read_to_string(&mut answer).expect("it is answered");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert!(cluster.members[0].status().await.is_some(), "an administrator's call is answered");
    let mut used = Vec::new();
    while used.len() < 100 {
        let mut kv = cluster.members[0].kv();
        if kv.put(crate::common::put_request("k", "v")).await.is_err() {
            break;
        }
        used.push(kv);
    }
    assert!((60..64).contains(&used.len()), "{} more clients were served", used.len());
    until("a probe is answered", || async { crate::common::http(address, "/livez").filter(|(code, _)| *code == 200) })
        .await;
    drop((idle, used));
    cluster.members[0].put_surely("k", "others come in again").await;
    assert!(cluster.members[0].is_running());
}

#[tokio::test]
async fn a_file_size_limit_fails_checkpoints_but_not_the_member() {
    let mut cluster = Cluster::unstarted(1, &["--snapshot-count", "50", "--log-segment-bytes", "1048576"]);
    let log = File::create(cluster.data_dir(0).with_extension("log")).expect("a log");
    // `ulimit -f` counts in units of 512 bytes, so this limit equals the size of two log segments.
    cluster.run_under(0, "new", "ulimit -f 4096", log.into());
    for n in 0..120 {
        cluster.members[0].put_surely(&format!("k{n}"), &"v".repeat(50_000)).await;
    }
    until("a checkpoint is too long", || async { cluster.log(0).contains("no space for a checkpoint").then_some(()) })
        .await;
    cluster.members[0].put_surely("k", "the log goes on").await;
    stops_well(&mut cluster, "a limit").await;
    cluster.run(0, "new");
    cluster.await_count(0, 121).await;
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_follower_that_keeps_being_stopped_fails_readiness_but_still_serves() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader().await;
    let (slow, other) = (&cluster.members[(leader + 1) % 3], &cluster.members[(leader + 2) % 3]);
    let code = |member: &Member, path| http(member.client_address(), path).map(|(code, _)| code);
    // On a busy machine, any member can be slow for a while, and for another reason. Wait until only the stops explain
    // the reports.
    until("only the stopped follower is slow, and it is still healthy", || async {
        slow.signal(Signal::STOP).expect("it runs");
        tokio::time::sleep(std::time::Duration::from_millis(900)).await;
        slow.signal(Signal::CONT).expect("it runs");
        for _ in 0..5 {
            slow.put_surely("k", "v").await;
        }
        slow.status().await?.slow.filter(|found| found.cause == "cpu")?;
        http(slow.client_address(), "/readyz/not_slow")
            .filter(|(code, body)| *code == 503 && body.contains("CPU limit"))?;
        ([code(slow, "/health"), code(other, "/readyz/not_slow")] == [Some(200); 2]).then_some(())
    })
    .await;
    until("it is ready again", || async { http(slow.client_address(), "/readyz").filter(|(code, _)| *code == 200) })
        .await;
}

fn run_as_etcd(cluster: &mut Cluster) {
    let name = cluster.data_dir(0).with_file_name("etcd");
    std::os::unix::fs::symlink(quorate_testbed::program("quorate-node"), &name).expect("a link");
    for at in 0..cluster.members.len() {
        cluster.run_under(at, "new", &format!("exec {} \"$@\"", name.display()), Stdio::null());
    }
}

/// The startup and liveness probes of current and earlier versions of kubeadm.
const KUBEADM_PROBES: [&str; 5] =
    ["/readyz", "/livez", "/health?serializable=false", "/health?exclude=NOSPACE&serializable=true", "/health"];

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_slow_member_that_runs_as_etcd_passes_the_probes_of_kubeadm() {
    let mut cluster = Cluster::unstarted(3, &[]);
    cluster.election_timeout = STEADY_ELECTION_MS;
    run_as_etcd(&mut cluster);
    let leader = cluster.leader().await;
    let slow = &cluster.members[(leader + 1) % 3];
    let probe = |path, expected| http(slow.client_address(), path).filter(|(code, _)| *code == expected);
    until("all probes pass while the member is slow", || async {
        slow.freeze();
        tokio::time::sleep(std::time::Duration::from_millis(900)).await;
        slow.resume();
        for _ in 0..5 {
            slow.put_surely("k", "v").await;
        }
        probe("/readyz/not_slow", 503)?;
        KUBEADM_PROBES.into_iter().try_for_each(|path| probe(path, 200).map(drop))?;
        probe("/readyz/not_slow", 503)
    })
    .await;
    cluster.members[leader].freeze();
    cluster.members[(leader + 2) % 3].freeze();
    let (_, body) = until("it is not ready without a quorum", || async { probe("/readyz", 503) }).await;
    assert!(body.contains("a linearizable read failed"), "a read that is only slow must not fail the probe: {body}");
    assert!(probe("/livez", 200).is_some());
}

#[tokio::test]
async fn a_member_that_runs_as_etcd_marks_its_directory() {
    let mut cluster = Cluster::unstarted(1, &[]);
    run_as_etcd(&mut cluster);
    cluster.members[0].put_surely("k", "v").await;
    stops_well(&mut cluster, "as etcd").await;
    assert!(cluster.data_dir(0).join("proxy").is_file(), "the file that etcd refuses is missing");
    cluster.run(0, "new");
    cluster.await_count(0, 1).await;
}
