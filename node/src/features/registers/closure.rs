//! Closes the registers to client calls when the cluster is demoted, and reopens them when the cluster is the primary
//! again.
//!
//! Register calls bypass the log, so a member that has not applied the demotion could keep serving them. To prevent
//! this, the demotion first commits a closed register epoch, in which calls are refused. It then announces that epoch
//! to a set of members that intersects every majority. Every later call contacts one of those members and discovers the
//! epoch.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_register::{Done, Epoch, Task};
use quorate_state::Overview;
use tokio::time::Instant;

use super::epochs::{epoch_of, lost_members};
use super::{RegisterCallError, Registers};

/// If the cluster is still the primary after its registers have been closed for this long, the leader reopens them. The
/// member that closed them for a demotion may have stopped before it committed the demotion.
const CLOSURE_MAX: Duration = Duration::from_secs(5);

fn has_become_primary_since(epoch: &Epoch, overview: &Overview) -> bool {
    let site = overview.catalog().site();
    site.is_primary() && (epoch.number..=overview.applied_index()).contains(&site.primary_since)
}

/// Measures how long the registers have been closed to clients while the cluster is the primary.
#[derive(Default, Debug)]
pub(super) struct ClosureTimer(Option<Instant>);

impl ClosureTimer {
    /// Whether the cluster is the primary and its closed registers must be reopened now. Call this periodically, with
    /// the register epoch that `overview` contains.
    pub(super) fn must_reopen(&mut self, epoch: &Epoch, overview: &Overview) -> bool {
        if !epoch.is_closed || !overview.catalog().site().is_primary() {
            self.0 = None;
            return false;
        }
        has_become_primary_since(epoch, overview) || self.0.get_or_insert_with(Instant::now).elapsed() >= CLOSURE_MAX
    }
}

impl Registers {
    /// Whether the latest register epoch known to this member refuses client calls. If the cluster has just been
    /// promoted, this call reopens the registers itself instead of waiting for the leader's background task.
    pub(crate) async fn are_closed(&self) -> bool {
        if !self.worker().epoch().is_closed {
            return false;
        }
        let overview = self.0.handle.overview();
        let applied = epoch_of(&overview);
        if applied.is_closed && has_become_primary_since(&applied, &overview) {
            Box::pin(self.reopen(&applied)).await;
        }
        self.worker().learn(&Arc::new(epoch_of(&self.0.handle.overview())));
        self.worker().epoch().is_closed
    }

    /// Closes the registers to client calls, and returns the closed epoch. If the epoch in `overview` is still open,
    /// this commits a closed epoch as its direct successor. Returns `None` if the proposal failed or another epoch was
    /// committed first.
    pub(crate) async fn close(&self, overview: &Overview) -> Option<Epoch> {
        let mut epoch = epoch_of(overview);
        if epoch.is_closed {
            return Some(epoch);
        }
        if epoch.number == 0 {
            let voters = self.0.handle.status().raft.committed_config.config.voters.clone();
            (epoch.old, epoch.new) = (voters.clone(), voters);
        }
        epoch.is_closed = true;
        let index = self.begin_epoch(epoch.number, &epoch).await?;
        Some(epoch_of(&self.0.handle.overview())).filter(|committed| committed.number == index)
    }

    /// Announces a committed, closed epoch to enough members that no register call can complete in an earlier epoch.
    /// Returns whether the cluster stores any register.
    pub(crate) async fn announce_closure(&self, closed: &Epoch) -> Result<bool, RegisterCallError> {
        let survey = Task::Survey { after: Bytes::new(), lost: Arc::new(lost_members(&self.0.handle.overview())) };
        let (done, _) = self.carry_out(survey, Arc::new(closed.clone())).await?;
        Ok(matches!(done, Done::Surveyed { keys, .. } if !keys.is_empty()))
    }

    /// Reopens the registers. This has no effect if a demotion has been committed since the epoch `closed`, because a
    /// demotion changes the epoch number.
    pub(crate) async fn reopen(&self, closed: &Epoch) {
        self.begin_epoch(closed.number, &Epoch { is_closed: false, ..closed.clone() }).await;
    }
}
