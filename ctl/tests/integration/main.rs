//! Tests the command-line programs against real member processes.

mod archive;
mod backup;
mod quoratectl;
mod replica;
