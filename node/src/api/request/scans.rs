//! Keeps long scans of the store off the service threads, and serves the scans of different users in turn.
//!
//! A scan first takes a permit of its user, and then waits for a thread. A user therefore has few scans in the queue
//! for the threads, however many it sends. There is one more thread than a user has permits, so one user cannot occupy
//! them all.
//!
//! Every member applies a writing transaction while later writes wait, so that work is bounded:
//!
//! - Its range reads visit up to 4,096 keys. The member that answers the client evaluates longer
//!   reads afterwards as long scans, with the same results.
//! - Its range compares cost at most four scans of the keys that they cover, however many compares
//!   there are.

use std::sync::Arc;

use quorate_state::{Caller, Range, StateReader, Txn, TxnOp, View};
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Semaphore, oneshot};
use tonic::Status;

use crate::features::tenants::{Tenants, UserAccount};
use crate::system::threads;

/// The maximum number of compares and operations in a transaction that is evaluated on a service thread.
const BRIEF_OPS_MAX: usize = 8;

/// The threads for long scans. All clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Scans {
    state: StateReader,
    tenants: Arc<Tenants>,
    threads: Arc<ScanThreads>,
}

impl Scans {
    pub(crate) fn new(state: StateReader, tenants: Arc<Tenants>) -> Scans {
        Scans { state, tenants, threads: Arc::default() }
    }

    /// Runs `work` on the current thread if `is_brief` is true, and otherwise on a thread for long scans. `context` is
    /// cloned only in the second case.
    pub(crate) async fn run<C: Clone + Send + 'static, T: Send + 'static>(
        &self,
        caller: &Caller,
        is_brief: bool,
        context: &C,
        work: impl FnOnce(&C) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        if is_brief {
            return work(context);
        }
        let context = context.clone();
        self.run_long(caller, move || work(&context)).await
    }

    /// Runs `work` on a thread for long scans.
    pub(crate) async fn run_long<T: Send + 'static>(
        &self,
        caller: &Caller,
        work: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let account = self.tenants.account(&self.state.overview(), caller);
        // Box this future, so that the future of a brief request stays small.
        Box::pin(self.threads.run(account.as_deref(), work)).await?
    }
}

#[derive(Debug)]
struct ScanThreads {
    free: Arc<Semaphore>,
    /// The permits that all callers without an account share: root, and every client if authentication is disabled.
    exempt: Arc<Semaphore>,
}

impl Default for ScanThreads {
    fn default() -> ScanThreads {
        let permits = threads::half_of_cores();
        ScanThreads { free: Arc::new(Semaphore::new(permits + 1)), exempt: Arc::new(Semaphore::new(permits)) }
    }
}

impl ScanThreads {
    async fn run<T: Send + 'static>(
        &self,
        account: Option<&UserAccount>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let own = account.map_or(&self.exempt, |account| &account.scans);
        let has_backlog = account.is_some() && own.available_permits() == 0;
        let permits = (own.clone().acquire_owned().await, self.free.clone().acquire_owned().await);
        let ((sender, result), runtime) = (oneshot::channel(), Runtime::current());
        // Move the permits into the scan, because the scan continues even if the call is cancelled.
        let scan = move || {
            // Building a large response starts a task.
            let _runtime = runtime.enter();
            let scanned = work();
            drop(permits);
            let _ = sender.send(scanned);
        };
        if has_backlog {
            // This user keeps a core busy, so let the requests of other users run first.
            threads::spawn_low_priority("scan", scan)
                .map_err(|error| Status::internal(format!("etcdserver: cannot start a thread for a scan: {error}")))?;
        } else {
            tokio::task::spawn_blocking(scan);
        }
        result.await.map_err(|_| Status::internal("etcdserver: the scan failed"))
    }
}

pub(crate) fn is_brief(view: &View, txn: &Txn) -> bool {
    let is_brief = |op: &TxnOp| match op {
        TxnOp::Range(range) => view.is_brief(range),
        TxnOp::Put(_) | TxnOp::DeleteRange(_) => true,
        TxnOp::Txn(_) => false,
    };
    !txn.scans()
        || (txn.compares.len() + txn.success.len() + txn.failure.len() <= BRIEF_OPS_MAX
            && txn
                .compares
                .iter()
                .all(|compare| view.is_brief(&Range { range: compare.range.clone(), ..Range::default() }))
            && txn.success.iter().chain(&txn.failure).all(is_brief))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::RwLock;

    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    #[allow(clippy::await_holding_lock, reason = "the lock blocks the scans of one user")]
    async fn a_user_with_unfinished_scans_does_not_delay_other_users_or_root() {
        let (scans, noisy, calm) = (ScanThreads::default(), UserAccount::new(b"noisy"), UserAccount::new(b"calm"));
        let gate = Arc::new(RwLock::new(()));
        let closed = gate.write().expect("the lock is new");
        let blocked = (0..threads::half_of_cores() + 8).map(|_| {
            let gate = gate.clone();
            scans.run(Some(&noisy), move || gate.read().is_ok() && Runtime::try_current().is_ok())
        });
        let mut flood = pin!(tokio::task::unconstrained(join_all(blocked)));
        assert!(futures::poll!(&mut flood).is_pending());
        assert_eq!(scans.free.available_permits(), 1);
        for account in [Some(&calm), None] {
            assert_eq!(scans.run(account, || 7).await.ok(), Some(7));
        }
        drop(closed);
        assert!(flood.await.into_iter().all(|scanned| scanned.is_ok_and(|has_run| has_run)));
    }
}
