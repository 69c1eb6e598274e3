//! Simulates writes under a replication policy, and checks the outcomes that their clients receive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::BytesMut;
use quorate_checker::Answer;
use quorate_member::replication::{ExecutedWrite, WriteOutcome, WriteProgress, after_apply};
use quorate_member::{
    CallError, MemberInput, ReplicationDemand, ReplicationPolicy, ReplicationReport, encode_proposal,
};
use quorate_raft::types::{Index, MemberId, Membership, Payload, Token};
use quorate_state::{Command, PendingWrite, Response, StateError};

use crate::lives::TIME_ALLOWED;
use crate::machine::AppliedCommand;
use crate::oracle::{SimViolation, hold};
use crate::process::TokenPurpose;
use crate::world::{SimMember, World};

/// One write in this many is proposed as a pending write, which takes effect only after the required members
/// acknowledge it.
const PENDING_EVERY: u64 = 5;
/// After applying an entry, a member queries which members have it. This happens for one entry in this many.
const ASKED_EVERY: u64 = 4;
/// The replication timeout. Many injected faults last longer than this timeout.
const WITHIN_US: u64 = 400_000;

/// Returns the replication policy for the request with this number.
fn demand(number: u64) -> ReplicationDemand {
    let policy = ["ALL", "ANY 2 (*)", "FIRST 2 (m1, m2, *)"][usize::try_from(number / 2 % 3).expect("small")];
    ReplicationDemand {
        policy: policy.parse().expect("a policy"),
        needs_applied: number.is_multiple_of(7),
        may_degrade: number.is_multiple_of(2),
    }
}

/// The actual effect of one attempt of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AttemptResult {
    Written,
    /// The write was a `Txn` whose compare failed. It changed nothing, because the simulated clients put only reads in
    /// the failure branch.
    OnlyRead,
    RolledBack,
    Refused,
}

/// Executed writes whose outcome depends on the leader's replication report, keyed by member and log index.
#[derive(Debug, Default)]
pub(crate) struct UnreportedWrites(BTreeMap<(MemberId, Index), (ExecutedWrite, AttemptResult)>);

/// Checks invariant I10. A client may receive "applied but not replicated" only if its request wrote data. A client may
/// receive success only if the replication policy is met or the request wrote nothing.
fn check_outcome(outcome: &WriteOutcome, result: AttemptResult, is_met: bool) -> Result<(), SimViolation> {
    let is_true = match outcome {
        WriteOutcome::Done { .. } | WriteOutcome::ResponseLost { .. } => {
            result == AttemptResult::OnlyRead || (result == AttemptResult::Written && is_met)
        }
        WriteOutcome::NotReplicated { effect, .. } => {
            result == AttemptResult::Written && effect.has_written == Some(true) && !is_met
        }
        WriteOutcome::RolledBack(_) => result == AttemptResult::RolledBack,
        WriteOutcome::Refused(_) => result == AttemptResult::Refused,
    };
    hold!(
        is_true,
        "I10 a client received {outcome:?} for a write whose actual result was {result:?}; replication policy met: {is_met}"
    );
    Ok(())
}

impl SimMember {
    /// Whether this entry was durable on the member's disk, even if the disk was lost since.
    pub(crate) fn holds(&self, index: Index, term: u64) -> bool {
        let forgotten = self.forgot.as_ref().map(|forgot| &forgot.durable);
        let mut disks = [self.lost.as_ref().unwrap_or(&self.durable)].into_iter().chain(forgotten);
        disks.any(|durable| durable.snapshot.index >= index || durable.term_at(index) == Some(term))
    }
}

impl World {
    /// Proposes a client's write. Some writes are proposed as pending writes, which
    /// can be rolled back.
    pub(crate) fn write(&mut self, target: MemberId, token: Token, command: Command) -> Result<(), SimViolation> {
        // Only key-value writes can be proposed as pending writes. Lease commands cannot.
        let is_kept =
            matches!(command, Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::Guarded { .. });
        let command = self.as_system(command);
        if is_kept && token.0.is_multiple_of(PENDING_EVERY) {
            return self.write_pending(target, token, command);
        }
        self.request(target, MemberInput::Write { token, payload: encode_proposal(target, token, &command) })
    }

    fn write_pending(&mut self, target: MemberId, token: Token, command: Command) -> Result<(), SimViolation> {
        let kept = self.token();
        self.ask(target, kept, TokenPurpose::Kept(token));
        self.count("writes proposed as pending");
        let mut wanted = BytesMut::new();
        ReplicationDemand { needs_applied: false, ..demand(token.0) }.encode(&mut wanted);
        let pending = PendingWrite {
            origin: target.0,
            token: token.0,
            incarnation: 1,
            demand: wanted.freeze(),
            timeout_us: WITHIN_US,
            write: Box::new(command),
        };
        self.request(
            target,
            MemberInput::AwaitDecision { token, kept, within_us: TIME_ALLOWED.decision_us(WITHIN_US) },
        )?;
        let payload = encode_proposal(target, kept, &Command::KeepWrite(pending));
        self.request(target, MemberInput::Write { token: kept, payload })
    }

