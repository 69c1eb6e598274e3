//! Restore and recovery from a data directory.
