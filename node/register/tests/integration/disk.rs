//! What a replica has said holds, wherever power is lost; and one that lost what it promised says nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_log::FaultyDisk;
use quorate_log::faulty::Survival;
use quorate_register::{Asked, Epoch, Keeper, RegisterError, RegisterOwner, RegisterQuestion, Reply, Stamped, Tag};

const OWNER: RegisterOwner = RegisterOwner { cluster_id: 1, member_id: 2, salt: 3 };
const BYTES_MAX: u64 = 16 << 20;
const FILE: &str = "registers";

fn open(disk: &FaultyDisk, is_new: bool) -> Result<Keeper<FaultyDisk>, RegisterError> {
    Keeper::open(disk.clone(), OWNER, BYTES_MAX, is_new)
}

fn store(epoch: u64, key: &str, counter: u64, bytes: usize) -> Asked {
    let epoch = Arc::new(Epoch { number: epoch, ..Epoch::default() });
    let value = Bytes::from(vec![u8::try_from(counter % 251).expect("small"); bytes]);
    let stamped = Stamped { tag: Tag { counter, nonce: 1 }, value };
    Asked { epoch, question: RegisterQuestion::Store { key: Bytes::copy_from_slice(key.as_bytes()), stamped } }
}

/// Small and large values, until the file is written anew; and later epochs between. All are newer than those of an earlier life.
fn questions(life: u64) -> Vec<Vec<Asked>> {
    let store = |epoch, key, counter, bytes| store(10 * life + epoch, key, 20 * life + counter, bytes);
    let large = (1..=11).map(|counter| vec![store(counter / 4, "large", counter, 220 << 10)]);
    let small = (1..=3).map(|counter| vec![store(9, "a", counter, 5), store(9, "b", counter, 600)]);
    large.chain(small).collect()
}

/// Highest counter by key, and the epoch.
type Told = (BTreeMap<Bytes, u64>, u64);

/// Asks everything until the machine dies; gives what was answered.
fn run(keeper: &mut Keeper<FaultyDisk>, life: u64) -> Told {
    let mut told = Told::default();
    for asked in questions(life) {
        let Ok(replies) = keeper.answer(&asked) else { break };
        for (asked, reply) in asked.iter().zip(replies) {
            assert_eq!(reply, Reply::Done);
            let RegisterQuestion::Store { key, stamped } = &asked.question else { continue };
            told.0.insert(key.clone(), stamped.tag.counter);
            told.1 = asked.epoch.number;
        }
    }
    told
}

fn check(keeper: &mut Keeper<FaultyDisk>, (counters, epoch): &Told, when: &str) {
    assert!(keeper.replica().epoch().number >= *epoch, "{when}: it had promised epoch {epoch}");
    let newest = keeper.replica().epoch().clone();
    for (key, counter) in counters {
        let asked = Asked { epoch: newest.clone(), question: RegisterQuestion::Value { key: key.clone() } };
        let replies = keeper.answer(&[asked]).expect("it answers");
        let [Reply::Holds(Stamped { tag, value })] = &replies[..] else { panic!("{when}: {replies:?}") };
        assert!(tag.counter >= *counter, "{when}: it had said that it holds {counter} of {key:?}, not {tag:?}");
        assert!(value.iter().all(|byte| u64::from(*byte) == tag.counter % 251), "{when}: a value of another tag");
    }
}

#[test]
fn whatever_was_answered_survives_a_loss_of_power_at_any_moment() {
    let disk = FaultyDisk::new(1);
    let mut keeper = open(&disk, true).expect("a new one");
    let before = disk.op_count();
    let all = run(&mut keeper, 0);
    assert_eq!(all.0.len(), 3);
    let written: u64 = questions(0).iter().flatten().map(|asked| asked.size_bytes() as u64).sum();
    assert!(disk.used_bytes() < written, "the file was written anew on the way");
    let last = disk.op_count();
    for op in before + 1..=last {
        for survival in [Survival::Nothing, Survival::Subset, Survival::Everything] {
            let disk = FaultyDisk::new(op);
            let mut keeper = open(&disk, true).expect("a new one");
            disk.crash_at(op);
            let told = run(&mut keeper, 0);
            disk.power_loss(survival);
            let when = format!("power lost in operation {op}, {survival:?}");
            let mut keeper = open(&disk, false).unwrap_or_else(|error| panic!("{when}: {error}"));
            check(&mut keeper, &told, &when);
            // It goes on from there, and another loss takes nothing back.
            let told = run(&mut keeper, 1);
            disk.power_loss(Survival::Nothing);
            check(&mut open(&disk, false).expect("it opens"), &told, &when);
        }
    }
}

#[test]
fn a_member_whose_registers_are_gone_or_damaged_is_refused() {
    let disk = FaultyDisk::new(1);
    assert!(matches!(open(&disk, false), Err(RegisterError::Missing)));
    let mut keeper = open(&disk, true).expect("a new one");
    for counter in 1..=3 {
        keeper.answer(&[store(1, "a", counter, 100)]).expect("it answers");
    }
    let stranger = RegisterOwner { member_id: 7, ..OWNER };
    assert!(matches!(
        Keeper::open(disk.clone(), stranger, BYTES_MAX, false),
        Err(RegisterError::Foreign { member_id: 2, .. })
    ));
    // Each byte of the first two batches; the third cannot be told from one that was never flushed.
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
fn after_a_failed_flush_nothing_is_answered_until_a_new_start() {
    let disk = FaultyDisk::new(4);
    let mut keeper = open(&disk, true).expect("a new one");
    keeper.answer(&[store(1, "a", 1, 10)]).expect("it answers");
    disk.fail_next_sync();
    assert!(matches!(keeper.answer(&[store(1, "a", 2, 10)]), Err(RegisterError::Io(_))));
    assert!(matches!(keeper.answer(&[store(1, "a", 3, 10)]), Err(RegisterError::Failed)));
    disk.process_crash();
    check(&mut open(&disk, false).expect("it opens"), &(BTreeMap::from([("a".into(), 1)]), 1), "a new start");
}

#[test]
fn on_a_full_volume_only_what_makes_room_is_taken() {
    let disk = FaultyDisk::new(5);
    let mut keeper = open(&disk, true).expect("a new one");
    keeper.answer(&[store(1, "a", 1, 1_000)]).expect("it answers");
    disk.set_capacity(Some(disk.used_bytes() + (1 << 20)));
    let replies = keeper.answer(&[store(1, "b", 1, 10), store(1, "a", 2, 0)]).expect("it answers");
    assert_eq!(replies, [Reply::Full, Reply::Done]);
}
