//! Decides whether to retry a call, and combines the outcomes of its attempts.
//!
//! `REPLICA` is treated like a member without a leader. The client tries the next endpoint until
//! the call's timeout, because a replica cannot know that a switchover is in progress.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::{Connection, Error, Isolation, Outcome, Reason, Result};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallKind {
    /// The call has no side effect that matters to the caller, so it can always be retried.
    Read,
    Idempotent,
    /// The call has a request ID, under which the cluster stores its result.
    Deduplicated,
    /// The call must not be retried if it may have been applied.
    Unrepeatable,
}

impl CallKind {
    /// Combines the outcome of the latest attempt with `before`, the outcome of the earlier attempts.
    fn outcome(self, before: Outcome, error: &Error) -> Outcome {
        match (self, error.outcome()) {
            (CallKind::Read, _) => Outcome::NotApplied,
            (CallKind::Deduplicated, outcome) if error.is_stored_result() => outcome,
            (_, Outcome::NotApplied) => before,
            (_, outcome) => outcome,
        }
    }

    fn may_retry(self, error: &Error) -> bool {
        let is_safe = match error.outcome() {
            Outcome::NotApplied => true,
            Outcome::Unknown => self != CallKind::Unrepeatable,
            Outcome::Applied => false,
        };
        is_safe && error.is_transient()
    }
}

#[derive(Debug, Default)]
pub(crate) struct RetryDelay(Duration);

impl RetryDelay {
    pub async fn wait(&mut self) {
        self.0 = (self.0 * 2).clamp(Duration::from_millis(20), Duration::from_secs(1));
        sleep(self.0.mul_f64(0.5 + fastrand::f64() / 2.0)).await;
    }

    /// Waits before the next attempt. After a refusal by a replica cluster the delay stays short, because the client
    /// may have to try every member of the replica before it reaches the primary cluster.
    pub async fn wait_after(&mut self, error: &Error) {
        if error.reason() == Reason::Replica {
            self.0 = self.0.min(Duration::from_millis(100));
        }
        self.wait().await;
    }
}

pub(crate) fn timed_out(waiting_for: &str) -> Error {
    Error::new(Reason::Unavailable, format!("timed out waiting for {waiting_for}"))
}

impl Connection {
    pub(crate) async fn retry<T, F>(&self, kind: CallKind, deadline: Instant, attempt: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let (mut delay, mut last) = (RetryDelay::default(), None::<Error>);
        let mut first_replica_refusal = None;
        loop {
            let before = last.as_ref().map_or(Outcome::NotApplied, Error::outcome);
            let monitored = |mut isolation: Isolation| {
                let attempt = &attempt;
                async move {
                    tokio::select! {
                        biased;
                        result = attempt() => result,
                        error = isolation.detected(), if kind != CallKind::Unrepeatable => Err(error),
                    }
                }
            };
            // On a timeout, report the error of an earlier attempt if there is one, because it is more informative.
            let error = match timeout_at(deadline, self.isolation()).await {
                Err(_) => last.unwrap_or_else(|| timed_out("a connection")),
                Ok(Err(error)) => error,
                Ok(Ok(isolation)) => match timeout_at(deadline, monitored(isolation)).await {
                    Ok(Ok(value)) => return Ok(value),
                    Ok(Err(error)) => error,
                    Err(_) => {
                        // Fail over after a timeout. Otherwise calls with short timeouts would keep going to a frozen
                        // or partitioned member.
                        self.fail_over();
                        last.unwrap_or_else(|| timed_out("a response")).with_outcome(Outcome::Unknown)
                    }
                },
            };
            let outcome = kind.outcome(before, &error);
            let error = error.with_outcome(outcome);
            let has_found_no_primary = error.reason() == Reason::Replica
                && first_replica_refusal.get_or_insert_with(Instant::now).elapsed() >= self.primary_wait();
            if !kind.may_retry(&error)
                || has_found_no_primary
                || timeout_at(deadline, delay.wait_after(&error)).await.is_err()
                || Instant::now() >= deadline
            {
                return Err(error);
            }
            tracing::debug!(
                reason = error.reason().as_str(),
                outcome = outcome.as_str(),
                error = error.message(),
                "retrying a call"
            );
            last = Some(error);
        }
    }
}

#[cfg(test)]
mod tests;
