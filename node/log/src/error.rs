//! Log errors and how callers must handle them.

use std::io::{self, ErrorKind};

use rustix::io::Errno;

/// How a caller must handle an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorVerdict {
    /// The operation had no effect. Do not retry it, because it would fail again.
    Reject,
    /// The operation had no effect, and may succeed if it is retried later.
    Retry,
    /// The member must stop: it can no longer acknowledge writes or votes.
    Halt,
}

/// Whether the error is resource exhaustion: disk space, a disk quota, the file size limit or the open file limit. The
/// disk is healthy, so a later retry may succeed.
pub fn is_shortage(error: &io::Error) -> bool {
    let of_open_files = [Errno::MFILE, Errno::NFILE].map(Errno::raw_os_error);
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge)
        || error.raw_os_error().is_some_and(|code| of_open_files.contains(&code))
}

/// The remedy for a resource exhaustion error.
fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::StorageFull => "free space on the volume, or expand the volume",
        ErrorKind::QuotaExceeded => "raise the disk quota, or delete files that count against it",
        ErrorKind::FileTooLarge => "raise the limit on the size of files (ulimit -f)",
        _ => "raise the limit on open files (ulimit -n)",
    }
}

/// The identity of the member that owns a data directory. It is recorded in every log segment, in every batch, and in
/// both slots of the meta file.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct DirectoryOwner {
    pub cluster_id: u64,
    pub member_id: u64,
    /// The incarnation number of the cluster that this log belongs to. It increases only with a restore or a forced
    /// recovery.
    pub incarnation: u64,
}

impl DirectoryOwner {
    /// Identifies this owner's log in a [`crate::DurableEnd`].
    pub(crate) fn store(self) -> u64 {
        self.cluster_id ^ self.member_id.rotate_left(21) ^ self.incarnation.rotate_left(42)
    }
}

/// An error from creating, opening or appending to the log.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The directory has no log, or its creation did not complete.
    #[error("the data directory has no log: bootstrap or join a cluster first")]
    Missing,
    /// The log has been in use, but its meta file is gone. The log is left unchanged.
    #[error("the file log/meta, which holds this member's vote, is missing although the log has been in use")]
    LostMeta,
    /// The directory holds a log already.
    #[error("the data directory already holds a log: open the existing log, or use an empty directory")]
    Exists,
    /// The directory has a format version that this program cannot read. The data may still be intact.
    #[error(
        "{file} is of format version {found}, this program reads version {wanted}: start the release that wrote it, or \
         replace this member under a new id"
    )]
    Format { file: String, found: u16, wanted: u16 },
    /// The directory belongs to another member, cluster or incarnation.
    #[error("the data directory belongs to {found:?}, but this process is {expected:?}: mount the correct volume")]
    ForeignIdentity { expected: DirectoryOwner, found: DirectoryOwner },
    /// The disk is full or a resource limit was reached. The same batch must be retried, and earlier data is intact.
    #[error("no space for {wanted_bytes} bytes of {file}: {}", remedy(source))]
    NoSpace { file: String, wanted_bytes: u64, source: io::Error },
    /// A disk operation failed. The write may or may not have reached the disk.
    #[error("{operation} of {file} failed: stop this member and check its disk")]
    Io { operation: &'static str, file: String, source: io::Error },
    /// Another process removed or changed a file of the open log.
    #[error(
        "log/{file} in the data directory was deleted, moved, replaced, truncated or unmounted: if the directory is intact elsewhere, \
         put it back before this member starts again; otherwise replace this member under a new id, or, if it was the only \
         member, follow docs/operate/disk-faults.md#recover-the-only-voter"
    )]
    Vanished { file: String },
    /// Data that was durable is corrupt. The log is left unchanged.
    #[error("{file} is damaged at byte {offset_bytes}: {what}; replace this member under a new id")]
    Corrupt { file: String, offset_bytes: u64, what: String },
    /// The most recently stored term and vote may have been lost, so this member must not vote.
    #[error(
        "meta slot {slot} is unreadable and the log's tail was truncated, so the last vote may be lost; replace this member under a new id"
    )]
    LostVote { slot: usize },
    /// Entries are missing between the end of the checkpoint and the start of the log.
    #[error(
        "the checkpoint ends at entry {checkpoint}, but the log begins after {mark}: the entries in between are lost here; replace this member under a new id"
    )]
    CheckpointBehind { checkpoint: u64, mark: u64 },
    /// The caller submitted writes out of order.
    #[error("write {seq} is out of order: {what}")]
    OutOfOrder { seq: u64, what: String },
    /// The log has already stopped because of an earlier error.
    #[error("the log has stopped after an earlier error: restart this member")]
    Stopped,
}

impl LogError {
    /// Whether the error came from a read operation. In that case nothing was written, and the data on disk may be
    /// intact.
    pub fn is_of_reading(&self) -> bool {
        matches!(self, LogError::Io { operation: "listing" | "opening" | "measuring" | "reading", .. })
    }

    /// How the caller must handle this error.
    pub fn verdict(&self) -> ErrorVerdict {
        match self {
            LogError::NoSpace { .. } => ErrorVerdict::Retry,
            LogError::Missing | LogError::Exists => ErrorVerdict::Reject,
            LogError::Format { .. }
            | LogError::ForeignIdentity { .. }
            | LogError::Io { .. }
            | LogError::Vanished { .. }
            | LogError::Corrupt { .. }
            | LogError::LostMeta
            | LogError::LostVote { .. }
            | LogError::CheckpointBehind { .. }
            | LogError::OutOfOrder { .. }
            | LogError::Stopped => ErrorVerdict::Halt,
        }
    }
}
