//! The consistency check. Every few seconds, the leader sends a probe write (a `CheckMark`) through one member and
//! reads it back through all members. In a linearizable store, every read that starts after the write is acknowledged
//! must see the write.
//!
//! Each member also records the hash of its state when it applies the probe write. Equal logs must produce equal
//! hashes, so a member whose state has diverged is identified within one round. The manual and the log messages call
//! this module the auditor.
//!
//! While nothing else is written, most rounds only read the previous probe write again, so that an idle cluster rarely
//! flushes. The remaining writes reveal a disk that has failed. A slow disk is tested in every round until it recovers.
//!
//! The check of the results is a pure function. Rounds never overlap, so no clock is needed to order the writes and
//! reads.

mod quarantine;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_member::ReadLevel;
use quorate_raft::RoleName;
use quorate_raft::types::{Index, MemberId};
use quorate_state::{CheckMark, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::engine::check_results::{CheckViolation, ViolationKind};
use crate::engine::handle::Handle;
use crate::system::clock;
use crate::transport::frame::{CheckAnswer, CheckRequest};
use crate::transport::{Local, ask_check};

/// A member that does not respond within this time is left out of the round. A missing response is not reported as a
/// consistency violation.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// An idle cluster writes after this many intervals, or after `IDLE_WRITE_AFTER_MAX` if that is sooner.
const IDLE_WRITE_INTERVALS: u32 = 12;
const IDLE_WRITE_AFTER_MAX: Duration = Duration::from_secs(60);

/// One member's request and response in a round of the check.
pub(crate) type RoundAnswer = (MemberId, CheckRequest, CheckAnswer);

/// Checks the reads that the members performed after the probe write `mark` was acknowledged, and returns the
/// consistency violations.
pub(crate) fn judge(mark: CheckMark, readings: &[RoundAnswer]) -> Vec<CheckViolation> {
    let mut violations = Vec::new();
    let mut by_hash = BTreeMap::<u64, Vec<MemberId>>::new();
    for (member, question, answer) in readings {
        let CheckAnswer::Seen { mark: seen, state_hash } = answer else { continue };
        let kind = match question {
            CheckRequest::Read { .. } => ViolationKind::Linearizability,
            CheckRequest::ReadAfter { .. } => ViolationKind::ReadYourWrites,
            CheckRequest::Write { .. } => continue,
        };
        // A read may return a later probe write than `mark`, because another leader may have written one.
        if seen.is_none_or(|seen| seen.index < mark.index || (seen.index == mark.index && seen.round != mark.round)) {
            let seen = seen
                .map_or_else(|| "no probe write".to_owned(), |seen| format!("the probe write at index {}", seen.index));
            let text =
                format!("stale read: member {member} returned {seen} after index {} was acknowledged", mark.index);
            violations.push(CheckViolation { kind, text });
        }
        if let Some(hash) = state_hash {
            by_hash.entry(*hash).or_default().push(*member);
        }
    }
    violations.extend(divergence(mark.index, by_hash));
    violations
}

/// Returns a violation if the members' state hashes differ. The violation names the members outside the largest group
/// with equal hashes, or all members if several groups are equally large.
fn divergence(index: Index, by_hash: BTreeMap<u64, Vec<MemberId>>) -> Option<CheckViolation> {
    if by_hash.len() < 2 {
        return None;
    }
    let most = by_hash.values().map(Vec::len).max()?;
    let is_clear = by_hash.values().filter(|members| members.len() == most).count() == 1;
    let odd = by_hash.values().filter(|members| !is_clear || members.len() < most).flatten();
    let odd: Vec<String> = odd.map(ToString::to_string).collect();
    let text = format!("at entry {index} the state of member(s) {} differs from that of the others", odd.join(", "));
    Some(CheckViolation { kind: ViolationKind::Divergence, text })
}

/// Answers a request of the consistency check on this member.
pub(crate) async fn answer(handle: Handle, question: CheckRequest) -> CheckAnswer {
    let (overview, index) = match question {
        CheckRequest::Write { round } => {
            let written = handle.propose(&Command::ConsistencyCheck { round }).await;
            let mark = handle.overview().catalog().check_mark();
            return match (written, mark) {
                (Ok(applied), Some(mark)) if applied.outcome.is_ok() && mark.round == round => {
                    CheckAnswer::Written { mark }
                }
                _ => CheckAnswer::Unavailable,
            };
        }
        CheckRequest::Read { index } => (handle.linearizable_overview().await.ok(), index),
        CheckRequest::ReadAfter { index } => (handle.overview_at(ReadLevel::From { from: index }).await.ok(), index),
    };
    match overview {
        None => CheckAnswer::Unavailable,
        Some(overview) => CheckAnswer::Seen {
            mark: overview.catalog().check_mark(),
            state_hash: handle.check_results().hash_at(index),
        },
    }
}

/// Runs a round of the check at each interval while this member is the leader.
pub(crate) async fn run(handle: Handle, local: Arc<Local>, every: Duration) {
    let mut round = handle.identity().generation << 32;
    let idle_write_after = every.saturating_mul(IDLE_WRITE_INTERVALS).min(IDLE_WRITE_AFTER_MAX);
    let (mut settled, mut written_at) = (None::<CheckMark>, Instant::now());
    loop {
        sleep(every).await;
        let status = handle.status();
        let is_serving = status.raft.role == RoleName::Leader && status.raft.is_ready;
        // On full volumes, probe writes would use up the space that is reserved for deletions.
        if is_serving && !handle.disk().is_growth_refused() {
            let members: Vec<MemberId> = status.raft.committed_config.config.members.keys().copied().collect();
            let must_test_disks = status.knows_slow_disk || written_at.elapsed() >= idle_write_after;
            // A new term and a change of the membership add entries too.
            let reused = settled.filter(|mark| mark.index == status.raft.last_index && !must_test_disks);
            round += u64::from(reused.is_none());
            settled = run_round(&handle, &local, &members, round, reused).await;
            if reused.is_none() {
                written_at = Instant::now();
            }
        }
    }
}

/// Whether every member that has answered knows the hash at the probe write. A member that has since started from a
/// checkpoint or installed a snapshot does not, so only a new probe write can check its state.
fn has_all_hashes(readings: &[RoundAnswer]) -> bool {
    !readings.iter().any(|(.., answer)| matches!(answer, CheckAnswer::Seen { state_hash: None, .. }))
}

/// Reads the probe write `reused`, or a new one. Returns it if the next round may read it again.
async fn run_round(
    handle: &Handle,
    local: &Arc<Local>,
    members: &[MemberId],
    round: u64,
    reused: Option<CheckMark>,
) -> Option<CheckMark> {
    let ask = async |member: MemberId, question: CheckRequest| {
        let answer = async {
            if member == handle.identity().member_id {
                return answer(handle.clone(), question).await;
            }
            ask_check(local, member, question).await.unwrap_or_else(|error| {
                tracing::debug!(%member, "left out of an audit: {error:#}");
                CheckAnswer::Unavailable
            })
        };
        timeout(ANSWER_TIMEOUT, answer).await.unwrap_or(CheckAnswer::Unavailable)
    };
    let mark = if let Some(mark) = reused {
        mark
    } else {
        // Send each probe write through a different member.
        let writer = members[usize::try_from(round).unwrap_or_default() % members.len()];
        let CheckAnswer::Written { mark } = ask(writer, CheckRequest::Write { round }).await else { return None };
        mark
    };
    let index = mark.index;
    let readings = members.iter().map(async |member| {
        let is_linearizable = (round + member.0).is_multiple_of(2);
        let question = if is_linearizable { CheckRequest::Read { index } } else { CheckRequest::ReadAfter { index } };
        (*member, question, ask(*member, question).await)
    });
    let readings = join_all(readings).await;
    let check_results = handle.check_results();
    if readings.iter().any(|(.., answer)| matches!(answer, CheckAnswer::Seen { .. })) {
        check_results.note_check(clock::now());
    }
    let violations = judge(mark, &readings);
    violations.iter().for_each(|violation| check_results.note(violation));
    quarantine::update(handle, &readings).await;
    (violations.is_empty() && has_all_hashes(&readings)).then_some(mark)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARK: CheckMark = CheckMark { index: 50, round: 7 };

    fn seen(member: u64, mark: Option<CheckMark>, hash: Option<u64>) -> RoundAnswer {
        let question = CheckRequest::Read { index: MARK.index };
        (MemberId(member), question, CheckAnswer::Seen { mark, state_hash: hash })
    }

    fn kinds(readings: &[RoundAnswer]) -> Vec<(ViolationKind, String)> {
        judge(MARK, readings).into_iter().map(|found| (found.kind, found.text)).collect()
    }

    #[test]
    fn a_check_accepts_reads_of_the_latest_probe_write_and_ignores_unavailable_members() {
        let later = CheckMark { index: 60, round: 1 };
        let silent = (MemberId(3), CheckRequest::Read { index: 50 }, CheckAnswer::Unavailable);
        assert!(kinds(&[seen(1, Some(MARK), Some(9)), seen(2, Some(later), None), silent]).is_empty());
    }

    #[test]
    fn stale_reads_are_classified_by_the_guarantee_they_violate() {
        let old = Some(CheckMark { index: 40, round: 6 });
        let after =
            (MemberId(2), CheckRequest::ReadAfter { index: 50 }, CheckAnswer::Seen { mark: old, state_hash: None });
        let found = kinds(&[seen(1, old, None), after, seen(3, None, None)]);
        let kinds: Vec<_> = found.iter().map(|(kind, _)| *kind).collect();
        use ViolationKind::{Linearizability, ReadYourWrites};
        assert_eq!(kinds, [Linearizability, ReadYourWrites, Linearizability]);
        assert_eq!(
            found[0].1,
            "stale read: member 1 returned the probe write at index 40 after index 50 was acknowledged"
        );
        assert_eq!(found[2].1, "stale read: member 3 returned no probe write after index 50 was acknowledged");
    }

    #[test]
    fn a_state_hash_mismatch_names_the_minority_of_members_or_all_members_on_a_tie() {
        let of = |hashes: &[u64]| {
            let readings: Vec<_> = (1..).zip(hashes).map(|(id, hash)| seen(id, Some(MARK), Some(*hash))).collect();
            kinds(&readings).into_iter().map(|(_, text)| text).collect::<Vec<_>>()
        };
        assert_eq!(of(&[5, 9, 5]), ["at entry 50 the state of member(s) 2 differs from that of the others"]);
        assert_eq!(of(&[5, 9]), ["at entry 50 the state of member(s) 1, 2 differs from that of the others"]);
        assert!(of(&[5, 5, 5]).is_empty());
    }
}
