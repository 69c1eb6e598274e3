//! Tests the command-line programs against real member processes.

mod archive;
mod audit;
mod backup;
mod quoratectl;
mod replica;
