//! Recovery from the damaged data directory of a real member.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_datadir::loss::DataLoss;
use quorate_datadir::survivor::Survivor;
use quorate_proto::quorate::v1::WriteRegisterRequest;
use quorate_proto::quorate::v1::register_client::RegisterClient;
use quorate_state::{KeyRange, Range};

use crate::common::{Cluster, until};

const KEYS: usize = 100;
/// The number of the first key that is written after the last checkpoint.
const FIRST_UNCOVERED: usize = 90;
const FLIPS_PER_FILE: usize = 40;

fn key(number: usize) -> String {
    format!("k{number:03}")
}

/// Returns a stopped member that has checkpoints, later log entries and registers. Its first log segments have been
/// deleted.
async fn stopped_member() -> Cluster {
    let mut cluster = Cluster::start(1, &["--snapshot-count=30", "--audit-interval=0", "--log-segment-bytes=1048576"]);
    for number in 0..KEYS {
        if number == FIRST_UNCOVERED {
            assert!(cluster.members[0].terminate(), "the member stops cleanly");
            cluster.flags.remove(0);
            cluster.run(0, "new");
        }
        let padding = "x".repeat(if number < 20 { 60_000 } else { 0 });
        cluster.members[0].put_surely(&key(number), &format!("value-{number}-{padding}")).await;
    }
    for name in ["a", "b"] {
        let request = WriteRegisterRequest { key: name.into(), value: "register".into() };
        let client = RegisterClient::new(cluster.members[0].client_channel());
        until("the register is written", || async { client.clone().write(request.clone()).await.ok() }).await;
    }
    cluster.members[0].put_surely(&key(KEYS), "last").await;
    cluster.members[0].kill();
    cluster
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path()).collect();
    paths.sort();
    paths.into_iter().flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn flip(path: &Path, offset: usize, mask: u8) {
    let (file, mut byte) = (File::options().read(true).write(true).open(path).expect("the file exists"), [0]);
    file.read_exact_at(&mut byte, offset as u64).expect("the offset is within the file");
    file.write_all_at(&[byte[0] ^ mask], offset as u64).expect("the file is writable");
}

fn keys(survivor: &Survivor) -> BTreeMap<Bytes, Bytes> {
    let all = survivor.salvaged.view.range(&Range { range: KeyRange::all(), ..Range::default() });
    all.expect("the current revision is readable").kvs.iter().map(|kv| (kv.copy_key(), kv.shared_value())).collect()
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn recovery_after_any_flipped_byte_returns_all_data_or_reports_the_loss() {
    let cluster = stopped_member().await;
    let data_dir = cluster.data_dir(0);
    let (all_keys, all_registers) = {
        let intact = Survivor::read(&data_dir).expect("the directory is intact");
        (keys(&intact), intact.extension.registers.clone())
    };
    assert_eq!((all_keys.len(), all_registers.len()), (KEYS + 1, 2));
    let seed = fastrand::u64(..);
    let (mut random, mut losses) = (fastrand::Rng::with_seed(seed), 0);
    for path in files(&data_dir) {
        let bytes = fs::read(&path).expect("the file is readable");
        // Most bytes of the file are unused space or the padding in values. Aim most of the bit flips at the remaining
        // bytes.
        let structure: Vec<usize> = (0..bytes.len()).filter(|offset| ![0, b'x'].contains(&bytes[*offset])).collect();
        // Random bit flips might miss all the log entries that were written after the last checkpoint, so one flip
        // always targets such an entry.
        let value = format!("value-{}-", FIRST_UNCOVERED + 5);
        let mut offsets = Vec::from_iter(bytes.windows(value.len()).position(|window| window == value.as_bytes()));
        for round in 0..FLIPS_PER_FILE.min(bytes.len()).min(structure.len() + 2) {
            let structural = random.choice(&structure).filter(|_| !round.is_multiple_of(4));
            offsets.push(structural.map_or_else(|| random.usize(..bytes.len()), |at| *at));
        }
        for offset in offsets {
            let (mask, place) = (random.u8(1..), format!("seed {seed}, {} at byte {offset}", path.display()));
            flip(&path, offset, mask);
            match Survivor::read_with(&data_dir, DataLoss::Accept) {
                Ok(survivor) => {
                    let (found, warnings) = (keys(&survivor), survivor.extension.warnings().join("\n"));
                    assert!(
                        all_keys.iter().take(found.len()).eq(&found),
                        "{place}: the keys are not a prefix of the writes"
                    );
                    assert!(found.len() == all_keys.len() || warnings.contains(" lost"), "{place}: {warnings}");
                    let names_registers = warnings.contains("register file");
                    assert!(survivor.extension.registers == all_registers || names_registers, "{place}: {warnings}");
                    if survivor.summary()["log_damage"].is_null() {
                        drop(survivor);
                        let strict = Survivor::read(&data_dir);
                        assert!(strict.is_ok(), "{place}: the summary omits a loss that needs consent: {strict:?}");
                    }
                    losses += usize::from(found.len() < all_keys.len());
                }
                Err(error) => {
                    assert!(format!("{error:#}").contains("are lost, and nothing is left"), "{place}: {error:#}")
                }
            }
            flip(&path, offset, mask);
        }
    }
    assert!(losses > 0, "seed {seed}: no flip caused a loss");
}

#[tokio::test]
async fn forced_recovery_of_a_damaged_log_requires_accept_data_loss() {
    let mut cluster = stopped_member().await;
    let (data_dir, damaged) = (cluster.data_dir(0), FIRST_UNCOVERED + 5);
    let value = format!("value-{damaged}-");
    for path in files(&data_dir.join("log")) {
        let bytes = fs::read(&path).expect("the file is readable");
        if let Some(offset) = bytes.windows(value.len()).position(|window| window == value.as_bytes()) {
            flip(&path, offset, 1);
        }
    }
    let loss = Survivor::read_with(&data_dir, DataLoss::Accept).expect("the loss is accepted").loss;
    assert_eq!(loss.expect("a write is lost").keys, (damaged + 1..=KEYS).map(key).collect());

    cluster.flags.push("--force-new-cluster".to_owned());
    cluster.run(0, "new");
    until("the recovery is refused", || async { cluster.log(0).contains("add --accept-data-loss").then_some(()) })
        .await;
    cluster.members[0].kill();
    cluster.flags.push("--accept-data-loss".to_owned());
    cluster.run(0, "new");
    cluster.await_count(0, damaged as i64).await;
}
