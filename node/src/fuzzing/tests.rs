//! Runs fuzz targets on seeded mutations of their corpus, without instrumentation.

use super::*;

fn mutate(rng: &mut fastrand::Rng, input: &mut Vec<u8>, donor: &[u8]) {
    let at = rng.usize(..input.len());
    match rng.u8(..8) {
        0 => input.truncate(at + 1),
        1 => drop(input.drain(at + 1..input.len().min(at + rng.usize(1..9)))),
        2 => drop(input.splice(at..at, donor[rng.usize(..donor.len())..].iter().take(rng.usize(..24)).copied())),
        3 => input[at] = rng.choice([0, 0x7f, 0x80, 0xff]).unwrap(),
        4 => input[at] = donor[rng.usize(..donor.len())],
        _ => input[at] ^= 1 << rng.u8(..8),
    }
}

fn run(target: fn(&[u8]), corpus: &[Vec<u8>], runs: u64) {
    corpus.iter().for_each(|input| target(input));
    for seed in 0..runs {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let (mut input, donor) = (rng.choice(corpus).unwrap().clone(), rng.choice(corpus).unwrap());
        (0..rng.u8(1..4)).for_each(|_| mutate(rng, &mut input, donor));
        assert!(std::panic::catch_unwind(|| target(&input)).is_ok(), "seed {seed}: {}", input.escape_ascii());
    }
}

#[test]
fn the_json_gateway_survives_mutated_requests() {
    run(json_gateway, &json_gateway_seeds(), 10_000);
}

#[test]
fn the_hpack_rewriter_survives_mutated_frames() {
    run(hpack_rewriter, &hpack_rewriter_seeds(), 10_000);
}

#[test]
fn the_backup_reader_survives_damaged_files() {
    run(backup_file, &backup_file_seeds(), 10_000);
}
