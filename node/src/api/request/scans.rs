//! Keeps long scans of the store off the service threads.

use std::sync::Arc;

use quorate_state::{Range, Txn, TxnOp, View};
use tokio::sync::Semaphore;
use tonic::Status;

/// The maximum number of compares and operations in a transaction that is evaluated on a service thread.
const BRIEF_OPS_MAX: usize = 8;

/// The threads for long scans. All clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Scans(Arc<Semaphore>);

impl Default for Scans {
    /// Allows long scans to use at most half of the cores.
    fn default() -> Scans {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Scans(Arc::new(Semaphore::new((cores / 2).max(1))))
    }
}

impl Scans {
    /// Runs `work` on the current thread if `is_brief` is true, and otherwise on a thread for long scans. `context` is cloned only in
    /// the second case.
    pub(crate) async fn run<C: Clone + Send + 'static, T: Send + 'static>(
        &self,
        is_brief: bool,
        context: &C,
        work: impl FnOnce(&C) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        if is_brief {
            return work(context);
        }
        let (context, permit) = (context.clone(), self.0.clone().acquire_owned().await);
        let scanning = tokio::task::spawn_blocking(move || {
            // Move the permit into the scan, because the scan continues even if the call is cancelled.
            let _permit = permit;
            work(&context)
        });
        scanning.await.map_err(|error| Status::internal(error.to_string()))?
    }

    /// Runs `work` on a thread for long scans.
    pub(crate) fn run_long<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> impl Future<Output = Result<T, Status>> {
        self.run(false, &(), |()| work())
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
