//! The integration tests of this crate, linked as one binary.

mod api;
mod auditor;
mod backups;
mod clients;
mod cluster;
mod common;
mod disk;
mod fencing;
mod gateway;
mod guarantees;
mod leases;
mod limits;
mod machine;
mod manual;
mod memory;
mod metrics;
mod participants;
mod recovery;
mod registers;
mod replication;
mod tls;
mod transactions;
mod versions;
mod watch_streams;
