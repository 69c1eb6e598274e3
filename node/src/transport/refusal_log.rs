//! Logs the refusals of peers without repeating them. A refused peer connects again twice a second.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_process::locked;
use quorate_raft::types::MemberId;

use super::Refused;

const REPEAT_AFTER: Duration = Duration::from_secs(60);
const REMEMBERED_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct RefusalLog(Mutex<VecDeque<(Instant, MemberId, Refused)>>);

impl RefusalLog {
    pub(super) fn note(&self, member: MemberId, refused: &Refused) {
        let mut recent = locked(&self.0);
        recent.retain(|(at, ..)| at.elapsed() < REPEAT_AFTER);
        let is_new = !recent.iter().any(|(_, other, earlier)| (*other, earlier) == (member, refused));
        if is_new && recent.len() < REMEMBERED_MAX {
            recent.push_back((Instant::now(), member, refused.clone()));
            tracing::warn!(%member, halts = refused.halts, "refused a peer: {}", refused.why);
        }
    }
}
