//! Background work built on the replica: leases, watches, registers, transactions, compaction and audits.

pub(crate) mod auditor;
pub mod compaction;
pub(crate) mod leases;
pub(crate) mod publish;
pub(crate) mod registers;
pub(crate) mod transactions;
pub mod watch;
