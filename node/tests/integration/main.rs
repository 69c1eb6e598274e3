//! The integration tests of this crate, linked as one binary.

mod api;
mod auditor;
mod backups;
mod clients;
mod cluster;
mod common;
mod disk;
mod fencing;
mod leases;
mod machine;
mod memory;
mod participants;
mod registers;
mod replication;
mod reports;
mod tls;
mod transactions;
mod versions;
