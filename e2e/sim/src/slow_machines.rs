//! Keeps one member or all members slow for a long time, and checks that writes continue and that leadership moves only
//! if that helps.

use quorate_member::slowness::SlowCause;
use quorate_raft::types::MemberId;

use crate::faults::{self, Profile};
use crate::net::SlowConnections;
use crate::oracle::{SimViolation, hold};
use crate::rng::Rng;
use crate::world::{Shape, World};

const SECOND_US: u64 = 1_000_000;
/// A slow leader must have handed over within this time.
const REACTION_US: u64 = 10 * SECOND_US;
/// How long the cluster is observed after that.
const OBSERVED_US: u64 = 15 * SECOND_US;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Slowdown {
    Flush {
        ms: u64,
    },
    /// The process is stopped for `ms` in every `every_ms`. A CPU quota has this effect too.
    Stops {
        ms: u64,
        every_ms: u64,
    },
    Link(SlowConnections),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlowMembers {
    /// The member that leads when the fault begins.
    Leader,
    Follower,
    All,
    /// Whichever member leads, as when all members have a CPU limit that only the leader reaches.
    EveryLeader,
}

/// Runs a cluster of `voters` members with a lasting fault.
///
/// # Errors
/// Fails if an invariant is violated.
pub fn run(seed: u64, voters: u64, slowdown: Slowdown, members: SlowMembers) -> Result<(), SimViolation> {
    let mut rng = Rng::new(seed);
    let shape = Shape {
        volume_bytes: None,
        voters,
        clients: 4,
        think_us: 40_000,
        flush_us: (900, 1_100),
        apply_us: (50, 500),
        keep_entries: 2_000,
        persist_every: 500,
        max_append_bytes: 1 << 20,
        inflight_bytes_max: 1 << 20,
        wire: None,
        mixed_timeouts: false,
        ..faults::shape(&mut rng, Profile::Calm)
    };
    let mut world = World::new(rng.next_u64(), shape);
    world.start()?;
    world.run(world.now + 4 * SECOND_US + rng.below(SECOND_US), &mut |_| Ok(()))?;
    let leader = world.leader().ok_or_else(|| SimViolation("I18 a new cluster has no leader".to_owned()))?;
    let slow = match members {
        SlowMembers::Leader => Some(vec![leader]),
        SlowMembers::Follower => Some(world.ids().into_iter().filter(|id| *id != leader).take(1).collect()),
        SlowMembers::All => Some(world.ids()),
        SlowMembers::EveryLeader => None,
    };
    let first_term = world.highest_term();
    world.run_slowly(slowdown, slow.as_deref(), REACTION_US)?;
    let (term, committed, acknowledged) = (world.highest_term(), world.oracle.committed.len(), world.acknowledged());
    let is_relieved = world.leader().is_some_and(|new| new != leader);
    hold!(is_relieved || members != SlowMembers::Leader, "I24 the slow member {leader} still leads");
    world.run_slowly(slowdown, slow.as_deref(), OBSERVED_US)?;

    // Clients give up after 1.5 s, so on the slowest disks only the log shows progress.
    let is_answered = members != SlowMembers::All || !matches!(slowdown, Slowdown::Flush { ms: 750.. });
    let has_progress = world.oracle.committed.len() > committed + 10;
    hold!(
        has_progress && (world.acknowledged() > acknowledged + 10 || !is_answered),
        "I24 writes make no progress; {}",
        world.describe()
    );
    // The timeouts adapt only after the first lost packets, which can therefore cause an election.
    let has_loss = matches!(slowdown, Slowdown::Link(link) if link.loss_per_mille > 0);
    let keeps_leader = members == SlowMembers::Follower || (members == SlowMembers::All && !has_loss);
    let moves = world.highest_term() - if keeps_leader { first_term } else { term };
    hold!(moves == 0, "I24 {moves} needless elections were held; {}", world.describe());
    let expected: Vec<_> = match (members, slow) {
        (SlowMembers::All, _) => Vec::new(),
        (_, Some(slow)) => slow.into_iter().map(|id| (id, slowdown.cause())).collect(),
        (_, None) => return world.check_history(),
    };
    let marked = world.marked_members();
    hold!(marked == expected, "I24 {marked:?} count as slow, instead of {expected:?}");
    world.check_history()
}

impl Slowdown {
    fn cause(self) -> SlowCause {
        match self {
            Slowdown::Flush { .. } => SlowCause::Disk,
            Slowdown::Stops { .. } => SlowCause::Cpu,
            Slowdown::Link(_) => SlowCause::Network,
        }
    }
}

impl World {
    /// Runs with the fault on the members `slow`, or on the current leader.
    fn run_slowly(&mut self, slowdown: Slowdown, slow: Option<&[MemberId]>, for_us: u64) -> Result<(), SimViolation> {
        let end = self.now + for_us;
        let period_us = if let Slowdown::Stops { every_ms, .. } = slowdown { every_ms * 1_000 } else { SECOND_US };
        while self.now < end {
            for id in slow.map_or_else(|| Vec::from_iter(self.leader()), <[MemberId]>::to_vec) {
                match slowdown {
                    Slowdown::Flush { ms } => self.members.get_mut(&id).expect("a member").disk_slowness = ms,
                    Slowdown::Stops { ms, .. } => self.pause(id, ms * 1_000),
                    Slowdown::Link(link) => drop(self.net.slow.insert(id, link)),
                }
            }
            self.run(self.now + period_us, &mut |_| Ok(()))?;
        }
        Ok(())
    }

    pub(crate) fn highest_term(&self) -> u64 {
        self.members
            .values()
            .filter_map(|member| Some(member.process.as_ref()?.member.node().term()))
            .max()
            .unwrap_or(0)
    }

    fn marked_members(&self) -> Vec<(MemberId, SlowCause)> {
        let cause = |id: &MemberId| Some(self.members[id].process.as_ref()?.member.slow_mark()?.finding.cause);
        self.members.keys().filter_map(|id| Some((*id, cause(id)?))).collect()
    }
}
