//! The layers between a client connection and a service.

pub(crate) mod authority;
pub(crate) mod calls;
pub(crate) mod gate;
pub(crate) mod gateway;
pub(crate) mod write_coalescing;
