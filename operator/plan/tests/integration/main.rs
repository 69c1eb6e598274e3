//! The integration tests of this crate, linked as one binary.

mod admission;
mod backups;
mod contradictions;
mod cores;
mod enumeration;
mod grants;
mod hostile;
mod revocation;
mod script;
mod scripts;
mod status;
mod users;
mod world;

/// Whether the variable `ALL_FAULTS` selects the long variants of these tests.
fn is_long() -> bool {
    std::env::var_os("ALL_FAULTS").is_some()
}
