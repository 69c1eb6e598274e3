//! Request handling that all services share: headers, conversions, the read and write paths, and errors.

pub(crate) mod convert;
pub(crate) mod details;
pub(crate) mod guards;
pub(crate) mod headers;
mod permissions;
mod proposal;
mod quota;
pub(crate) mod reads;
pub(crate) mod record;
pub(crate) mod replication;
pub(crate) mod status;
pub(crate) mod wire_fields;
