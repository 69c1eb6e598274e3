//! The order in which a call tries the members of another cluster.
//!
//! The first attempt on each member requires a leader, so a member that is cut off from its cluster refuses instead of
//! holding the call. If no member answers, the cluster may be in an election. The members that had no leader are then
//! tried again, and may wait for one.

use std::collections::VecDeque;

use tonic::{Code, Status};

use crate::features::member_refusals::{NO_LEADER, NOT_FOR_LEARNER};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct CallAttempt {
    /// The member's index in the participant's list of URLs.
    pub(super) member: usize,
    pub(super) requires_leader: bool,
}

/// Whether retrying on another member of the same cluster may succeed.
pub(super) fn is_retryable(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown)
        || status.message() == NOT_FOR_LEARNER
}

/// Sends a call to one member after another, starting at `first`. Returns the member that responded and its response,
/// or `None` and the last error. If `needs_leader` is false, each member gets one attempt, which does not require a
/// leader.
pub(super) async fn try_members<T, F>(
    first: usize,
    members: usize,
    needs_leader: bool,
    mut send: impl FnMut(CallAttempt) -> F,
) -> (Option<usize>, Result<T, Status>)
where
    F: Future<Output = Result<T, Status>>,
{
    let attempt_on = |at| CallAttempt { member: at % members, requires_leader: needs_leader };
    let mut attempts: VecDeque<_> = (first..first + members).map(attempt_on).collect();
    let mut last = Status::unavailable("the participant has no URL");
    while let Some(attempt) = attempts.pop_front() {
        match send(attempt).await {
            Err(status) if is_retryable(&status) => last = status,
            answer => return (Some(attempt.member), answer),
        }
        if attempt.requires_leader && last.message() == NO_LEADER {
            attempts.push_back(CallAttempt { requires_leader: false, ..attempt });
        }
    }
    (None, Err(last))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    /// Calls three members, starting at member 1. Member 2 is dead, and the others have no leader. Those in `answering`
    /// respond to an attempt that may wait. Returns the member that responded and the attempts made.
    async fn call(needs_leader: bool, answering: &[usize]) -> (Option<usize>, Vec<(usize, bool)>) {
        let mut made = Vec::new();
        let send = |CallAttempt { member, requires_leader }| {
            made.push((member, requires_leader));
            let error = Status::unavailable(if member == 2 { "connection refused" } else { NO_LEADER });
            ready(if !requires_leader && answering.contains(&member) { Ok(()) } else { Err(error) })
        };
        let (responder, answer) = try_members(1, 3, needs_leader, send).await;
        assert_eq!(answer.is_ok(), responder.is_some());
        (responder, made)
    }

    #[tokio::test]
    async fn only_members_without_a_leader_get_a_second_attempt_and_it_may_wait() {
        let attempts = vec![(1, true), (2, true), (0, true), (1, false), (0, false)];
        assert_eq!(call(true, &[]).await, (None, attempts));
    }

    #[tokio::test]
    async fn a_call_succeeds_if_a_leader_is_elected_during_the_second_attempt() {
        assert_eq!(call(true, &[0, 1]).await, (Some(1), vec![(1, true), (2, true), (0, true), (1, false)]));
    }

    #[tokio::test]
    async fn a_call_that_needs_no_leader_does_not_move_on_to_a_dead_member() {
        assert_eq!(call(false, &[0, 1]).await, (Some(1), vec![(1, false)]));
    }
}
