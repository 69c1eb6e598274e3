//! The lasting faults of the benchmark. Each ends when its value is dropped.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};
use tokio::task::JoinSet;

use crate::bench::relay::{RelayRoute, link_address};
use crate::chaos::rig::{Tamper, run};

const FLUSHES: &str = "fdatasync,fsync";
const QUOTA_PERIOD_US: u64 = 100_000;
const PAUSE_EVERY: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MachineFault {
    None,
    Flush {
        ms: u64,
    },
    CpuQuota {
        millicores: u64,
    },
    /// The process is stopped for this long every two seconds.
    Pause {
        ms: u64,
    },
    Loss {
        percent: u64,
    },
    /// A delay in each direction of the connections to other members.
    Link {
        ms: u64,
    },
}

impl MachineFault {
    pub(super) fn needs_relay(self) -> bool {
        matches!(self, MachineFault::Loss { .. } | MachineFault::Link { .. })
    }

    /// Applies the fault to the members with these positions and process IDs.
    pub(super) async fn begin(
        self,
        members: &[(usize, u32)],
        routes: &[RelayRoute],
        dir: &Path,
    ) -> Result<ActiveFault> {
        let mut active = ActiveFault::default();
        let pids = members.iter().map(|(_, pid)| *pid);
        match self {
            MachineFault::None => {}
            MachineFault::Flush { ms } => {
                let inject = format!("{FLUSHES}:delay_enter={}", ms * 1_000);
                for pid in pids {
                    active.tracers.push(Tamper::attach(pid, FLUSHES, &inject, dir.join(format!("trace-{pid}"))).await?);
                }
            }
            MachineFault::CpuQuota { millicores } => {
                for pid in pids {
                    active.cgroups.push(CpuGroup::confine(pid, millicores * QUOTA_PERIOD_US / 1_000)?);
                }
            }
            MachineFault::Pause { ms } => {
                let pids: Vec<Pid> = pids.filter_map(|pid| Pid::from_raw(pid.cast_signed())).collect();
                active.tasks.spawn(pause_repeatedly(pids, Duration::from_millis(ms)));
            }
            MachineFault::Loss { percent } => {
                active.has_rules = true;
                let is_slow = |at: usize| members.iter().any(|(slow, _)| *slow == at);
                let links = (0..routes.len()).flat_map(|from| (0..routes.len()).map(move |to| (from, to)));
                for (from, to) in links.filter(|(from, to)| from != to && (is_slow(*from) || is_slow(*to))) {
                    let rule = format!("-m statistic --mode random --probability {} -j DROP", percent as f64 / 100.0);
                    for direction in ["-s", "-d"] {
                        run(&format!("iptables -w -A {CHAIN} {direction} {} {rule}", link_address(from, to))).await?;
                    }
                }
            }
            MachineFault::Link { ms } => {
                members.iter().for_each(|(at, _)| routes[*at].delay_us.store(ms * 1_000, Ordering::Relaxed));
            }
        }
        Ok(active)
    }
}

/// The benchmark's own firewall chain.
const CHAIN: &str = "quorate-bench";

/// Creates the firewall chain. `cargo xtask bench` runs this benchmark in its own network namespace, with which the
/// chain disappears.
pub(super) async fn prepare_firewall() -> Result<()> {
    run(&format!("iptables -w -N {CHAIN}")).await?;
    run(&format!("iptables -w -A INPUT -i lo -j {CHAIN}")).await.map(drop)
}

/// Drop this after the members have been killed, because a cgroup can be removed only when it is empty.
#[derive(Debug, Default)]
pub(super) struct ActiveFault {
    tracers: Vec<Tamper>,
    cgroups: Vec<CpuGroup>,
    tasks: JoinSet<()>,
    has_rules: bool,
}

impl ActiveFault {
    /// Stops tracing and pausing the members, so that they can be killed.
    pub(super) async fn release(&mut self) -> Result<()> {
        self.tasks.shutdown().await;
        self.tracers.clear();
        if self.has_rules {
            run(&format!("iptables -w -F {CHAIN}")).await?;
        }
        Ok(())
    }
}

async fn pause_repeatedly(pids: Vec<Pid>, length: Duration) {
    loop {
        for (signal, wait) in [(Signal::STOP, length), (Signal::CONT, PAUSE_EVERY.saturating_sub(length))] {
            // A member that has exited makes the load fail.
            for pid in &pids {
                let _ = kill_process(*pid, signal);
            }
            tokio::time::sleep(wait).await;
        }
    }
}

/// A cgroup with a CPU quota for one process.
#[derive(Debug)]
struct CpuGroup(PathBuf);

impl CpuGroup {
    fn confine(pid: u32, quota_us: u64) -> Result<CpuGroup> {
        let (root, file) = match Path::new("/sys/fs/cgroup/cpu/cpu.cfs_quota_us").exists() {
            true => ("/sys/fs/cgroup/cpu", "cpu.cfs_quota_us"),
            false => ("/sys/fs/cgroup", "cpu.max"),
        };
        let dir = tempfile::Builder::new().prefix("quorate-bench-").tempdir_in(root);
        let group = CpuGroup(dir.with_context(|| format!("cannot create a cgroup in {root}"))?.keep());
        for (file, number) in [(file, quota_us), ("cgroup.procs", pid.into())] {
            let path = group.0.join(file);
            std::fs::write(&path, number.to_string()).with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(group)
    }
}

impl Drop for CpuGroup {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}
