//! Logs the refusals of peers without repeating them. A refused peer connects again twice a second.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_process::locked;
use quorate_raft::types::MemberId;

use super::{Hello, Refused};

/// A refusal is logged again if it has not occurred for this long.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
const REMEMBERED_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct RefusalLog(Mutex<VecDeque<(Instant, MemberId, Refused)>>);

impl RefusalLog {
    pub(super) fn note(&self, own: &Hello, caller: &Hello, refused: &Refused) {
        let (member, mut recent) = (caller.member, locked(&self.0));
        recent.retain(|(at, ..)| at.elapsed() < REPEAT_AFTER);
        if let Some((at, ..)) = recent.iter_mut().find(|(_, other, earlier)| (*other, earlier) == (member, refused)) {
            *at = Instant::now();
        } else if recent.len() < REMEMBERED_MAX {
            recent.push_back((Instant::now(), member, refused.clone()));
            // Members call a replaced peer until they learn of its removal. If it is still a member, they report this.
            if caller.cluster_id == own.cluster_id && ![0, own.member.0].contains(&caller.to.0) && !refused.halts {
                tracing::info!(%member, "refused a peer: {}", refused.why);
            } else {
                tracing::warn!(%member, halts = refused.halts, "refused a peer: {}", refused.why);
            }
        }
    }
}
