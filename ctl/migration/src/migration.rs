//! The state of a running migration command, and the steps that both directions share.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use quorate_client::ClientConfig;
use quorate_follower::FollowError;
use quorate_process::note;
use serde_json::{Value, json};

use crate::guard::Guard;
use crate::options::MigrationOptions;
use crate::recovery::Unfinished;
use crate::renewals::RenewalMonitor;
use crate::store::{ClusterKind, Clusters};
use crate::switch::switch_clients;

/// The result of an action.
#[derive(Debug)]
pub struct MigrationResult {
    pub text: String,
    pub fields: Value,
}

impl MigrationResult {
    pub(crate) fn new(text: impl Into<String>) -> MigrationResult {
        MigrationResult { text: text.into(), fields: json!({}) }
    }
}

/// Limits the rate of progress lines.
#[derive(Debug)]
pub(crate) struct ProgressNotes {
    interval: Duration,
    last: Option<Instant>,
}

impl ProgressNotes {
    pub(crate) fn every(interval: Duration) -> ProgressNotes {
        ProgressNotes { interval, last: None }
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        if self.last.is_none_or(|last| last.elapsed() >= self.interval) {
            note(&line());
            self.last = Some(Instant::now());
        }
    }
}

pub(crate) fn is_transient(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(FollowError::is_transient)
}

#[derive(Debug)]
pub(crate) struct Migration {
    pub clusters: Clusters,
    pub etcd_config: ClientConfig,
    pub options: MigrationOptions,
    pub print: fn(MigrationResult) -> Result<()>,
}

impl Migration {
    pub fn pause_exceeded(&self) -> anyhow::Error {
        anyhow!("the last changes could not be copied within --max-pause {:?}", self.options.max_pause)
    }

    /// Switches the clients to the new primary after the move is committed, and reports how long writes were paused.
    pub async fn complete(
        &self,
        guard: &mut Guard,
        to: ClusterKind,
        revision: i64,
        paused_at: Instant,
    ) -> Result<MigrationResult> {
        let committed_ms = paused_at.elapsed().as_millis();
        guard.has_moved = true;
        note(&format!("{to} accepts writes from revision {}, after a pause of {committed_ms} ms", revision + 1));
        let switched = switch_clients(self.options.switch_command.as_deref(), to).await;
        guard.reduce_to(Unfinished::default()).await;
        switched?;
        let pause_ms = paused_at.elapsed().as_millis();
        let included = if self.options.switch_command.is_some() { "including" } else { "without" };
        Ok(MigrationResult {
            text: format!(
                "Moved to {to} at revision {revision}. Writes were paused for {pause_ms} ms, {included} the switch of clients."
            ),
            fields: json!({"primary": to.to_string().to_lowercase(), "revision": revision, "pause_ms": pause_ms as u64}),
        })
    }

    pub async fn wait_for_clients_to_leave(&self, monitor: &mut RenewalMonitor) {
        note("checking that no client renews a lease on etcd");
        if let Some(reason) = monitor.wait_until_quiet(self.options.drain_timeout).await {
            note(&format!("warning: a client may still be using etcd, because not every lease was checked: {reason}"));
        }
    }
}
