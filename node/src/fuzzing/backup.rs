//! The fuzz target for backup files.

use std::sync::LazyLock;

use quorate_backup::{Backup, BackupExtension};
use quorate_state::{ClusterVersion, Command, DeleteRange, KeyRange, Machine, Put, SettingChange};

/// A valid backup file, and the offsets of all its bytes that are not padding.
static SAMPLE: LazyLock<(Vec<u8>, Vec<usize>)> = LazyLock::new(|| {
    let put = |n: u8| Put {
        key: vec![1 + n % 4].into(),
        value: vec![0; usize::from(n) * 700].into(),
        lease: 7,
        ..Put::default()
    };
    let mut commands = vec![
        Command::ClusterVersion(ClusterVersion::SUPPORTED),
        Command::LeaseGrant { id: 7, ttl: 60 },
        Command::Configure(vec![SettingChange::new("consistency", Some("lease"))]),
    ];
    commands.extend((0..8).map(|n| Command::Put(put(n))));
    commands.extend([
        DeleteRange { range: KeyRange::one("\x01"), prev_kv: false }.into(),
        Command::Compact { revision: 6 },
    ]);
    let mut machine = Machine::new();
    for (index, command) in (1..).zip(&commands) {
        machine.apply(index, 1, Some(command)).outcome.expect("the sample commands are valid");
    }
    let view = machine.view();
    let extension = BackupExtension::new(&view, 1, [("r".into(), "v".into())].into(), Vec::new());
    let file: Vec<u8> = Backup::of(&view, extension).pieces(1 << 20).flatten().collect();
    let offsets = (0..file.len()).filter(|at| file[at / 8 * 8..].iter().take(8).any(|byte| *byte != 0)).collect();
    (file, offsets)
});

/// Fuzzes the backup file parser. A backup is larger than a fuzzer's input, so the input is read as a list of
/// three-byte edits to a valid file: two bytes select an offset, and the third is the new value. If two bytes remain at
/// the end, they select a length to which the file is truncated.
pub fn backup_file(data: &[u8]) {
    let (mut file, offsets) = (SAMPLE.0.clone(), &SAMPLE.1);
    let offset = |low, high| offsets[usize::from(u16::from_le_bytes([low, high])) % offsets.len()];
    for edit in data.chunks(3) {
        match *edit {
            [low, high, value] => file[offset(low, high)] = value,
            [low, high] => file.truncate(offset(low, high)),
            _ => {}
        }
    }
    quorate_backup::fuzz(&file);
}

pub fn backup_file_seeds() -> Vec<Vec<u8>> {
    (0..16).map(|n| vec![n * 17, n / 2, 255 >> (n % 8)]).collect()
}
