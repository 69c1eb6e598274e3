//! The commands of `quoratectl`.
