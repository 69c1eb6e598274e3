//! Installing a backup through the log.

use quorate_state::restore::{LastRestore, SourceLabel};
use quorate_state::{
    AlarmOrigin, ClusterVersion, Command, CorruptAlarm, Fence, Guard, KeyValue, KeyValueFields, Machine, Put,
    RequestId, RestoreCommand, RestoreImage, RestorePlan, RestoreRefusal, RestoreStamp, SettingChange, StateError,
};

const UPLOAD: i64 = 1_000;
/// The simulated current time, 2027-01-15.
const NOW_US: u64 = 1_800_000_000_000_000;

/// Applies a command, and checks that it survives encoding and decoding.
fn apply(machine: &mut Machine, command: Command) -> Result<(), StateError> {
    let mut bytes = bytes::BytesMut::new();
    command.encode(&mut bytes);
    assert_eq!(Command::decode(bytes.freeze()).as_ref(), Ok(&command));
    machine.apply(machine.applied_index() + 1, 1, Some(&command)).outcome.map(drop)
}

fn put(key: &'static str, lease: i64) -> Command {
    Put { key: key.into(), value: "v".into(), lease, ..Put::default() }.into()
}

fn cluster(keys: &[(&'static str, i64)]) -> Machine {
    let mut machine = Machine::new();
    apply(&mut machine, Command::ClusterVersion(ClusterVersion::SUPPORTED)).unwrap();
    for &(key, lease) in keys {
        if lease != 0 {
            apply(&mut machine, Command::LeaseGrant { id: lease, ttl: 60 }).unwrap();
        }
        apply(&mut machine, put(key, lease)).unwrap();
    }
    machine
}

fn plan(source: &Machine, unix_us: u64, nonce: u64) -> RestorePlan {
    RestorePlan { source: source.view().image_source(), stamp: RestoreStamp { unix_us, nonce }, ..Default::default() }
}

/// Uploads `image` to `target`, and returns the command that installs it.
fn stage(target: &mut Machine, image: &RestoreImage, plan: RestorePlan) -> Command {
    apply(target, Command::LeaseGrant { id: UPLOAD, ttl: 60 }).unwrap();
    apply(target, Command::Restore(RestoreCommand::Stage { upload: UPLOAD, number: 0, part: image.encode() })).unwrap();
    Command::Restore(RestoreCommand::Install { upload: UPLOAD, parts: 1, keys: image.keys.len() as u64, plan })
}

#[test]
fn a_restore_keeps_key_revisions_and_is_durable_and_idempotent() {
    let (mut source, mut target) = (cluster(&[("b", 0), ("a", 7), ("b", 0)]), cluster(&[]));
    let settings = ["synchronous", "failure-domain/1"].map(|name| SettingChange::new(name, Some("ALL")));
    apply(&mut source, Command::Configure(settings.into())).unwrap();
    let install = stage(&mut target, &source.view().image(1), plan(&source, NOW_US, 0));
    assert_eq!((target.view().get(b"b"), target.revision()), (None, 1));
    apply(&mut target, install.clone()).unwrap();
    let restored = target.view().get(b"b").unwrap();
    assert_eq!((restored.create_revision(), restored.mod_revision(), restored.version()), (2, 4, 2));
    assert_eq!(target.view().catalog().settings("").collect::<Vec<_>>(), [("synchronous", "ALL")]);

    let guard = Guard { fences: Vec::new(), request: Some(RequestId { session: 7, number: 1 }) };
    let retried = Command::Guarded { guard, write: Box::new(put("c", 0)) };
    assert_eq!(apply(&mut target, retried), Err(StateError::SessionNotFound));
    let compact = Command::Compact { revision: target.revision() + 2 };
    for command in [put("b", 0), Command::LeaseRevoke { id: 7 }, compact, install] {
        apply(&mut target, command).unwrap();
        let reloaded = Machine::restore(target.view().snapshot_chunks(b"")).unwrap().machine;
        assert_eq!(reloaded.state_hash(), target.state_hash());
    }
    assert_eq!((target.view().get(b"a"), target.view().get(b"b").unwrap().version()), (None, 3));
}

#[test]
fn each_restore_gets_a_higher_revision_and_incarnation() {
    let restore = |source: &Machine, unix_us, nonce| {
        Machine::restored(source.view().image(1), &plan(source, unix_us, nonce), 1).unwrap()
    };
    let is_above = |new: &Machine, old: &Machine| {
        new.revision() > old.revision() + 50_000
            && new.view().catalog().incarnation() > old.view().catalog().incarnation()
    };
    let original = cluster(&[("a", 0)]);
    let first = restore(&original, NOW_US, 9);
    let chained = restore(&first, NOW_US + 1_000_000, 5);
    assert!(is_above(&first, &original) && is_above(&chained, &first));
    assert!(is_above(&restore(&original, NOW_US + 2_000_000, 1), &chained), "an older file after a newer one");
    assert!(is_above(&restore(&first, NOW_US - 60_000_000, 1), &first), "the clock is behind");
    let [one, two] = [1, 2].map(|nonce| restore(&original, 0, nonce).view().catalog().incarnation());
    assert_ne!(one, two, "the clock is not set");
}

#[test]
fn old_fences_are_rejected_after_an_overwriting_restore() {
    let (source, mut target) = (cluster(&[("l/9", 9)]), cluster(&[("l/5", 5), ("own", 0)]));
    let plan = RestorePlan { overwrite: true, ..plan(&source, NOW_US, 0) };
    let install = stage(&mut target, &source.view().image(1), plan);
    apply(&mut target, install).unwrap();
    assert_eq!(target.view().get(b"own").unwrap().mod_revision(), 3);
    let outcomes = ["l/9", "l/5"].map(|key| {
        let fence = Fence { lock_key: key.into(), token: target.view().get(key.as_bytes()).unwrap().create_revision() };
        let guard = Guard { fences: vec![fence], request: None };
        apply(&mut target, Command::Guarded { guard, write: Box::new(put("k", 0)) })
    });
    assert_eq!(outcomes, [Err(StateError::LockLost); 2]);
    let [saved, own] = [b"l/9", b"l/5"].map(|key| target.view().get(key).unwrap().create_revision());
    assert!(saved < own, "contenders never tie");
}

#[test]
fn a_refused_or_abandoned_restore_changes_nothing() {
    let source = cluster(&[("a", 0), ("b", 0)]);
    let damages: [fn(&mut KeyValueFields<'_>); 5] =
        [|kv| kv.key = b"b", |kv| kv.lease = 3, |kv| kv.mod_revision = 99, |kv| kv.version = 0, |kv| kv.key = b""];
    let invalid = damages.map(|damage| {
        let mut image = source.view().image(1);
        let mut fields = image.keys[0].fields();
        damage(&mut fields);
        image.keys[0] = KeyValue::new(fields);
        (cluster(&[]), image, RestoreRefusal::Invalid)
    });
    let occupied = (cluster(&[("own", 0)]), source.view().image(1), RestoreRefusal::NotEmpty);
    for (mut target, image, refusal) in invalid.into_iter().chain([occupied]) {
        let before = (target.state_hash(), target.size_bytes());
        let install = stage(&mut target, &image, plan(&source, NOW_US, 0));
        assert_eq!(apply(&mut target, install.clone()), Err(refusal.into()));
        apply(&mut target, Command::LeaseRevoke { id: UPLOAD }).unwrap();
        assert_eq!(apply(&mut target, install), Err(RestoreRefusal::Incomplete.into()));
        assert_eq!((target.state_hash(), target.size_bytes()), before);
    }
}

#[test]
fn restore_commands_need_cluster_version_0_2() {
    let mut machine = Machine::new();
    apply(&mut machine, Command::ClusterVersion(ClusterVersion::new(0, 1))).unwrap();
    let identify = Command::Restore(RestoreCommand::Identify { dataset_id: 1 });
    assert_eq!(apply(&mut machine, identify), Err(StateError::NotAllMembersCan));
}

#[test]
fn the_founding_id_needs_cluster_version_0_5_and_is_set_once() {
    let mut machine = Machine::new();
    let set = |founding_id| Command::Restore(RestoreCommand::SetFoundingId { founding_id });
    apply(&mut machine, Command::ClusterVersion(ClusterVersion::new(0, 4))).unwrap();
    assert_eq!(apply(&mut machine, set(1)), Err(StateError::NotAllMembersCan));
    for command in [Command::ClusterVersion(ClusterVersion::new(0, 5)), set(2), set(3)] {
        apply(&mut machine, command).unwrap();
    }
    assert_eq!(machine.overview().catalog().founding_id(), Some(2));
}

#[test]
fn revisions_after_a_restore_fit_in_14_digits_and_exceed_those_of_release_0_3() {
    const DAY_US: u64 = 86_400_000_000;
    let restore = |version, source: &Machine, unix_us| {
        Machine::restored_at(version, source.view().image(1), &plan(source, unix_us, 7), 1).unwrap()
    };
    let (original, v0_3) = (cluster(&[("a", 0)]), ClusterVersion::new(0, 3));
    let old = restore(v0_3, &original, NOW_US);
    assert_eq!(old.revision(), 32_774_400_000_007, "a change below version 0.4 would split a mixed cluster");
    assert!(restore(ClusterVersion::new(0, 4), &original, NOW_US + 1).revision() > old.revision());
    assert!(restore(ClusterVersion::new(0, 4), &original, NOW_US + 15 * 365 * DAY_US).revision() < 10_i64.pow(14));

    // In 2028, release 0.3 derives a higher revision from the clock than cluster version 0.4 does. Later restores must
    // still increase the revision.
    let mut current = restore(v0_3, &original, NOW_US + 365 * DAY_US);
    for day in 366..600 {
        let [earlier, later] =
            [0, 1_000_000].map(|us| restore(ClusterVersion::new(0, 4), &current, NOW_US + day * DAY_US + us));
        assert!(current.revision() < earlier.revision() && earlier.revision() < later.revision());
        current = later;
    }
    assert!(current.revision() < 10_i64.pow(14));
}

#[test]
fn a_version_0_4_restore_works_under_the_corrupt_alarm_and_records_its_source() {
    let (source, mut target) = (cluster(&[("a", 0), ("b", 0)]), cluster(&[]));
    let alarm = CorruptAlarm { member: 1, origin: AlarmOrigin::Administrator };
    apply(&mut target, Command::CorruptAlarm { alarm, is_raised: true }).unwrap();
    assert_eq!(apply(&mut target, Command::LeaseGrant { id: UPLOAD, ttl: 60 }), Err(StateError::Corrupt));
    let label = SourceLabel { name: "nightly".to_owned(), time_us: 5 };
    let part = RestoreImage { label: Some(label.clone()), ..source.view().image(1) }.encode();
    let open = RestoreCommand::Open { upload: UPLOAD, ttl: 60 };
    for step in [
        open.clone(),
        open.clone(),
        RestoreCommand::Stage { upload: UPLOAD, number: 0, part },
        RestoreCommand::Install { upload: UPLOAD, parts: 1, keys: 2, plan: plan(&source, NOW_US, 0) },
    ] {
        apply(&mut target, Command::Restore(step)).unwrap();
    }
    assert_eq!(
        target.catalog().last_restore(),
        Some(LastRestore { label, source_revision: 3, keys: 2, time_us: NOW_US })
    );
    assert!(target.catalog().is_write_protected() && target.catalog().settings("").next().is_none());

    let mut held =
        Machine::restored_at(ClusterVersion::new(0, 3), source.view().image(1), &plan(&source, NOW_US, 0), 1).unwrap();
    assert_eq!(held.catalog().last_restore(), None);
    assert_eq!(apply(&mut held, Command::Restore(open)), Err(StateError::NotAllMembersCan));
}
