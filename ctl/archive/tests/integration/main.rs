//! Tests of restore planning, replay and consistent cuts against the real state machine.

#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

mod cut;
mod listing;
mod recorder;
mod replay;
mod time_search;
