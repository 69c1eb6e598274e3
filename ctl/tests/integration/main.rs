//! The command-line programs against member processes.

mod backup;
