//! Grows a cluster from one member, as kubeadm and the operator do, and then takes that member's data away.
//!
//! The random faults rarely produce this history. The member then restarts in a loop while its peers are paused or cut
//! off.

use std::collections::BTreeMap;

use quorate_raft::io::Change;
use quorate_raft::types::MemberId;

use crate::faults::{self, Profile};
use crate::oracle::{SimViolation, hold};
use crate::rng::Rng;
use crate::run::{converge, guarded, heal, serve};
use crate::world::{Shape, World};

const FOUNDER: MemberId = MemberId(1);
const STEP_US: u64 = 300_000;
const GROWTH_STEPS_MAX: u32 = 100;

/// Runs one seed, and returns how often each event occurred.
///
/// # Errors
/// Fails if an invariant is violated.
pub fn run(seed: u64) -> Result<BTreeMap<&'static str, u64>, SimViolation> {
    let mut rng = Rng::new(seed);
    let shape = faults::shape(&mut rng, Profile::SnapshotHeavy);
    let mut world =
        World::new(rng.next_u64(), Shape { voters: 1, clients: 2, mixed_timeouts: false, wire: None, ..shape });
    guarded(|| {
        grow(&mut world, &mut rng)?;
        lose_data(&mut world, &mut rng)?;
        world.net.heal();
        world.restart(FOUNDER)?;
        heal(&mut world, &mut rng)?;
        hold!(world.is_dead(FOUNDER), "I14 {FOUNDER} still runs without its data; {}", world.describe());
        serve(&mut world)?;
        converge(&mut world)?;
        world.check_history()
    })?;
    Ok(world.counts)
}

fn pass(world: &mut World, us: u64) -> Result<(), SimViolation> {
    world.run(world.now + us, &mut |_| Ok(()))
}

/// Adds two voters. On the way, copies the founder's volume while it is alone or has a learner.
fn grow(world: &mut World, rng: &mut Rng) -> Result<(), SimViolation> {
    world.start()?;
    let copy_at = 1 + rng.below(2);
    for step in 1..=u64::from(GROWTH_STEPS_MAX) {
        pass(world, STEP_US)?;
        if step == copy_at {
            world.copy_volume(FOUNDER);
        }
        let (Some(leader), true) = (world.leader(), world.is_config_settled()) else { continue };
        match world.config().learners.first().copied() {
            Some(id) => world.change(leader, Change::Promote { id, lag_max: 1_000 })?,
            None if world.ids().len() < 3 => world.join(leader)?,
            None => break,
        }
    }
    hold!(world.config().voters.len() == 3, "I18 the cluster has not grown; {}", world.describe());
    // The peers record a later start than that of the copy.
    world.crash(FOUNDER, false)?;
    world.restart(FOUNDER)?;
    pass(world, 10 * STEP_US)
}

fn lose_data(world: &mut World, rng: &mut Rng) -> Result<(), SimViolation> {
    if rng.chance(500) && world.restore_copy(FOUNDER)? {
        world.count("old copy");
    } else if world.lose_volume(FOUNDER)? {
        world.count("lost volume");
    } else {
        // A follower that has not heard from the founder since its restart could not refuse it.
        return world.halt(FOUNDER);
    }
    for _ in 0..rng.below(5) {
        for peer in world.ids().into_iter().filter(|id| *id != FOUNDER) {
            match rng.below(4) {
                0 => world.net.mend(peer, FOUNDER),
                1 => world.pause(peer, rng.below(3 * STEP_US)),
                _ => world.net.cut(peer, FOUNDER),
            }
        }
        world.restart(FOUNDER)?;
        pass(world, rng.below(3 * STEP_US))?;
        if world.is_up(FOUNDER) {
            world.count("impostor restarts");
            world.crash(FOUNDER, rng.chance(500))?;
        }
    }
    Ok(())
}
