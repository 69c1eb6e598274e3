//! Decisions about backups. They are independent of the cluster planner, so a failing backup never delays a repair.
//!
//! ```text
//! ConsistentScheduledBackup ─ schedule ─> ConsistentBackup ─ run ─> Job ─> output
//!                           ├ archiver ─> pod ─┐
//!                           └ scan ─────> pod ─┴─> whether the backups still exist
//! ```

pub mod archiver;
mod conditions;
mod cron;
pub mod run;
pub mod scan;
pub mod schedule;
mod source;
mod stored;
mod validate;

pub use conditions::{BackupEvent, backup_events, condition_warning};
pub use source::{BackupSource, pod_model};
pub use validate::deadline_ms;

pub use crate::model::backup::{BackupOutput, BackupOutputEntry, BackupProblem, ScannedState};

/// Maximum length of a name. It leaves space for the suffix that Kubernetes adds to the name of a pod.
const NAME_BYTES_MAX: usize = 56;

/// Returns `name-suffix`, with `name` shortened if necessary so that the result is a valid label value and Job name.
pub fn suffixed(name: &str, suffix: &str) -> String {
    let stem: String = name.replace('.', "-").chars().take(NAME_BYTES_MAX - 1 - suffix.len()).collect();
    format!("{}-{suffix}", stem.trim_end_matches('-'))
}

/// Hashes `text` to eight hexadecimal digits. The result is stable across releases.
pub fn short_hash(text: &str) -> String {
    format!("{:08x}", quorate_api::names::seed(text) & 0xffff_ffff)
}
