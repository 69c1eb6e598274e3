//! The messages and queues between the threads of a member.

pub(crate) mod channels;
pub(crate) mod inbox;
