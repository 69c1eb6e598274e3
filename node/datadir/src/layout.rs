//! The names of the files and subdirectories in a data directory.

use std::io;
use std::path::Path;

pub const LOG: &str = "log";
pub const CHECKPOINTS: &str = "snap";
pub const PEERS: &str = "peers";
pub const STARTS: &str = "starts";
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
pub(crate) const ETCD_GUARD: &str = "proxy";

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

/// Whether this data directory has a write-ahead log whose creation was completed.
pub fn has_log(data_dir: &Path) -> io::Result<bool> {
    data_dir.join(LOG).join(quorate_log::META_NAME).try_exists()
}

/// Prevents etcd from using this directory. etcd does not recognize a member's files, so it would start an empty store
/// beside them if an installer replaced the program.
pub fn exclude_etcd(data_dir: &Path) {
    let text =
        "This directory belongs to a Quorate member. This file prevents etcd from starting an empty store in it.\n";
    // Ignore a failure, so that a member with a full disk still starts.
    let _ = std::fs::write(data_dir.join(ETCD_GUARD), text);
}
