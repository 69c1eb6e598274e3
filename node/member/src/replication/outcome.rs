//! Decides which response the client of a write receives.
//!
//! The caller proposes the write and passes the result to [`after_apply`]. If the write may be rolled back, it is
//! proposed as a pending write, which a later log entry executes or discards. If [`after_apply`] returns
//! [`WriteProgress::AwaitReplication`], the caller requests a replication report from the leader and passes the report
//! to [`ExecutedWrite::after_replication`].

use quorate_state::{Command, Response, StateError};

use super::{ReplicationDemand, ReplicationReport, WriteEffect};

/// The final result of one attempt of a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteOutcome {
    /// The client gets the response. `report` is present if the write had a replication policy.
    Done { response: Response, report: Option<ReplicationReport> },
    /// An earlier attempt of this request was executed. Its response cannot be returned, because it was too large to
    /// store.
    ResponseLost { effect: WriteEffect, report: Option<ReplicationReport> },
    /// The write is committed, but there is no confirmation that its replication policy is met. `report` is absent if
    /// no leader answered in time.
    NotReplicated { effect: WriteEffect, report: Option<ReplicationReport> },
    /// The pending write was discarded, and no other attempt was executed or is pending.
    RolledBack(ReplicationReport),
    /// The state machine rejected this attempt.
    Refused(StateError),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteProgress {
    Finished(WriteOutcome),
    /// Ask the leader which members have the entry that was just applied.
    AwaitReplication(ExecutedWrite),
}

/// A write that was executed and waits for replication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExecutedWrite {
    response: Response,
    effect: WriteEffect,
}

/// Determines how a write proceeds after it is applied. For an ordinary write, `applied` is the result of applying the
/// log entry that contains `command`. A pending write is logged first, and a later entry executes or discards it. For
/// such a write, `applied` is the result of that later entry. `demand` is `None` if the write waits only for its
/// commit.
pub fn after_apply(
    command: &Command,
    demand: Option<&ReplicationDemand>,
    applied: Result<Response, StateError>,
) -> WriteProgress {
    let (result, decision) = match applied {
        Ok(Response::Decided(mut decided)) => (decided.outcome, ReplicationReport::decode(&mut decided.report)),
        other => (other, None),
    };
    let write = match result {
        Ok(response) => ExecutedWrite { effect: WriteEffect::of(command, &response), response },
        Err(StateError::RolledBack) => {
            return WriteProgress::Finished(WriteOutcome::RolledBack(decision.unwrap_or_default()));
        }
        Err(error) => return WriteProgress::Finished(WriteOutcome::Refused(error)),
    };
    match (demand, decision) {
        (None, _) => WriteProgress::Finished(write.done(None)),
        // The decision on a pending write includes a replication report. That report is final unless the policy is met
        // and members must also apply the write. If the policy is not met, this attempt was discarded, and the response
        // comes from an earlier attempt.
        (Some(demand), Some(report)) if !report.is_met() || !demand.needs_applied => {
            WriteProgress::Finished(write.after_replication(Some(report)))
        }
        (Some(_), _) => WriteProgress::AwaitReplication(write),
    }
}

impl ExecutedWrite {
    /// Returns the outcome of the write, given the leader's replication report. `report` is `None` if no leader
    /// responded in time.
    pub fn after_replication(self, report: Option<ReplicationReport>) -> WriteOutcome {
        match report {
            Some(report) if report.is_met() => self.done(Some(report)),
            // Return success although the policy is not met. The request wrote nothing, and a replication error would
            // imply that it wrote something. The report still shows which members may lack the data that was read.
            report if self.effect.has_written == Some(false) => self.done(report.map(ReplicationReport::skip_missing)),
            report => WriteOutcome::NotReplicated { effect: self.effect, report },
        }
    }

    fn done(self, report: Option<ReplicationReport>) -> WriteOutcome {
        match self.response {
            Response::NotKept { .. } => WriteOutcome::ResponseLost { effect: self.effect, report },
            response => WriteOutcome::Done { response, report },
        }
    }
}

#[cfg(test)]
mod tests;
