//! Backup histories and their restore windows.

use std::fmt;
use std::str::FromStr;

use jiff::{SignedDuration, Timestamp};
use quorate_archive::{ArchiveWindow, CLOCK_TOLERANCE_US, timestamp};
use quorate_backup::BackupOrigin;
use serde::{Deserialize, Serialize};

/// The epoch of incarnation numbers, 2026-01-01, in Unix microseconds. The incarnation of a restored backup history is
/// the time of the restore, in microseconds since this epoch.
pub(crate) const INCARNATION_EPOCH_US: u64 = 1_767_225_600_000_000;
/// Allows for stopping an idle original after its successor has started, and for small clock errors.
const LAST_UPLOAD_GRACE_US: u64 = 300_000_000;
const CLOCK_TOLERANCE: SignedDuration = SignedDuration::from_micros(CLOCK_TOLERANCE_US.cast_signed());
/// A backup is dated before its attempts to read the cluster, during which a restore can replace the history.
const FIRST_POINT_TOLERANCE: SignedDuration = SignedDuration::from_secs(5);
/// A cluster that is restored in place serves the older history until the very moment of the restore, so any skew that
/// the archiver tolerates would otherwise look like an overlap.
const IN_PLACE_TOLERANCE: SignedDuration = SignedDuration::from_secs(30);

/// Identifies a backup history, which is the lifetime of a cluster between two restores. Revisions are comparable only
/// within one history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct HistoryId {
    /// The dataset ID, which a restore preserves. It is 0 below cluster version 0.2.
    pub dataset_id: u64,
    pub incarnation: u64,
    pub cluster_id: u64,
}

impl HistoryId {
    pub fn of(origin: &BackupOrigin) -> HistoryId {
        HistoryId { dataset_id: origin.dataset_id, incarnation: origin.incarnation, cluster_id: origin.cluster_id }
    }

    pub fn is_restored(self) -> bool {
        self.incarnation > 1
    }

    /// Whether this history began with a later restore of the same data as `older`, and so can be its successor.
    pub(crate) fn may_replace(self, older: HistoryId) -> bool {
        self.incarnation > older.incarnation.max(1) && [0, self.dataset_id].contains(&older.dataset_id)
    }

    /// Whether this restored history ran beside the history `older` instead of succeeding it. `older` first showed its
    /// last revision at `changed_at`, and stored its last object at `alive_at`. `first_point` is the oldest point that
    /// this history still has.
    pub(crate) fn ran_beside(
        self,
        older: HistoryId,
        [changed_at, alive_at]: [Timestamp; 2],
        first_point: Option<Timestamp>,
    ) -> bool {
        let tolerance = if self.cluster_id == older.cluster_id { IN_PLACE_TOLERANCE } else { CLOCK_TOLERANCE };
        let restored = timestamp(self.incarnation.saturating_add(INCARNATION_EPOCH_US));
        changed_at.duration_since(restored) > tolerance
            || alive_at > self.end_of_handover()
            || first_point.is_some_and(|first| alive_at.duration_since(first) > FIRST_POINT_TOLERANCE)
    }

    /// The time until which the cluster that this restored history replaces may still upload.
    pub(crate) fn end_of_handover(self) -> Timestamp {
        timestamp(self.incarnation.saturating_add(INCARNATION_EPOCH_US + LAST_UPLOAD_GRACE_US))
    }

    pub fn log_prefix(self) -> String {
        format!("{self}/log")
    }

    pub fn backups_prefix(self) -> String {
        format!("{self}/backups")
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}-{}", self.dataset_id, self.cluster_id, self.incarnation)
    }
}

impl FromStr for HistoryId {
    type Err = String;

    fn from_str(text: &str) -> Result<HistoryId, String> {
        let mut fields = text.split('-');
        let mut next = |radix| u64::from_str_radix(fields.next()?, radix).ok();
        let mut parse = || Some(HistoryId { dataset_id: next(16)?, cluster_id: next(16)?, incarnation: next(10)? });
        let id = parse().filter(|id| id.to_string() == text);
        id.ok_or_else(|| format!("{text:?} is not a history: copy one from `quoratectl backup list`"))
    }
}

impl From<HistoryId> for String {
    fn from(id: HistoryId) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for HistoryId {
    type Error = String;

    fn try_from(text: String) -> Result<HistoryId, String> {
        text.parse()
    }
}

/// A restore window of one backup history. Every revision and time in the window can be restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HistoryWindow {
    pub history: HistoryId,
    pub from_revision: i64,
    pub from_time: Timestamp,
    pub to_revision: i64,
    pub to_time: Timestamp,
}

impl HistoryWindow {
    pub fn of_archive(history: HistoryId, window: ArchiveWindow) -> HistoryWindow {
        let ArchiveWindow { from_revision, to_revision, from_us, to_us } = window;
        HistoryWindow { history, from_revision, from_time: timestamp(from_us), to_revision, to_time: timestamp(to_us) }
    }
}
