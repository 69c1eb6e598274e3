//! The exit statuses of `quoratectl`, other than 0 and 1.

pub const EXIT_USAGE: u8 = 2;
pub const EXIT_UNKNOWN: u8 = 3;
pub const EXIT_APPLIED: u8 = 4;
pub const EXIT_PARTLY_UNDONE: u8 = 5;
