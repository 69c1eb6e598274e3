//! Runs clusters whose volumes stay full.

use quorate_sim::full_volumes::CommandFlood::{AbsentKeys, ExistingKeys, Mixed, SingleRevisions};
use quorate_sim::full_volumes::{run_flood, run_minority};

fn seeds() -> std::ops::Range<u64> {
    0..if std::env::var_os("ALL_FAULTS").is_some() { 40 } else { 2 }
}

#[test]
fn no_flood_of_commands_prevents_the_deletion_that_restores_puts() {
    for seed in seeds() {
        for flood in [AbsentKeys, ExistingKeys, SingleRevisions, Mixed] {
            let voters = 1 + 2 * (seed % 2);
            assert_eq!(
                run_flood(seed, voters, flood).map_err(|violation| violation.0),
                Ok(()),
                "seed {seed}, {flood:?}"
            );
        }
    }
}

#[test]
fn a_full_member_blocks_no_puts_and_still_votes_and_takes_a_small_snapshot() {
    for seed in seeds() {
        assert_eq!(run_minority(seed).map_err(|violation| violation.0), Ok(()), "seed {seed}");
    }
}
