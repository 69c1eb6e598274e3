//! Runs a client's write and waits for the members that its replication policy requires. `quorate_member::replication`
//! decides the outcome.

use std::collections::BTreeSet;
use std::time::Instant;

use quorate_member::replication::{FailureDomains, WriteOutcome, WriteProgress, after_apply, is_lock_recipe};
use quorate_member::{ReplicationDemand, ReplicationPolicy, ReplicationReport};
use quorate_state::{Applied, Command, Guard, Overview, Response as Answer};
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

use crate::api::request::headers::{self, ACK, ACK_TIMEOUT, ACKED, DEGRADED, ON_TIMEOUT};
use crate::api::request::record::Requester;
use crate::api::request::writes::WritePath;
use crate::api::request::{guards, status};
use crate::config::synchronous::{self, MeaninglessTerm, ReplicationHeaders, UnmetPolicy, WriteTerms};

/// The result of a write. If the write has a replication policy, it includes the members that acknowledged the write.
#[derive(Debug)]
pub(crate) struct Written {
    pub answer: Answer,
    report: Option<ReplicationReport>,
}

impl Written {
    /// Builds the response. Its trailers list the members that acknowledged the write.
    pub(crate) fn respond<T>(self, message: T) -> Response<T> {
        let mut response = Response::new(message);
        if let Some(report) = self.report {
            headers::set_text(response.metadata_mut(), ACKED, report.acked_text());
            if report.is_degraded() {
                headers::set_text(response.metadata_mut(), DEGRADED, report.left_out.join(", "));
            }
        }
        response
    }
}

