//! Errors that prevent restoring a state from an archive.

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("{0}")]
    OutsideWindow(String),
    #[error(
        "log entries after revision {revision} are missing from the archive: restore to that revision or an earlier one"
    )]
    Gap { revision: i64 },
    #[error("the archive is damaged: {0}: restore to an earlier point or from a backup")]
    Damaged(String),
    #[error(
        "two copies of the cluster appear to have archived at the same time, in {0}: restore with --timeline, or stop the unwanted copy and delete its timeline"
    )]
    TwoWriters(String),
    #[error(
        "two copies of the cluster appear to have run at the same time, because backup {backup} does not continue {timeline}: restore with --backup NAME or --timeline, or stop the unwanted copy and delete what it has stored"
    )]
    ForeignBackup { backup: String, timeline: String },
    #[error("{0} needs a newer release of Quorate")]
    Newer(String),
    #[error("no consistent cut: {0}")]
    NoCut(String),
}

pub(crate) fn damaged(what: impl ToString) -> ArchiveError {
    ArchiveError::Damaged(what.to_string())
}
