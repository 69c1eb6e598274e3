//! The integration tests of this crate, linked as one binary.

mod chaos;
mod codec;
mod exhaustive;
mod mutants;
mod net;
mod random;
mod script;
mod scripts;
#[path = "../../examples/exhaustive/search.rs"]
#[allow(dead_code, reason = "the example uses the rest")]
mod search;
mod smoke;
