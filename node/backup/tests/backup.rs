//! Tests that a backup can be written and read back unchanged, and that the reader rejects damaged files without
//! hanging.
#![allow(clippy::unwrap_used, reason = "a test may fail by panicking, in its helpers too")]

use std::io::Write;
use std::path::Path;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_backup::partial::{PartialFile, publish};
use quorate_backup::{Backup, BackupError, BackupExtension, BackupFile, SavedVersion};
use quorate_state::command::{DeleteRange, KeyRange, Put};
use quorate_state::{Command, Machine, View};
use tempfile::NamedTempFile;

const CHECKSUM_BYTES: usize = 32;
const PIECE_BYTES: usize = 32 << 10;

#[derive(Clone, Debug)]
enum Change {
    Put { key: u8, value_bytes: usize, lease: i64 },
    Delete { from: u8, to: u8 },
    Compact { back: i64 },
}

fn change() -> impl Strategy<Value = Change> {
    // Generate mostly small values, some values close to the page size, and a few values that span many pages.
    let value_bytes = prop_oneof![8 => 0..200_usize, 2 => 3_900..4_200_usize, 1 => 0..40_000_usize];
    let put = (any::<u8>(), value_bytes, 0..3_i64);
    prop_oneof![
        12 => put.prop_map(|(key, value_bytes, lease)| Change::Put { key, value_bytes, lease }),
        2 => (any::<u8>(), any::<u8>()).prop_map(|(from, to)| Change::Delete { from, to }),
        1 => (0..30_i64).prop_map(|back| Change::Compact { back }),
    ]
}

fn key(number: u8) -> Bytes {
    vec![number; 1 + usize::from(number) % 40].into()
}

fn view_after(changes: &[Change]) -> View {
    let mut machine = Machine::new();
    let mut index = 0;
    let mut apply = |machine: &mut Machine, command: Command| {
        index += 1;
        machine.apply(index, 1, Some(&command));
    };
    apply(&mut machine, Command::ClusterVersion(quorate_state::ClusterVersion::SUPPORTED));
    apply(&mut machine, Command::LeaseGrant { id: -1, ttl: 60 });
    for id in [1, 2] {
        apply(&mut machine, Command::LeaseGrant { id, ttl: 60 * id });
    }
    for change in changes {
        let command = match *change {
            Change::Put { key: number, value_bytes, lease } => {
                let value = vec![number; value_bytes].into();
                Command::Put(Put { key: key(number), value, lease, ..Default::default() })
            }
            Change::Delete { from, to } => {
                let range = KeyRange::new(vec![from], vec![to]);
                Command::DeleteRange(DeleteRange { range, prev_kv: false })
            }
            Change::Compact { back } => Command::Compact { revision: machine.revision() - back },
        };
        apply(&mut machine, command);
    }
    machine.view()
}

fn written(view: &View) -> Vec<u8> {
    let backup = Backup::of(view, BackupExtension::new(view, 1, [("r".into(), "1".into())].into(), Vec::new()));
    let pieces = backup.pieces(PIECE_BYTES).inspect(|piece| assert!(piece.len() <= PIECE_BYTES));
    let bytes: Vec<u8> = pieces.flatten().collect();
    assert_eq!(bytes.len() as u64, backup.size_bytes() + CHECKSUM_BYTES as u64);
    bytes
}

fn file(bytes: &[u8]) -> NamedTempFile {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    file
}

fn versions(path: &Path, skip_checksum: bool) -> Result<Vec<SavedVersion>, BackupError> {
    BackupFile::open(path, skip_checksum)?.versions().collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..Default::default() })]

    #[test]
    fn a_backup_round_trips(changes in prop::collection::vec(change(), 0..600)) {
        let view = view_after(&changes);
        let file = file(&written(&view));
        let kept = view.versions();
        let expected = kept.iter().map(|version| SavedVersion {
            key: version.copy_key(),
            value: version.shared_value(),
            made_at: (version.mod_revision(), i64::from(version.sub_revision())),
            create_revision: version.create_revision(),
            version: version.version(),
            lease: version.lease(),
            is_deletion: version.is_tombstone(),
        });
        prop_assert_eq!(versions(file.path(), false).unwrap(), expected.collect::<Vec<_>>());

        let backup = BackupFile::open(file.path(), false).unwrap();
        let live_keys = backup.live_keys().unwrap();
        let mut restored: Vec<_> = live_keys.versions().map(|version| version.unwrap().key).collect();
        restored.sort_unstable();
        let mut there: Vec<_> = (0..=u8::MAX).map(key).filter(|key| view.get(key).is_some()).collect();
        there.sort_unstable();
        prop_assert_eq!(live_keys.key_count(), there.len());
        prop_assert_eq!(restored, there);
        for (id, ttl) in live_keys.leases() {
            prop_assert_eq!(ttl, 60 * id);
        }
    }

    #[test]
    fn a_damaged_file_is_refused(
        changes in prop::collection::vec(change(), 1..200),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        cut in any::<prop::sample::Index>(),
    ) {
        let whole = written(&view_after(&changes));
        let mut damaged = whole.clone();
        for (at, byte) in damage {
            let at = at.index(damaged.len());
            damaged[at] = byte;
        }
        let changed = file(&damaged);
        prop_assert_eq!(versions(changed.path(), false).is_err(), damaged != whole);
        // With the checksum skipped, the reader may return wrong data but must terminate.
        quorate_backup::fuzz(&damaged);
        let short = file(&whole[..cut.index(whole.len())]);
        prop_assert!(versions(short.path(), false).is_err());
    }
}

