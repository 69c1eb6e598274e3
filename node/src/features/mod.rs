//! Features that run in the background on top of the replicated state: leases, watches, registers, transactions, compaction, audits and
//! load accounting.

pub(crate) mod auditor;
pub mod compaction;
pub(crate) mod leases;
pub(crate) mod load;
pub(crate) mod publish;
pub(crate) mod registers;
pub(crate) mod tenants;
pub(crate) mod transactions;
pub mod watch;
