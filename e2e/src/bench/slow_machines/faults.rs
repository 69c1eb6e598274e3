//! The lasting faults of the benchmark. Each ends when its value is dropped.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use quorate_testbed::faults::network::{self, Cut};
use quorate_testbed::faults::{LimitedCgroup, PeerRelays, SyscallEffect, SyscallFault, SyscallTracer};
use rustix::process::{Pid, Signal, kill_process};
use tokio::task::JoinSet;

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
        percent: u8,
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
    pub(super) async fn begin(self, members: &[(usize, u32)], relays: &PeerRelays, dir: &Path) -> Result<ActiveFault> {
        let mut active = ActiveFault::default();
        let pids = members.iter().map(|(_, pid)| *pid);
        match self {
            MachineFault::None => {}
            MachineFault::Flush { ms } => {
                let fault = SyscallFault::flushes(SyscallEffect::DelayBefore(Duration::from_millis(ms)));
                for pid in pids {
                    active.tracers.push(fault.attach(pid, dir.join(format!("trace-{pid}"))).await?);
                }
            }
            MachineFault::CpuQuota { millicores } => {
                for pid in pids {
                    active.cgroups.push(LimitedCgroup::throttle(pid, millicores)?);
                }
            }
            MachineFault::Pause { ms } => {
                let pids: Vec<Pid> = pids.filter_map(|pid| Pid::from_raw(pid.cast_signed())).collect();
                active.tasks.spawn(pause_repeatedly(pids, Duration::from_millis(ms)));
            }
            MachineFault::Loss { percent } => {
                let is_slow = |at: usize| members.iter().any(|(slow, _)| *slow == at);
                let links = (0..3).flat_map(|from| (0..3).map(move |to| (from, to)));
                for (from, to) in links.filter(|(from, to)| from != to && (is_slow(*from) || is_slow(*to))) {
                    active.cuts.extend(Cut::relayed(from, to).map(|cut| cut.lossy(percent)));
                }
                network::cut(&active.cuts).await?;
            }
            MachineFault::Link { ms } => {
                members.iter().for_each(|(at, _)| relays.set_delay(*at, Duration::from_millis(ms)));
            }
        }
        Ok(active)
    }
}

/// Drop this after the members have been killed, because a cgroup can be removed only when it is empty.
#[derive(Debug, Default)]
pub(super) struct ActiveFault {
    tracers: Vec<SyscallTracer>,
    cgroups: Vec<LimitedCgroup>,
    tasks: JoinSet<()>,
    cuts: Vec<Cut>,
}

impl ActiveFault {
    /// Stops tracing and pausing the members, so that they can be killed.
    pub(super) async fn release(&mut self) -> Result<()> {
        self.tasks.shutdown().await;
        self.tracers.clear();
        network::mend(&self.cuts).await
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
