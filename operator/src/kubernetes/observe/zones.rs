//! Caches the zone of each node.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::{Api, Client};
use quorate_api::FailureDomainKey;

use crate::kubernetes::client::request::timed;

/// How long a node's zone is cached. A node can be re-created with the same name in another zone.
const ZONE_KEPT: Duration = Duration::from_secs(60);
/// How long the absence of a zone label is cached. The label may be added soon after the node, but many nodes never get one.
const ABSENCE_KEPT: Duration = Duration::from_secs(10);

/// The zone of each node, and the time at which it must be read again.
#[derive(Debug, Default)]
pub struct Zones(Mutex<HashMap<String, (Instant, Option<String>)>>);

impl Zones {
    /// Returns the zones of the nodes that run these pods. A node that the operator may not read has no zone.
    pub(super) async fn of(&self, client: &Client, pods: &[Arc<Pod>]) -> BTreeMap<String, String> {
        let nodes = pods.iter().filter_map(|p| p.spec.as_ref()?.node_name.clone());
        let mut found = BTreeMap::new();
        for node in nodes {
            if let Some(zone) = self.zone(client, &node, Instant::now()).await {
                found.insert(node, zone);
            }
        }
        found
    }

    async fn zone(&self, client: &Client, node: &str, now: Instant) -> Option<String> {
        let known = self.0.lock().expect("the lock is not poisoned").get(node).cloned();
        if let Some((_, zone)) = known.as_ref().filter(|(expires, _)| now < *expires) {
            return zone.clone();
        }
        let (kept, zone) = match timed(Api::<Node>::all(client.clone()).get_opt(node)).await {
            Ok(found) => {
                let zone = found.and_then(|n| n.metadata.labels?.remove(FailureDomainKey::Zone.as_str()));
                (if zone.is_some() { ZONE_KEPT } else { ABSENCE_KEPT }, zone)
            }
            // An operator that is restricted to one namespace may lack permission to read nodes, so cache the zone as unknown. Other
            // errors are not cached, so the read is retried.
            Err(kube::Error::Api(status)) if status.code == 403 => (ZONE_KEPT, None),
            Err(_) => return known.and_then(|(_, zone)| zone),
        };
        let mut zones = self.0.lock().expect("the lock is not poisoned");
        zones.retain(|_, (expires, _)| now < *expires + ZONE_KEPT);
        zones.insert(node.to_owned(), (now + kept, zone.clone()));
        zone
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_node_without_a_zone_is_read_again_only_after_a_delay() {
        let reads = Arc::new(AtomicUsize::new(0));
        let counted = reads.clone();
        // The node gets its label after the first read.
        let respond = move |_: Request<Body>| {
            let is_first = counted.fetch_add(1, Ordering::Relaxed) == 0;
            let labels = if is_first { json!({}) } else { json!({"topology.kubernetes.io/zone": "west"}) };
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n", "labels": labels}});
            std::future::ready(Response::builder().body(Body::from(node.to_string().into_bytes())))
        };
        let (client, zones) = (Client::new(tower::service_fn(respond), "default"), Zones::default());
        let start = Instant::now();
        for (seconds, zone, total) in
            [(0, None, 1), (9, None, 1), (10, Some("west"), 2), (69, Some("west"), 2), (70, Some("west"), 3)]
        {
            let found = zones.zone(&client, "n", start + Duration::from_secs(seconds)).await;
            assert_eq!((found.as_deref(), reads.load(Ordering::Relaxed)), (zone, total), "after {seconds} s");
        }
    }
}
