//! Limits the number of concurrent reconciliations, and starts them in the order in which they became due.
//!
//! kube-runtime has its own limit, but it picks the next object from a hash set. If objects become due faster than they
//! are reconciled, those late in the set's order are never picked.

use std::fmt::Debug;
use std::sync::Arc;

use futures::StreamExt;
use kube::Resource;
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::ObjectRef;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

/// Runs `controller` with at most `concurrency` reconciliations at a time.
pub(super) async fn run<K, C, F>(
    controller: Controller<K>,
    concurrency: u16,
    reconcile: fn(Arc<K>, Arc<C>) -> F,
    error_policy: fn(Arc<K>, &kube::Error, Arc<C>) -> Action,
    context: Arc<C>,
) where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    C: Send + Sync + 'static,
    F: Future<Output = kube::Result<Action>> + Send + 'static,
{
    // Tokio's semaphore grants permits in the order of the requests.
    let (store, slots) = (controller.store(), Arc::new(Semaphore::new(concurrency.into())));
    let in_order = move |object: Arc<K>, context| {
        let (store, slots, key) = (store.clone(), slots.clone(), ObjectRef::from_obj(&*object));
        async move {
            let _slot = slots.acquire().await.expect("the semaphore is never closed");
            // The object may have changed or been deleted during the wait.
            let Some(object) = store.get(&key) else { return Ok(Action::await_change()) };
            // Box this future, so that a waiting reconciliation uses little memory.
            Box::pin(reconcile(object, context)).await
        }
    };
    let log = |outcome| async move {
        if let Err(error) = outcome {
            tracing::debug!("{error}");
        }
    };
    controller.run(in_order, error_policy, context).for_each(log).await;
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::channel::mpsc::{self, UnboundedSender};
    use futures::stream;
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::ResourceExt;
    use kube::runtime::reflector;
    use kube::runtime::watcher::Event;

    use super::*;

    const OBJECTS: usize = 50;
    const ROUNDS: usize = 10;

    async fn report(object: Arc<ConfigMap>, passes: Arc<UnboundedSender<String>>) -> kube::Result<Action> {
        tokio::time::sleep(Duration::from_millis(2)).await;
        passes.unbounded_send(object.name_any()).unwrap();
        Ok(Action::requeue(Duration::ZERO))
    }

    #[tokio::test]
    async fn an_overloaded_controller_reconciles_every_object() {
        let (store, mut writer) = reflector::store();
        let mut objects = vec![ConfigMap::default(); OBJECTS];
        writer.apply_watcher_event(&Event::InitDone);
        for (number, object) in objects.iter_mut().enumerate() {
            object.metadata.name = Some(number.to_string());
            writer.apply_watcher_event(&Event::Apply(object.clone()));
        }
        let controller = Controller::for_stream(stream::iter(objects).map(Ok).chain(stream::pending()), store);
        let (sender, mut receiver) = mpsc::unbounded();
        tokio::spawn(run(controller, 2, report, |_, _, _| Action::await_change(), Arc::new(sender)));

        let passes: Vec<String> = receiver.by_ref().take(OBJECTS * ROUNDS).collect().await;
        for name in (0..OBJECTS).map(|number| number.to_string()) {
            let count = passes.iter().filter(|pass| **pass == name).count();
            assert!(count >= ROUNDS / 2, "object {name} had {count} passes in {ROUNDS} rounds");
        }
    }
}
