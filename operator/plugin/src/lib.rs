//! `kubectl quorate`: what a person asks about a cluster, and what a person asks of it.
//!
//! Shows what the operator wrote into the status; asks by annotations the planner obeys under its own guards. It never changes a
//! member, a pod or a volume itself. Text is made in pure modules (`screen`, `planned`, `user_request`, `merge`, `availability`); `main` and the others fetch.

pub mod args;
pub mod availability;
pub mod backup;
pub mod bundle;
pub mod colors;
pub mod connect;
pub mod ctl;
pub mod details;
pub mod etcdctl;
pub mod forward;
pub mod logs;
pub mod merge;
pub mod observe;
pub mod planned;
mod port;
pub mod recover;
pub mod screen;
pub mod transactions;
pub mod user_request;
pub mod wait;
