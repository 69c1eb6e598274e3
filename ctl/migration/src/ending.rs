//! Describes the state of the clusters after a command has failed.

use anyhow::Result;
use quorate_client::Outcome;
use quorate_cutover::{ClusterKind, MoveAttempt, MoveEnd, unrecovered};
use quorate_follower::{FollowError, FollowReason};

use crate::switch::SwitchFailed;

pub(crate) fn describe_recovery(attempt: &MoveAttempt, end: MoveEnd) -> &'static str {
    match end {
        MoveEnd::Serving(ClusterKind::Etcd) if attempt.cutover_fence.is_some() => {
            "The fence is lifted, and etcd serves as before."
        }
        MoveEnd::Moved(ClusterKind::Etcd) | MoveEnd::Serving(ClusterKind::Etcd) => "etcd is the primary.",
        MoveEnd::Moved(ClusterKind::Quorate) => {
            "Quorate is the primary, and etcd is fenced. Run the command again to check for clients that still use etcd."
        }
        MoveEnd::Fenced => {
            "etcd is fenced and no longer synchronized. Run `migrate sync` against the primary to continue."
        }
        MoveEnd::Serving(ClusterKind::Quorate) | MoveEnd::Synchronized => "Quorate is the primary.",
        MoveEnd::Unchanged if attempt.is_demoting => "Quorate is the primary.",
        MoveEnd::Unchanged => "Another command has taken over.",
    }
}

/// The outcome of the move, and the sentence that describes the clusters. `recovered` is `None` if nothing needed
/// recovery.
pub(crate) fn ending(attempt: &MoveAttempt, recovered: Option<Result<MoveEnd>>, has_moved: bool) -> (Outcome, String) {
    let outcome = if has_moved { Outcome::Applied } else { Outcome::NotApplied };
    match recovered {
        Some(Err(error)) if error.is::<SwitchFailed>() => (Outcome::Applied, format!("{error}.")),
        Some(Err(error)) => {
            let (cause, state) = (describe_error(&error, false), unrecovered(attempt));
            (Outcome::Unknown, format!("Recovery failed, and a background process retries it: {cause}. {state}."))
        }
        Some(Ok(end)) => (outcome, describe_recovery(attempt, end).to_owned()),
        None if has_moved => {
            (outcome, "The move is committed. A client that stays on the old cluster will lose its locks.".to_owned())
        }
        None => (outcome, String::new()),
    }
}

/// `is_replay` is set if the command was keeping etcd in step.
pub(crate) fn describe_error(error: &anyhow::Error, is_replay: bool) -> String {
    match error.downcast_ref() {
        Some(FollowError { reason: FollowReason::LogGap | FollowReason::Diverged, message }) if is_replay => {
            format!(
                "{message}. To migrate back, restore a snapshot of Quorate into a new etcd, and use that etcd as the source"
            )
        }
        Some(FollowError { message, .. }) => message.clone(),
        None => format!("{error:#}"),
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;
    use quorate_cutover::{EtcdMark, MarkKind};

    use super::*;

    #[test]
    fn the_exit_status_and_the_message_show_which_cluster_accepts_writes() {
        let fencing =
            MoveAttempt { cutover_fence: Some(EtcdMark::new(MarkKind::Fence, 1, 1)), ..MoveAttempt::default() };
        let replaying = MoveAttempt { claim: Some(EtcdMark::new(MarkKind::Claim, 1, 1)), ..MoveAttempt::default() };
        let cases = [
            (MoveAttempt::default(), None, false, Outcome::NotApplied, ""),
            (MoveAttempt::default(), None, true, Outcome::Applied, "is committed"),
            (fencing, Some(Ok(MoveEnd::Serving(ClusterKind::Etcd))), false, Outcome::NotApplied, "serves as before"),
            (fencing, Some(Ok(MoveEnd::Moved(ClusterKind::Quorate))), true, Outcome::Applied, "Quorate is the primary"),
            (fencing, Some(Err(anyhow!("no leader"))), false, Outcome::Unknown, "neither cluster accepts writes"),
            (replaying, Some(Err(anyhow!("no route"))), true, Outcome::Unknown, "both may accept writes"),
        ];
        for (attempt, recovered, has_moved, outcome, text) in cases {
            let ended = ending(&attempt, recovered, has_moved);
            assert!(ended.0 == outcome && ended.1.contains(text), "{ended:?}");
        }
    }
}
