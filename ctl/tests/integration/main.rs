//! The command-line programs against member processes.

mod archive;
mod backup;
mod quoratectl;
mod replica;