    /// Handles a pending write that never reached the log. No decision to commit or roll back will follow for such a
    /// write.
    pub(crate) fn not_kept(&mut self, id: MemberId, token: Token, error: &CallError) {
        let asked = self.process(id).and_then(|process| process.asked.remove(&token));
        if let Some((_, TokenPurpose::Write(ticket))) = asked {
            self.client_failed(ticket, error);
        }
    }

    /// Lets the member decide which outcome to report to the client for a newly applied write. Does nothing if the
    /// write has no replication policy.
    pub(crate) fn report_outcome(
        &mut self,
        id: MemberId,
        command: &Command,
        applied: &AppliedCommand,
    ) -> Result<(), SimViolation> {
        let index = self.process(id).map_or(0, |process| process.machine.applied());
        let is_met = match applied.outcome() {
            Ok(Response::Decided(decided)) => {
                ReplicationReport::decode(&mut decided.report.clone()).is_some_and(|report| report.is_met())
            }
            _ if index.is_multiple_of(ASKED_EVERY) => false,
            _ => return Ok(()),
        };
        let result = match applied.clone().into_answer() {
            Ok(Answer::Txn { succeeded: false, .. }) => AttemptResult::OnlyRead,
            Ok(_) => AttemptResult::Written,
            Err(StateError::RolledBack) => AttemptResult::RolledBack,
            Err(_) => AttemptResult::Refused,
        };
        let demand = ReplicationDemand { needs_applied: false, ..demand(applied.token.0) };
        match after_apply(command, Some(&demand), applied.outcome().clone()) {
            WriteProgress::Finished(outcome) => check_outcome(&outcome, result, is_met),
            WriteProgress::AwaitReplication(write) => {
                self.calls.unreported.0.insert((id, index), (write, result));
                Ok(())
            }
        }
    }

    /// Selects some of the entries that were just applied, and queries which members have them.
    pub(crate) fn ask_replication(&mut self, id: MemberId, entries: Vec<Index>) -> Result<(), SimViolation> {
        for index in entries.into_iter().filter(|index| index.is_multiple_of(ASKED_EVERY)) {
            let token = self.token();
            self.ask(id, token, TokenPurpose::Replication(index));
            let demand = Arc::new(demand(token.0));
            self.input(id, MemberInput::AwaitReplication { token, index, demand, within_us: WITHIN_US })?;
        }
        Ok(())
    }

    /// Checks invariant I10: every member named in a replication report has the entry, and has applied it if the
    /// request requires that. A report that meets the `ALL` policy names every voter.
    pub(crate) fn replicated(
        &mut self,
        id: MemberId,
        token: Token,
        report: Option<ReplicationReport>,
    ) -> Result<(), SimViolation> {
        let asked = self.process(id).and_then(|process| process.asked.remove(&token));
        let Some((_, TokenPurpose::Replication(index))) = asked else {
            return Err(SimViolation(format!("I2 {id} answers {token:?} twice: replication")));
        };
        if let Some((write, result)) = self.calls.unreported.0.remove(&(id, index)) {
            let is_met = report.as_ref().is_some_and(ReplicationReport::is_met);
            check_outcome(&write.after_replication(report.clone()), result, is_met)?;
        }
        let Some(report) = report else {
            self.count("replication unknown");
            return Ok(());
        };
        self.count(if report.is_met() { "policies met" } else { "policies missed" });
        let at = usize::try_from(index - 1).expect("simulated log indexes fit in usize");
        let term = self.oracle.committed[at].term;
        let named = |name: &String| name.strip_prefix('m').and_then(|id| id.parse().ok()).map(MemberId);
        let acked: BTreeSet<MemberId> = report.acked.iter().filter_map(|(name, _)| named(name)).collect();
        for holder in &acked {
            let holds = self.members.get(holder).is_some_and(|member| member.holds(index, term));
            hold!(
                holds,
                "I10 {id} reports that {holder} acknowledged entry {index} of term {term}, but that member lacks the entry"
            );
            let applied = self.members[holder].highest_applied;
            hold!(
                applied >= index || !demand(token.0).needs_applied,
                "I10 {id} reports that {holder} applied entry {index}, but that member has applied only {applied}"
            );
        }
        let is_all = demand(token.0).policy == ReplicationPolicy::All;
        if !is_all || !report.is_met() || report.is_degraded() {
            return Ok(());
        }
        let later = self.oracle.committed.iter().rev().take_while(|entry| entry.index > index);
        let has_all = |config: &Membership| config.voters.is_subset(&acked) && config.voters_outgoing.is_subset(&acked);
        let is_true = has_all(self.oracle.config_at(index))
            || later.into_iter().any(|entry| matches!(&entry.payload, Payload::Config(config) if has_all(config)));
        hold!(is_true, "I10 {id} says that all acknowledged {index}, and only {acked:?} did");
        Ok(())
    }
}
