//! What `cargo xtask bench` runs beside the members: load, distance between them, and the state from which a measurement begins.

mod call;
pub mod load;
mod logins;
pub mod prepare;
pub mod put_load;
pub mod relay;
mod workloads;
