//! Restore and recovery operations that rewrite a data directory while no member is running on it.
//!
//! [`seed`] writes the files for the first member of the restored cluster, and [`quorate_datadir::swap`] puts them in
//! place atomically. [`quorate_member::salvage`] and [`quorate_state::restore`] decide which data is carried over.

pub(crate) mod seed;

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_state::RestoreStamp;

pub(crate) fn stamp() -> anyhow::Result<RestoreStamp> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(RestoreStamp { unix_us: u64::try_from(now.as_micros())?, nonce: crate::random()? })
}
