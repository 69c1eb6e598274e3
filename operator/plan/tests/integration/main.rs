//! The integration tests of this crate, linked as one binary.

mod backups;
mod cores;
mod enumeration;
mod hostile;
mod script;
mod scripts;
mod status;
mod users;
mod world;
