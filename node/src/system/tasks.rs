//! Starts Tokio tasks.
//!
//! Tokio's task code is compiled again for every type of future. These functions box the future, so that the code is
//! compiled once per output type, which shortens the build.

use futures::future::BoxFuture;
use tokio::task::JoinHandle;

pub(crate) fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(future) as BoxFuture<'static, T>)
}
