//! Tests the adapter with real members and a real PostgreSQL server.
#![expect(clippy::unwrap_used, reason = "test support panics on failure")]

mod connections;
mod crashes;
mod manual;
mod protocol;
mod recipes;
mod security;
mod shop;
mod statements;
