//! Replays the corpus and the seeds without instrumentation.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::targets::TARGETS;
use crate::{corpus, seeds};

fn directory() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/corpus"))
}

#[test]
fn every_fuzz_target_passes_on_its_corpus_and_seed_inputs() {
    let mut seeds = seeds::by_target();
    for target in TARGETS {
        let packed = corpus::read(&corpus::archive_of(directory(), target.name)).unwrap();
        let generated = seeds.remove(target.name).unwrap_or_default();
        assert!(!generated.is_empty(), "{} has no seeds: add some to seeds.rs", target.name);
        assert!(!packed.is_empty(), "{} has no corpus: run `cargo xtask fuzz --seeds`", target.name);
        for input in packed.iter().chain(&generated) {
            let passed = std::panic::catch_unwind(|| (target.run)(input)).is_ok();
            assert!(passed, "{} fails on {}", target.name, corpus::hex(input));
        }
    }
    assert!(seeds.is_empty(), "these seeds have no target: {:?}", seeds.keys());
}

#[test]
fn every_corpus_archive_has_a_fuzz_target_and_repacks_to_the_same_bytes() {
    let archives: BTreeSet<_> = fs::read_dir(directory()).unwrap().map(|file| file.unwrap().path()).collect();
    assert_eq!(archives, TARGETS.iter().map(|target| corpus::archive_of(directory(), target.name)).collect());
    for archive in archives {
        let (dir, repacked) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        corpus::unpack(&archive, dir.path()).unwrap();
        corpus::pack(repacked.path(), dir.path()).unwrap();
        assert!(fs::read(&repacked).unwrap() == fs::read(&archive).unwrap(), "{} changed", archive.display());
    }
}

#[test]
fn the_error_for_a_damaged_corpus_archive_names_the_line() {
    let archive = tempfile::NamedTempFile::new().unwrap();
    for damaged in ["0", "zz", "0é0"] {
        fs::write(&archive, format!("00ff\n{damaged}\n")).unwrap();
        let error = corpus::read(archive.path()).unwrap_err().to_string();
        assert!(error.contains(":2: "), "{error}");
    }
}
