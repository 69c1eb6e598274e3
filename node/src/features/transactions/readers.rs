//! Performs the actions that a [`ReadValidation`] requests, for reads of keys that prepared transactions write to.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_commit::visibility::WriterReport;
use quorate_state::request::query::ReadQuery;
use quorate_state::request::validation::{ReadEffect, ReadProgress, ReadValidation, WriterTicket};
use quorate_state::{Caller, StateError, View};
use tokio::time::{Instant, sleep};

use super::Transactions;
use super::holds::ReadHold;

impl Transactions {
    /// Finds a view that can answer a read although prepared transactions write to its keys. Fails with
    /// [`StateError::KeyLocked`] if no such view is found within `limit`.
    pub(crate) async fn validate_read(
        &self,
        validation: &mut ReadValidation,
        query: ReadQuery<'_>,
        caller: &Caller,
        limit: Duration,
    ) -> Result<Arc<View>, StateError> {
        let (began, hold) = (Instant::now(), self.holds.for_read());
        let (mut effects, mut requests) = (Vec::new(), FuturesUnordered::new());
        loop {
            let pause = match validation.poll(query, caller, &self.handle.shared.state, self.now_ms(), &mut effects) {
                ReadProgress::Answer(view) => return Ok(view),
                ReadProgress::Deny(denied) => return Err(denied.into()),
                ReadProgress::Wait { pause_ms } => Duration::from_millis(pause_ms),
            };
            let remaining = limit.saturating_sub(began.elapsed());
            if let Some(id) = validation.blocker().filter(|_| remaining.is_zero()) {
                return Err(StateError::KeyLocked(id));
            }
            for effect in effects.drain(..) {
                requests.push(self.execute_for_read(effect, &hold));
            }
            tokio::select! {
                Some(response) = requests.next() => {
                    if let Some((ticket, report)) = response {
                        validation.record(ticket, report, self.now_ms());
                    }
                }
                () = sleep(pause.min(remaining)) => {}
            }
        }
    }

    async fn execute_for_read(&self, effect: ReadEffect, hold: &ReadHold<'_>) -> Option<(WriterTicket, WriterReport)> {
        match effect {
            ReadEffect::AskCoordinator { ticket, participant } => {
                let fate = self.fate_from_any_cluster(ticket.id, participant).await.ok()?;
                return Some((ticket, WriterReport::Coordinator(fate)));
            }
            ReadEffect::AskAcceptor { ticket, acceptor } => {
                let evidence = self.inspect_cluster(acceptor.cluster, ticket.id).await?;
                return Some((ticket, WriterReport::Acceptor(evidence)));
            }
            ReadEffect::ApplyDecision { id, participant, commits } => self.end_here(id, participant, commits).await,
            ReadEffect::HoldVotes(ranges) => hold.renew(ranges),
        }
        None
    }
}
