//! Compares the writes of the real control plane with the model that `kubernetes-load` replays.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::{StreamExt, stream};
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};

use super::KwokOptions;
use super::components::{KwokCluster, REPLICAS};
use crate::bench::kubernetes_load::mix;
use crate::bench::table::ResultTable;

/// Two renewals of each node's Lease.
const DURATION_MIN: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub struct RegistryWrites {
    /// The size of the value of each write, by resource. A deletion has the size 0.
    sizes: BTreeMap<String, Vec<usize>>,
    node_minutes: f64,
}

impl RegistryWrites {
    /// Watches the store during the life of one Deployment. No other API requests may be sent meanwhile.
    pub async fn record(cluster: &KwokCluster, options: &KwokOptions) -> Result<RegistryWrites> {
        let create =
            WatchCreateRequest { key: "/registry/".into(), range_end: "/registry0".into(), ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut client = WatchClient::new(cluster.store_channel().await?);
        let mut responses = client.watch(stream::iter([request]).chain(stream::pending())).await?.into_inner();
        responses.message().await?.context("the watch of /registry/ was not created")?;
        let (began, mut sizes) = (Instant::now(), BTreeMap::<String, Vec<usize>>::new());
        let mut life = std::pin::pin!(async {
            cluster.create_and_delete_deployment(options.deployments).await?;
            tokio::time::sleep(DURATION_MIN.saturating_sub(began.elapsed()).max(Duration::from_secs(1))).await;
            anyhow::Ok(began.elapsed())
        });
        let elapsed = loop {
            let response = tokio::select! {
                elapsed = &mut life => break elapsed?,
                response = responses.message() => response?.context("the watch of /registry/ ended")?,
            };
            for written in response.events.into_iter().filter_map(|event| event.kv) {
                let resource = String::from_utf8_lossy(&written.key).split('/').nth(2).unwrap_or_default().to_owned();
                sizes.entry(resource).or_default().push(written.value.len());
            }
        };
        Ok(RegistryWrites { sizes, node_minutes: options.nodes as f64 * elapsed.as_secs_f64() / 60.0 })
    }

    pub fn print(mut self) {
        let (pod, node) = (("pod life", REPLICAS as f64), ("node and minute", self.node_minutes));
        let mut table = ResultTable::new("Resource | Per | Writes | Model | Mean bytes | Model");
        let mut row = |name: &str, (unit, count): (&str, f64), sizes: &[usize], [writes, bytes]: [f64; 2]| {
            let mean = sizes.iter().sum::<usize>() as f64 / sizes.iter().filter(|size| **size > 0).count() as f64;
            table.row(&[name, unit], &[sizes.len() as f64 / count, writes, mean, bytes]);
        };
        for (name, key, per, writes, bytes) in [
            ("pods", "pods", pod, f64::from(mix::WRITES_PER_POD), mix::POD_BYTES),
            ("events", "events", pod, mix::EVENTS_PER_POD, mix::EVENT_BYTES),
            ("leases", "leases", node, 60.0 / mix::LEASE_RENEWAL_SECONDS, mix::LEASE_BYTES),
            ("nodes", "minions", node, 60.0 / mix::NODE_STATUS_SECONDS, mix::NODE_BYTES),
        ] {
            row(name, per, &self.sizes.remove(key).unwrap_or_default(), [writes, f64::from(bytes)]);
        }
        for (name, sizes) in &self.sizes {
            row(name, pod, sizes, [f64::NAN; 2]);
        }
    }
}
