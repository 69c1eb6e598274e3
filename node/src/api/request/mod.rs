//! Request handling that all services share: headers, conversions, the read and write paths, and errors.

mod call;
pub(crate) mod convert;
pub(crate) mod denial;
pub(crate) mod details;
pub(crate) mod freshness;
pub(crate) mod guards;
pub(crate) mod headers;
pub(crate) mod logged_state;
pub(crate) mod quota;
pub(crate) mod reads;
pub(crate) mod record;
pub(crate) mod replication;
pub(crate) mod scans;
pub(crate) mod status;
pub(crate) mod wire_fields;
mod writes;

pub(crate) use call::{Call, admit};
pub(crate) use reads::ReadPath;
pub(crate) use scans::Scans;
pub(crate) use writes::WritePath;