#[test]
fn files_that_are_not_backups_are_rejected() {
    let refused = |bytes: &[u8]| versions(file(bytes).path(), false).unwrap_err().to_string();
    assert!(refused(b"apiVersion: v1\n").contains("neither an etcd snapshot"));
    assert!(refused(&[0; 8_192 + CHECKSUM_BYTES]).contains("no valid bbolt header"));
    let whole = written(&view_after(&[]));
    assert!(refused(&whole[..whole.len() - CHECKSUM_BYTES]).contains("--skip-hash-check"));
    let download = file(&whole[..whole.len() - CHECKSUM_BYTES]);
    let error = BackupFile::read_transferred(download.path(), |_| anyhow::Ok(())).unwrap_err().to_string();
    assert!(error.contains("truncated"), "the commands that download have no --skip-hash-check: {error}");
    assert_eq!(versions(file(&whole).path(), false).unwrap(), []);
}

#[test]
fn a_backup_of_a_newer_release_is_refused() {
    let view = view_after(&[]);
    for (format, minor) in [(1, 0), (0, 1)] {
        let mut extension = BackupExtension::new(&view, 1, [].into(), Vec::new());
        let origin = extension.origin.as_mut().unwrap();
        (origin.format, origin.minor) = (origin.format + format, origin.minor + minor);
        let bytes: Vec<u8> = Backup::of(&view, extension).pieces(PIECE_BYTES).flatten().collect();
        assert!(matches!(versions(file(&bytes).path(), false), Err(BackupError::Newer(_))));
    }
}

#[test]
fn a_backup_with_many_long_user_and_register_names_round_trips() {
    let mut machine = view_after(&[]).to_machine();
    let names = (0..2_000).map(|number| Bytes::from(format!("{number:0200}")));
    for user in names.clone() {
        let add = Command::Auth(quorate_state::AuthCommand::AddUser { user, password: None });
        machine.apply(machine.applied_index() + 1, 1, Some(&add)).outcome.unwrap();
    }
    let view = machine.view();
    let extension = BackupExtension::new(&view, 1, names.map(|name| (name, "v".into())).collect(), Vec::new());
    let mut file = NamedTempFile::new().unwrap();
    Backup::of(&view, extension.clone()).pieces(PIECE_BYTES).for_each(|piece| file.write_all(&piece).unwrap());
    let read = BackupFile::open(file.path(), false).unwrap();
    assert!(*read.auth() == view.catalog().auth().image() && *read.extension() == extension);
}

#[test]
fn padding_takes_less_than_a_tenth_of_a_backup_and_the_checksum_is_verified_while_it_is_read() {
    let mut machine = Machine::new();
    for index in 1..=1_000_u64 {
        let put = Put { key: index.to_string().into(), value: vec![7; 4_096].into(), ..Put::default() };
        machine.apply(index, 1, Some(&put.into()));
    }
    let mut bytes = written(&machine.view());
    assert!(bytes.len() < 1_100 * 4_096, "{}", bytes.len());
    let count = |bytes: &[u8]| {
        BackupFile::read_transferred(file(bytes).path(), |file| file.live_keys().map(|live_keys| live_keys.key_count()))
    };
    assert_eq!(count(&bytes).unwrap(), 1_000);
    let value = bytes.windows(64).position(|window| window == [7; 64]).unwrap();
    bytes[value] = 8;
    assert!(matches!(count(&bytes), Err(BackupError::Changed)));
}

#[test]
fn a_download_is_published_only_if_both_the_stream_and_the_file_are_intact() {
    let whole = written(&view_after(&[Change::Put { key: 1, value_bytes: 100, lease: 0 }]));
    let is_published = |received: &[u8], stored: &[u8], piece_bytes: usize| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        let mut file = PartialFile::create(&path).unwrap();
        received.chunks(piece_bytes).for_each(|piece| file.append(piece).unwrap());
        let finished = file.finish(None).unwrap();
        std::fs::write(path.with_extension("part"), stored).unwrap();
        let is_ok = publish(&path, Ok(finished)).is_ok();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), usize::from(is_ok));
        is_ok
    };
    for piece_bytes in [7, 32, 33, whole.len() - 1, whole.len()] {
        assert!(is_published(&whole, &whole, piece_bytes), "{piece_bytes}");
    }
    // This byte is padding, so only a checksum can detect the change.
    let mut changed = whole.clone();
    changed[4_000] ^= 1;
    for damaged in [&changed[..], &whole[..whole.len() - CHECKSUM_BYTES], &whole.repeat(2)[..]] {
        assert!(!is_published(damaged, damaged, PIECE_BYTES));
        assert!(!is_published(&whole, damaged, PIECE_BYTES));
    }
}
