//! Registers under every fault there is: each seed is a history, and an order must explain it.
//!
//! `REGISTER_SEED=7` runs one seed only, `REGISTER_SEEDS=100000` more of them.

use crate::world::{Planted, World};
use quorate_audit::registers;
use quorate_audit::strict::Covered;

const SEEDS: u64 = 400;
const STEPS: usize = 3_000;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

fn run(seed: u64, planted: Planted) -> Result<(Covered, [usize; 2]), String> {
    let mut world = World::new(seed, planted);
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
        let (covered, [moves, fixed_writes]) = run(seed, Planted::default()).unwrap_or_else(|why| {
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
        // A run in which little happened proves little.
        let per_seed = |number: usize| number as u64 / count;
        assert!(per_seed(all.writes) > 10 && per_seed(all.reads) > 10 && per_seed(moved) > 0, "{all:?} {moved}");
        assert!(per_seed(fixed) > 0, "{fixed}");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn every_planted_bug_is_found() {
    use quorate_register::mutant::Mutant;
    let mut survivors = Vec::new();
    std::panic::set_hook(Box::new(|_| {}));
    for mutant in Mutant::ALL.iter().copied() {
        let began = std::time::Instant::now();
        let found = (0..20 * SEEDS).find_map(|seed| {
            // A planted bug may also break a promise inside.
            let run = std::panic::catch_unwind(|| run(seed, Some(mutant)));
            let why = run.unwrap_or_else(|_| Err("a panic".to_owned())).err()?;
            Some((seed, why.lines().next().unwrap_or_default().to_owned()))
        });
        match found {
            Some((seed, why)) => {
                println!("killed {} {} ms seed {seed}: {why}", mutant.name(), began.elapsed().as_millis());
            }
            None => {
                println!("SURVIVED {}", mutant.name());
                survivors.push(mutant);
            }
        }
    }
    drop(std::panic::take_hook());
    assert!(survivors.is_empty(), "planted bugs nobody finds: {survivors:?}");
}
