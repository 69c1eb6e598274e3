//! The point to restore, and the ranges of points that can be restored.

use std::fmt;

use jiff::Timestamp;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreTarget {
    Latest,
    /// The last state that had this revision.
    Revision(i64),
    /// The last state known to be committed at this time, in Unix microseconds.
    Time(u64),
}

/// A restore window: a range of restorable points without gaps. Both ends are inclusive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiveWindow {
    pub from_revision: i64,
    pub to_revision: i64,
    pub from_us: u64,
    pub to_us: u64,
}

impl ArchiveWindow {
    pub fn contains(&self, target: RestoreTarget) -> bool {
        match target {
            RestoreTarget::Latest => true,
            RestoreTarget::Revision(revision) => (self.from_revision..=self.to_revision).contains(&revision),
            RestoreTarget::Time(time_us) => (self.from_us..=self.to_us).contains(&time_us),
        }
    }
}

pub fn timestamp(unix_us: u64) -> Timestamp {
    i64::try_from(unix_us).ok().and_then(|us| Timestamp::from_microsecond(us).ok()).unwrap_or(Timestamp::MAX)
}

impl fmt::Display for RestoreTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreTarget::Latest => write!(f, "the latest state"),
            RestoreTarget::Revision(revision) => write!(f, "--to-revision {revision}"),
            RestoreTarget::Time(time_us) => write!(f, "--to-time {}", timestamp(*time_us)),
        }
    }
}

impl fmt::Display for ArchiveWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = (timestamp(self.from_us), timestamp(self.to_us));
        write!(f, "revisions {} to {} ({from} to {to})", self.from_revision, self.to_revision)
    }
}
