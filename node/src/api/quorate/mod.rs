//! Quorate's own services.

pub(crate) mod admin;
mod archive;
pub(crate) mod fault_admin;
mod history;
pub(crate) mod quota;
mod register;
pub(crate) mod replica;
mod restore;
pub(crate) mod transactions;
mod usage;
