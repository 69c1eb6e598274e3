//! Checks that acknowledged state survives a power loss at any point, and that a copy that has lost state refuses to
//! serve.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_log::FaultyDisk;
use quorate_log::faulty::Survival;
use quorate_register::{
    DurableCopy, Epoch, EpochRequest, RegisterError, RegisterOwner, RegisterRequest, Reply, Stamped, Tag,
};

const OWNER: RegisterOwner = RegisterOwner { cluster_id: 1, member_id: 2, salt: 3 };
const BYTES_MAX: u64 = 16 << 20;
const FILE: &str = "registers";

fn open(disk: &FaultyDisk, is_new: bool) -> Result<DurableCopy<FaultyDisk>, RegisterError> {
    DurableCopy::open(disk.clone(), OWNER, BYTES_MAX, is_new)
}

fn store(epoch: u64, key: &str, counter: u64, bytes: usize) -> EpochRequest {
    let epoch = Arc::new(Epoch { number: epoch, ..Epoch::default() });
    let value = Bytes::from(vec![u8::try_from(counter % 251).expect("small"); bytes]);
    let stamped = Stamped { tag: Tag { counter, nonce: 1 }, value };
    EpochRequest { epoch, question: RegisterRequest::Store { key: Bytes::copy_from_slice(key.as_bytes()), stamped } }
}

/// Returns batches of small and large writes across several epochs, enough to trigger a file rewrite. `life` is the
/// number of restarts so far. The tags and epochs increase with each restart.
fn questions(life: u64) -> Vec<Vec<EpochRequest>> {
    let store = |epoch, key, counter, bytes| store(10 * life + epoch, key, 20 * life + counter, bytes);
    let large = (1..=11).map(|counter| vec![store(counter / 4, "large", counter, 220 << 10)]);
    let small = (1..=3).map(|counter| vec![store(9, "a", counter, 5), store(9, "b", counter, 600)]);
    large.chain(small).collect()
}

/// The acknowledged state: the highest tag counter of each key, and the epoch number.
type Acknowledged = (BTreeMap<Bytes, u64>, u64);

/// Sends requests until the disk crashes, and returns the acknowledged state.
fn run(durable_copy: &mut DurableCopy<FaultyDisk>, life: u64) -> Acknowledged {
    let mut acknowledged = Acknowledged::default();
    for asked in questions(life) {
        let Ok(replies) = durable_copy.answer(&asked) else { break };
        for (asked, reply) in asked.iter().zip(replies) {
            assert_eq!(reply, Reply::Done);
            let RegisterRequest::Store { key, stamped } = &asked.question else { continue };
            acknowledged.0.insert(key.clone(), stamped.tag.counter);
            acknowledged.1 = asked.epoch.number;
        }
    }
    acknowledged
}

fn check(durable_copy: &mut DurableCopy<FaultyDisk>, (counters, epoch): &Acknowledged, when: &str) {
    assert!(durable_copy.state().epoch().number >= *epoch, "{when}: acknowledged epoch {epoch} was lost");
    let newest = durable_copy.state().epoch().clone();
    for (key, counter) in counters {
        let asked = EpochRequest { epoch: newest.clone(), question: RegisterRequest::Value { key: key.clone() } };
        let replies = durable_copy.answer(&[asked]).expect("the read succeeds");
        let [Reply::Holds(Stamped { tag, value })] = &replies[..] else { panic!("{when}: {replies:?}") };
        assert!(tag.counter >= *counter, "{when}: counter {counter} of {key:?} was acknowledged, but found {tag:?}");
        assert!(
            value.iter().all(|byte| u64::from(*byte) == tag.counter % 251),
            "{when}: the value does not match its tag"
        );
    }
}

