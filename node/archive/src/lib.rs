//! Archived log entries and their replay for point-in-time restore.
