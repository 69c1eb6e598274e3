//! Quorate's own services.

pub(crate) mod admin;
pub(crate) mod archive;
pub(super) mod diagnostics;
pub(crate) mod fault_admin;
mod findings;
pub(crate) mod history;
pub(crate) mod quota;
pub(crate) mod register;
pub(crate) mod replica;
pub(crate) mod restore;
pub(crate) mod transactions;
pub(crate) mod usage;
