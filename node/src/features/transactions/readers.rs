//! Holds back reads of keys with a prepared write until it is known whether the write has been committed.

use std::time::Duration;

use quorate_patterns::Fate;
use quorate_patterns::TransactionId;
use quorate_patterns::doubt::may_read_past;
use tokio::time::sleep;

use super::Transactions;

/// Most transactions end within this time, so the coordinator is not asked earlier.
const ASK_AFTER: Duration = Duration::from_millis(50);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);

impl Transactions {
    /// Returns once a read that began before this call cannot miss a reported commit of `id`.
    pub(crate) async fn await_readable(&self, id: TransactionId) {
        tokio::select! {
            () = self.await_ended(id) => {}
            () = self.ask_until_readable(id) => {}
        }
    }

    async fn await_ended(&self, id: TransactionId) {
        let mut pause = Duration::from_millis(1);
        while self.handle.overview().catalog().prepared(id).is_some() {
            sleep(pause).await;
            pause = ASK_AFTER.min(pause * 2);
        }
    }

    async fn ask_until_readable(&self, id: TransactionId) {
        sleep(ASK_AFTER).await;
        loop {
            let Some(prepared) = self.handle.overview().catalog().prepared(id) else { return };
            match self.fate_from_any_cluster(id, prepared.history).await {
                Ok(fate) if may_read_past(&prepared, fate) => return,
                Ok(fate @ (Fate::Commit | Fate::Abort)) => {
                    self.end_here(id, prepared.history, fate == Fate::Commit).await
                }
                Ok(_) | Err(_) => {}
            }
            sleep(ASK_AGAIN_AFTER).await;
        }
    }
}