/// Parses the replication headers of a request.
pub(crate) fn parse_headers(metadata: &MetadataMap) -> Result<ReplicationHeaders, Status> {
    fn header<T>(
        metadata: &MetadataMap,
        name: &'static str,
        read: fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Status> {
        let Some(value) = metadata.get(name) else { return Ok(None) };
        let text = String::from_utf8_lossy(value.as_encoded_bytes());
        let refused = |why| Status::invalid_argument(format!("{name}: {text:?}: {why}; nothing was done"));
        read(&text).map(Some).map_err(refused)
    }
    Ok(ReplicationHeaders {
        policy: header(metadata, ACK, synchronous::policy)?,
        timeout: header(metadata, ACK_TIMEOUT, synchronous::timeout)?,
        on_timeout: header(metadata, ON_TIMEOUT, synchronous::on_timeout)?,
        client_waits: metadata.get(headers::GRPC_TIMEOUT).and_then(|value| headers::grpc_timeout(value.to_str().ok()?)),
    })
}

fn meaningless(term: MeaninglessTerm) -> Status {
    let (header, why) = match term {
        MeaninglessTerm::Timeout => {
            (ACK_TIMEOUT, "which every commit meets, so the write waits as long as the call lasts")
        }
        MeaninglessTerm::Rollback => {
            (ON_TIMEOUT, "which every committed write satisfies, so there is nothing to roll back")
        }
    };
    Status::invalid_argument(format!(
        "{header}: this write asks for a MAJORITY only, {why}; nothing was done. Omit the header, or set a stricter {ACK}"
    ))
}

/// Rejects replication headers on a read-only transaction.
pub(crate) fn check_reads_only(metadata: &MetadataMap) -> Result<(), Status> {
    match [ACK, ACK_TIMEOUT, ON_TIMEOUT].into_iter().find(|name| metadata.contains_key(*name)) {
        Some(name) => Err(Status::invalid_argument(format!(
            "{name}: this transaction only reads, so there is no write to acknowledge; nothing was done. Omit the header"
        ))),
        None => Ok(()),
    }
}

/// The replication policy and timeout of a write. Returns `None` if the write waits only for its commit.
fn write_terms(overview: &Overview, requested: ReplicationHeaders) -> Result<Option<WriteTerms>, Status> {
    if let Some(why) = requested.forbidden_override(overview.catalog()) {
        return Err(Status::permission_denied(format!(
            "{why}, which the setting {} forbids; nothing was done. Leave the header out",
            synchronous::OVERRIDES
        )));
    }
    WriteTerms::of(overview.catalog(), requested).map_err(meaningless)
}

impl WritePath {
    /// Commits a write and waits for the members that its headers or the settings require.
    pub(crate) async fn write(
        &self,
        requester: &Requester,
        command: Command,
        guard: Option<Guard>,
        requested: ReplicationHeaders,
    ) -> Result<Written, Status> {
        let began = Instant::now();
        let (command, terms) = {
            // This block releases `overview` before the write waits. Otherwise this call could become the last holder
            // of that state and would have to free its memory.
            let overview = self.handle.current_overview().await.map_err(status::of_call)?;
            let has_headers =
                requested.policy.is_some() || requested.timeout.is_some() || requested.on_timeout.is_some();
            let terms = write_terms(&overview, requested)?;
            let lease_of = |key: &[u8]| self.handle.view().get(key).map(|kv| kv.lease());
            let terms = terms.filter(|_| has_headers || !is_lock_recipe(&command, lease_of));
            (guards::guarded(command, guard), terms)
        };
        match self.write_on(requester, &command, terms, began).await? {
            WriteOutcome::Done { response, report } => {
                Ok(Written { answer: self.complete(requester, response).await?, report })
            }
            // Box this future, so that the future of an ordinary write stays small.
            WriteOutcome::ResponseLost { effect, report } => {
                match Box::pin(self.read_again(requester, &command, effect)).await {
                    Some(answer) => Ok(Written { answer, report }),
                    None => Err(status::already_executed(effect)),
                }
            }
            WriteOutcome::NotReplicated { effect, report: Some(report) } => {
                Err(status::not_replicated(effect, &report, &self.hint_at_names(&report)))
            }
            WriteOutcome::NotReplicated { effect, report: None } => Err(status::replication_unknown(effect)),
            WriteOutcome::RolledBack(report) => Err(status::rolled_back(&report, &self.hint_at_names(&report))),
            WriteOutcome::Refused(error) => Err(self.refusal(requester, &command, error)),
        }
    }

    async fn write_on(
        &self,
        requester: &Requester,
        command: &Command,
        terms: Option<WriteTerms>,
        began: Instant,
    ) -> Result<WriteOutcome, Status> {
        let applied = match &terms {
            // The settings may combine `Rollback` with the MAJORITY policy. Every commit meets that policy, so such a
            // write never needs a rollback and is proposed normally.
            Some(terms @ WriteTerms { on_timeout: UnmetPolicy::Rollback, demand, .. })
                if demand.policy != ReplicationPolicy::Majority =>
            {
                self.write_or_roll_back(requester, command, terms, began).await?
            }
            _ => self.propose_applied(requester, command).await?,
        };
        let outcome = match (after_apply(command, terms.as_ref().map(|terms| &terms.demand), applied.outcome), terms) {
            (WriteProgress::Finished(outcome), _) => outcome,
            (WriteProgress::AwaitReplication(write), Some(terms)) => {
                let timeout = terms.timeout_after(began.elapsed());
                requester.note_policy_wait();
                let report = self.handle.await_replication(applied.index, terms.demand, timeout).await;
                write.after_replication(report.ok().flatten())
            }
            (WriteProgress::AwaitReplication(_), None) => {
                unreachable!("only a write with a policy waits for replication")
            }
        };
        if let WriteOutcome::Done { report: Some(report), .. }
        | WriteOutcome::ResponseLost { report: Some(report), .. }
        | WriteOutcome::NotReplicated { report: Some(report), .. }
        | WriteOutcome::RolledBack(report) = &outcome
        {
            requester.note_policy_report(report);
        }
        Ok(outcome)
    }

    /// Proposes a write that is executed only if enough members store it in time. Returns the result of the later log
    /// entry that executes or discards the write.
    async fn write_or_roll_back(
        &self,
        requester: &Requester,
        command: &Command,
        terms: &WriteTerms,
        began: Instant,
    ) -> Result<Applied, Status> {
        command.validate(self.limits).map_err(status::of_state)?;
        // At this stage, wait only until the members have stored the write. They can apply it only after the decision
        // to execute it, so the wait for that happens later.
        let demand = ReplicationDemand { needs_applied: false, ..terms.demand.clone() };
        loop {
            let write = self.with_caller(requester, command).await?.unwrap_or_else(|| command.clone());
            self.admit_quotas(requester, &write, true).await?;
            let permit = self.await_apply_time(requester, &write).await;
            let timeout = terms.timeout_after(began.elapsed());
            requester.note_policy_wait();
            let applied =
                self.handle.propose_pending(write.clone(), &demand, timeout).await.map_err(status::of_call)?;
            drop(permit);
            self.pace_refusal(requester, &applied).await;
            if !self.lacked_caller(requester, &write, &applied) {
                return Ok(applied);
            }
        }
    }

    /// Returns a hint that lists the failure domains that the replication policy requires but that contain no member,
    /// because their names may be misspelled. Returns an empty string if there are no such domains.
    fn hint_at_names(&self, report: &ReplicationReport) -> String {
        let (status, overview) = (self.handle.status(), self.handle.overview());
        let config = &status.raft.committed_config.config;
        let domains = FailureDomains::of(config, overview.catalog());
        let there: BTreeSet<String> = config.members.keys().map(|id| domains.domain(*id)).collect();
        let nowhere: Vec<&str> =
            report.missing.iter().map(String::as_str).filter(|name| *name != "*" && !there.contains(*name)).collect();
        if nowhere.is_empty() {
            return String::new();
        }
        let there: Vec<String> = there.into_iter().collect();
        format!("; no member is in {}: there are {}", nowhere.join(", "), there.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(headers: &[(&'static str, &'static str)]) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        for (name, value) in headers {
            metadata.insert(*name, value.parse().expect("plain text"));
        }
        metadata
    }

    #[test]
    fn replication_header_errors_name_the_header_and_describe_the_invalid_value() {
        assert_eq!(parse_headers(&with(&[])).expect("no headers are valid"), ReplicationHeaders::default());
        let terms = parse_headers(&with(&[(ACK, "any 1 (a)"), (ACK_TIMEOUT, "300ms"), (ON_TIMEOUT, "rollback")]));
        assert!(terms.expect("all headers are valid").policy.is_some());
        for (name, value, message) in [
            (
                ACK,
                "any 1",
                "quorate-ack: \"any 1\": column 6: open the list of failure domains, as in ANY 1 (a, b); nothing was done",
            ),
            (ACK_TIMEOUT, "soon", "quorate-ack-timeout: \"soon\": \"soon\" is no duration"),
            (ON_TIMEOUT, "wait", "quorate-on-timeout: \"wait\": use report or rollback; nothing was done"),
        ] {
            let refused = parse_headers(&with(&[(name, value)])).expect_err(value);
            assert!(refused.message().starts_with(message), "{refused:?}");
            assert!(check_reads_only(&with(&[(name, value)])).is_err());
        }
        assert!(check_reads_only(&with(&[("authorization", "x")])).is_ok());
    }
}