#[test]
fn acknowledged_writes_survive_a_power_loss_at_any_point() {
    let disk = FaultyDisk::new(1);
    let mut durable_copy = open(&disk, true).expect("a new file is created");
    let before = disk.op_count();
    let all = run(&mut durable_copy, 0);
    assert_eq!(all.0.len(), 3);
    let written: u64 = questions(0).iter().flatten().map(|asked| asked.size_bytes() as u64).sum();
    assert!(disk.used_bytes() < written, "the file should have been rewritten");
    let last = disk.op_count();
    for op in before + 1..=last {
        for survival in [Survival::Nothing, Survival::Subset, Survival::Everything] {
            let disk = FaultyDisk::new(op);
            let mut durable_copy = open(&disk, true).expect("a new file is created");
            disk.crash_at(op);
            let acknowledged = run(&mut durable_copy, 0);
            disk.power_loss(survival);
            let when = format!("power lost in operation {op}, {survival:?}");
            let mut durable_copy = open(&disk, false).unwrap_or_else(|error| panic!("{when}: {error}"));
            check(&mut durable_copy, &acknowledged, &when);
            // Writes after the recovery must survive a second power loss.
            let acknowledged = run(&mut durable_copy, 1);
            disk.power_loss(Survival::Nothing);
            check(&mut open(&disk, false).expect("the file opens"), &acknowledged, &when);
        }
    }
}

#[test]
fn a_register_file_is_rejected_if_it_is_missing_or_damaged_or_belongs_to_another_member() {
    let disk = FaultyDisk::new(1);
    assert!(matches!(open(&disk, false), Err(RegisterError::Missing)));
    let mut durable_copy = open(&disk, true).expect("a new file is created");
    for counter in 1..=3 {
        durable_copy.answer(&[store(1, "a", counter, 100)]).expect("the write succeeds");
    }
    let other_owner = RegisterOwner { member_id: 7, ..OWNER };
    assert!(matches!(
        DurableCopy::open(disk.clone(), other_owner, BYTES_MAX, false),
        Err(RegisterError::Foreign { member_id: 2, .. })
    ));
    // Corrupt only the first two batches, because a damaged last batch is indistinguishable from a batch that was never
    // flushed.
    let bytes = disk.medium(FILE).expect("a file");
    let last = bytes.windows(100).rposition(|window| window == [3; 100]).expect("the third value") - 80;
    for at in (0..last).step_by(3) {
        disk.rot(FILE, at, 0x10);
        let opened = open(&disk, false);
        let is_padding = at < 64 || bytes[at] == 0;
        assert!(
            matches!(opened, Err(RegisterError::Damaged { .. })) || is_padding && opened.is_ok(),
            "a flipped bit at {at}: {opened:?}"
        );
        disk.overwrite(FILE, 0, &bytes);
    }
}

#[test]
fn a_failed_flush_blocks_all_replies_until_restart() {
    let disk = FaultyDisk::new(4);
    let mut durable_copy = open(&disk, true).expect("a new file is created");
    durable_copy.answer(&[store(1, "a", 1, 10)]).expect("the write succeeds");
    disk.fail_next_sync();
    assert!(matches!(durable_copy.answer(&[store(1, "a", 2, 10)]), Err(RegisterError::Io(_))));
    assert!(matches!(durable_copy.answer(&[store(1, "a", 3, 10)]), Err(RegisterError::Failed)));
    disk.process_crash();
    check(
        &mut open(&disk, false).expect("the file opens"),
        &(BTreeMap::from([("a".into(), 1)]), 1),
        "after the restart",
    );
}

#[test]
fn a_full_volume_accepts_only_writes_that_add_no_data() {
    let disk = FaultyDisk::new(5);
    let mut durable_copy = open(&disk, true).expect("a new file is created");
    durable_copy.answer(&[store(1, "a", 1, 1_000)]).expect("the write succeeds");
    disk.set_capacity(Some(disk.used_bytes() + (1 << 20)));
    let replies = durable_copy.answer(&[store(1, "b", 1, 10), store(1, "a", 2, 0)]).expect("the batch is handled");
    assert_eq!(replies, [Reply::Full, Reply::Done]);
}
