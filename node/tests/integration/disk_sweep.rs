//! Damages each kind of file of a real member, and fails each kind of system call. The second test tier runs a sample
//! of the cases, and `cargo xtask test all-faults` runs all of them.

#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_testbed::faults::{FileDamage, SyscallEffect, SyscallFault};

use crate::checkpoints::runs;
use crate::common::{Cluster, Member, test_size, until};
use crate::registers;

const FLAGS: [&str; 3] = ["--log-segment-bytes=1048576", "--snapshot-count=12", "--snapshot-catchup-entries=6"];
/// The files that a stopped only voter cannot always do without. `whole`, `changes` and `seg` stand for one file each.
const DATA_FILES: [&str; 8] =
    ["seg", "whole", "changes", "log/meta", "registers/registers", "log", "snap", "registers"];
const OTHER_FILES: [&str; 5] = ["log/end", "registers/end", "promise", "cluster-version", "has-registers"];
/// A name with a question mark may be unknown on this architecture.
const CALLS: [&str; 11] = [
    "openat",
    "pread64",
    "pwrite64",
    "fsync",
    "fdatasync",
    "?rename,?renameat,renameat2",
    "?unlink,unlinkat",
    "?mkdir,mkdirat",
    "getdents64",
    "statx",
    "fadvise64",
];

/// The acknowledged keys and registers.
#[derive(Default)]
struct AcknowledgedWrites {
    keys: BTreeMap<String, String>,
    registers: Vec<String>,
}

impl AcknowledgedWrites {
    /// Writes enough for two checkpoints and a new log segment, unless the member refuses.
    async fn add(&mut self, member: &Member, round: &str) {
        for key in (0..26).map(|n| format!("{round}{n}")) {
            let value = key.repeat(50_000 / key.len());
            let Ok(_) = member.put(&key, &value).await else { return };
            self.keys.insert(key.clone(), value);
            if key.ends_with('3') && registers::write(member, &key, &key).await.is_ok() {
                self.registers.push(key);
            }
        }
    }

    /// Starts the member, and panics if it serves anything but the acknowledged data. Returns whether it serves all.
    async fn survive_restart(&self, cluster: &mut Cluster, case: &str) -> bool {
        cluster.run(0, "new");
        let member = &mut cluster.members[0];
        if !comes_up(member).await {
            return false;
        }
        for (key, value) in &self.keys {
            assert!(member.get(key).await.unwrap().as_ref() == Some(value), "{case}: {key} is lost");
        }
        for key in &self.registers {
            let Ok(value) = registers::read(member, key).await else { return false };
            assert_eq!(&value, key, "{case}: a register is lost");
        }
        true
    }
}

/// Waits until the member is ready, has exited or reports a fault.
async fn comes_up(member: &mut Member) -> bool {
    let began = Instant::now();
    while member.is_running() {
        if let Some(status) = member.status().await.filter(|status| status.ready || !status.fault.is_empty()) {
            return status.ready;
        }
        assert!(began.elapsed() < Duration::from_secs(90), "the member neither serves nor says why");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    false
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_member_with_any_damaged_file_serves_all_its_data_or_none() {
    let mut cases = Vec::new();
    for name in DATA_FILES.into_iter().chain(OTHER_FILES) {
        let is_dir = ["log", "snap", "registers"].contains(&name);
        for damage in FileDamage::ALL.into_iter().filter(|damage| !is_dir || *damage == FileDamage::Remove) {
            cases.extend([(name, damage, false), (name, damage, true)]);
        }
    }
    for (name, damage, is_running) in cases.into_iter().step_by(test_size(19, 1)) {
        let case = format!("{damage:?} of {name}, running: {is_running}");
        let (mut cluster, mut writes) = (Cluster::start(1, &FLAGS), AcknowledgedWrites::default());
        let (dir, member) = (cluster.data_dir(0), &mut cluster.members[0]);
        until("registers are served", || async { registers::write(member, "first", "").await.ok() }).await;
        until("two checkpoints are written", || async {
            member.put_surely("first", "").await;
            runs(member, "changes").pop().filter(|_| dir.join("registers/end").exists())
        })
        .await;
        writes.add(member, "a").await;
        assert_eq!((writes.keys.len(), writes.registers.len()), (26, 3));
        assert!(is_running || member.terminate());
        let path = match name {
            "whole" | "changes" => runs(member, name).pop().unwrap(),
            "seg" => dir.join("log/wal-0000000000000002.seg"),
            _ => dir.join(name),
        };
        damage.apply(&path).unwrap();
        if is_running {
            member.terminate();
        }
        let ends_process =
            matches!((name, damage), ("seg" | "log/meta" | "log", FileDamage::Remove) | ("seg", FileDamage::Truncate));
        let may_refuse = DATA_FILES.contains(&name) && (!is_running || ends_process);
        let serves = writes.survive_restart(&mut cluster, &case).await;
        println!("{case}: {}", if serves { "serves" } else { "refuses" });
        assert!(serves || may_refuse, "{case}: the member does not serve");
    }
}

#[tokio::test]
#[ignore = "needs strace: `cargo xtask test tools`"]
async fn a_member_restarts_with_all_its_data_after_any_call_has_failed_or_killed_it() {
    let mut faults = Vec::new();
    for calls in CALLS {
        // strace counts the calls of each thread, so the low numbers interrupt the start.
        for nth in [1, 2, 3, 5, 8, 13] {
            let effects =
                [SyscallEffect::FailAt(nth, "EIO"), SyscallEffect::FailAt(nth, "ENOSPC"), SyscallEffect::KillAt(nth)];
            faults.extend(effects.map(|effect| SyscallFault { calls, effect }));
        }
    }
    for fault in faults.into_iter().step_by(test_size(67, 1)) {
        let (mut cluster, mut writes) = (Cluster::unstarted(1, &FLAGS), AcknowledgedWrites::default());
        for round in ["first", "later"] {
            let (case, wrapper) = (format!("{fault:?} in the {round} start"), fault.wrapper());
            cluster.spawn(0, "new", &Vec::from_iter(wrapper.iter().map(String::as_str)), |command| command);
            if comes_up(&mut cluster.members[0]).await {
                writes.add(&cluster.members[0], round).await;
            }
            assert!(writes.survive_restart(&mut cluster, &case).await, "{case}: the member does not serve");
            if round == "first" {
                writes.add(&cluster.members[0], "between").await;
            }
        }
    }
}
