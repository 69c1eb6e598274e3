//! The names of the files and subdirectories in a data directory.

use std::io;
use std::path::Path;

pub const LOG: &str = "log";
pub const CHECKPOINTS: &str = "snap";
pub const PEERS: &str = "peers";
pub const STARTS: &str = "starts";
pub const HALTED: &str = "halted";
pub const CLUSTER_VERSION: &str = "cluster-version";
pub const REGISTERS: &str = "registers";
pub const HAS_REGISTERS: &str = "has-registers";
/// A marker file that a forced recovery creates. It is removed at the first start without `--force-new-cluster`.
pub const FORCED: &str = "forced";

/// The files that belong to one incarnation of the cluster. A recovery moves them aside.
pub(crate) const HISTORY_FILES: [&str; 8] =
    [LOG, CHECKPOINTS, PEERS, STARTS, HALTED, CLUSTER_VERSION, REGISTERS, HAS_REGISTERS];

/// Whether this data directory has a write-ahead log whose creation was completed.
pub fn has_log(data_dir: &Path) -> io::Result<bool> {
    data_dir.join(LOG).join(quorate_log::META_NAME).try_exists()
}
