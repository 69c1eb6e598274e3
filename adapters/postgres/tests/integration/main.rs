//! The adapter between real members and Debian's PostgreSQL.
#![expect(clippy::unwrap_used, reason = "test support panics on failure")]

mod connections;
mod crashes;
mod protocol;
mod relay;
mod security;
mod shop;
mod statements;
