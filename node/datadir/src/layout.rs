//! The names of the files and subdirectories in a data directory.

use std::io;

use quorate_log::{DiskDirectory, DiskPath, OpenMode, unless_absent};

pub const LOG: &str = "log";
pub const CHECKPOINTS: &str = "snap";
pub const PEERS: &str = "peers";
pub const STARTS: &str = "starts";
pub const PROMISE: &str = "promise";
pub const ACTIVATED: &str = "activated";
pub const HALTED: &str = "halted";
/// The member IDs that this directory must not join under, because they have run on another directory.
pub const LOST_IDS: &str = "lost-ids";
/// What the members agreed on when they restored this cluster from the output of etcdutl.
pub const RESTORE_AGREEMENT: &str = "restore-agreement";
/// The subdirectory in which etcd and etcdutl keep all their files.
pub const ETCD_MEMBER: &str = "member";
pub const CLUSTER_VERSION: &str = "cluster-version";
pub const REGISTERS: &str = "registers";
pub const HAS_REGISTERS: &str = "has-registers";
/// A marker file that a forced recovery creates. It is removed at the first start without `--force-new-cluster`.
pub const FORCED: &str = "forced";
/// etcd 3.6 and later refuse to start if their data directory has an entry with this name.
const ETCD_GUARD: &str = "proxy";
/// A file that reserves space, so that a member can start and write small files on a full volume.
pub(crate) const RESERVE_FILE: &str = "room";
/// With a number as its extension, a directory of the files that a recovery has replaced.
pub(crate) const BEFORE_RECOVERY: &str = "before-recovery";

/// The entries that a member creates only after its log, apart from their extensions.
const LATER_ENTRIES: [&str; 11] = [
    PEERS,
    STARTS,
    PROMISE,
    ACTIVATED,
    HALTED,
    CLUSTER_VERSION,
    REGISTERS,
    HAS_REGISTERS,
    FORCED,
    RESTORE_AGREEMENT,
    BEFORE_RECOVERY,
];
/// The entries that a first start or a restore can leave if it is interrupted.
const EARLY_ENTRIES: [&str; 6] = [LOG, CHECKPOINTS, "restore", RESERVE_FILE, LOST_IDS, ETCD_GUARD];

/// The files that belong to one incarnation of the cluster. A recovery moves them aside.
pub(crate) const HISTORY_FILES: [&str; 10] = [
    LOG,
    CHECKPOINTS,
    PEERS,
    STARTS,
    HALTED,
    CLUSTER_VERSION,
    REGISTERS,
    HAS_REGISTERS,
    RESTORE_AGREEMENT,
    ETCD_MEMBER,
];

/// Whether a member creates an entry with this name in its data directory.
pub fn is_own(name: &str) -> bool {
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    LATER_ENTRIES.contains(&stem) || EARLY_ENTRIES.contains(&stem)
}

/// Whether this data directory has a log with its meta file. A directory without one is not necessarily new.
pub(crate) fn has_log(data_dir: &DiskPath) -> io::Result<bool> {
    data_dir.join(LOG).join(quorate_log::META_NAME).is_present()
}

/// Returns an entry that shows that a member has run in this directory, or `None` if the directory is new.
pub fn trace_of_member(data_dir: &DiskPath) -> anyhow::Result<Option<DiskPath>> {
    for entry in unless_absent(data_dir.list())?.unwrap_or_default() {
        let is_trace = match entry.name() {
            LOG => quorate_log::has_history(&mut DiskDirectory::read_only(&entry)?)?,
            // Releases before 0.7 create this directory before the log.
            CHECKPOINTS => !entry.list()?.is_empty(),
            name => LATER_ENTRIES.contains(&name) || name.starts_with(BEFORE_RECOVERY),
        };
        if is_trace {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

/// Whether a register file has been created, so that its absence means that acknowledged writes may be lost.
pub(crate) fn has_had_registers(data_dir: &DiskPath) -> io::Result<bool> {
    let has_end = |store| data_dir.join(store).join(quorate_log::END_NAME).is_present();
    Ok(data_dir.join(HAS_REGISTERS).is_present()? || has_end(LOG)? || has_end(REGISTERS)?)
}

/// Prevents etcd from using this directory. etcd does not recognize a member's files, so it would start an empty store
/// beside them if an installer replaced the program.
pub fn exclude_etcd(data_dir: &DiskPath) {
    let text =
        "This directory belongs to a Quorate member. This file prevents etcd from starting an empty store in it.\n";
    // Ignore a failure, so that a member with a full disk still starts.
    let _ = data_dir.join(ETCD_GUARD).open(OpenMode::Overwrite).and_then(|mut file| file.write_all(text.as_bytes()));
}
