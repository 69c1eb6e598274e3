//! Backup repositories in object storage or on a volume.
