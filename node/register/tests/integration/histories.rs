//! Randomized fault injection: each seed produces a history of register calls that must be linearizable.
//!
//! Set `REGISTER_SEED=7` to run a single seed, or `REGISTER_SEEDS=100000` to run more seeds.

use crate::world::World;
use quorate_checker::registers;
use quorate_checker::strict::Covered;

const SEEDS: u64 = 400;
const STEPS: usize = 3_000;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

fn run(seed: u64) -> Result<(Covered, [usize; 2]), String> {
    let mut world = World::new(seed);
    (0..STEPS).for_each(|_| world.step());
    let healed = world.heal();
    let covered = registers::check(&world.seen.calls);
    let covered = covered.map_err(|misordered| misordered.to_string())?;
    healed?;
    let happened = [world.moves, world.fixed_writes];
    world.outlive_loss().map(|()| (covered, happened))
}

#[test]
fn every_history_is_linearizable() {
    let seeds = match number("REGISTER_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("REGISTER_SEEDS").unwrap_or(SEEDS),
    };
    let count = seeds.end - seeds.start;
    let (mut all, mut moved, mut fixed) = (Covered::default(), 0, 0);
    for seed in seeds {
        let (covered, [moves, fixed_writes]) = run(seed).unwrap_or_else(|why| {
            panic!("REGISTER_SEED={seed} cargo test -p quorate-register --test integration histories: {why}")
        });
        all.writes += covered.writes;
        all.reads += covered.reads;
        all.settled_executed += covered.settled_executed;
        all.settled_absent += covered.settled_absent;
        all.refused += covered.refused;
        moved += moves;
        fixed += fixed_writes;
    }
    println!("{count} seeds: {all:?}, registers moved {moved} times, {fixed} writes by fixed quorums");
    if count >= SEEDS {
        // Check that the runs did enough work to be meaningful.
        let per_seed = |number: usize| number as u64 / count;
        assert!(per_seed(all.writes) > 10 && per_seed(all.reads) > 10 && per_seed(moved) > 0, "{all:?} {moved}");
        assert!(per_seed(fixed) > 0, "{fixed}");
    }
}
