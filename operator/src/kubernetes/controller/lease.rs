//! Leader election among operator replicas, using a Lease.
//!
//! Safety does not depend on the election: two active operators are harmless, because every step carries its
//! preconditions.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use k8s_openapi::api::coordination::v1::{Lease as LeaseObject, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use kube::api::PostParams;
use kube::{Api, Client};

use crate::args::RunArgs;
use crate::clock;
use crate::kubernetes::client::request::{MANAGER, timed};

/// The Lease expires if it is not renewed for this long.
const DURATION: Duration = Duration::from_secs(15);
const RENEW_EVERY: Duration = Duration::from_secs(2);
/// An operator that cannot renew the Lease for this long stops. The time is shorter than the Lease duration, so the
/// operator stops before another operator replica can take over.
const GIVE_UP: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct Lease {
    api: Api<LeaseObject>,
    name: String,
    pub identity: String,
    /// The last resource version of the Lease that another holder wrote, and when this process first saw that version.
    /// Expiry is measured on the local clock, because the clocks of other machines may differ.
    seen: Mutex<Option<(String, Instant)>>,
}

impl Lease {
    pub fn new(client: &Client, args: &RunArgs) -> Result<Lease> {
        let identity = match &args.identity {
            Some(identity) => identity.clone(),
            None => format!("quorate-operator-{}", clock::uuid()?),
        };
        let api = Api::namespaced(client.clone(), &args.lease_namespace);
        Ok(Lease { api, name: args.lease_name.clone(), identity, seen: Mutex::new(None) })
    }

    /// Waits until this operator holds the Lease.
    pub async fn acquire(&self) {
        let mut last_logged = String::new();
        loop {
            let text = match self.try_take().await {
                Ok(LeaseHolder::Mine) => {
                    tracing::info!(identity = self.identity, "holding the Lease");
                    return;
                }
                Ok(LeaseHolder::By(holder)) => format!("waiting for the Lease, held by {holder}"),
                Err(error) => format!("cannot take the Lease: {error}"),
            };
            if text != last_logged {
                tracing::info!("{text}");
                last_logged = text;
            }
            tokio::time::sleep(RENEW_EVERY).await;
        }
    }

    /// Renews the Lease periodically. Returns when it is lost.
    pub async fn keep(&self) -> anyhow::Error {
        let mut renewed = Instant::now();
        loop {
            tokio::time::sleep(RENEW_EVERY).await;
            match tokio::time::timeout(GIVE_UP, self.try_take()).await {
                Ok(Ok(LeaseHolder::Mine)) => renewed = Instant::now(),
                Ok(Ok(LeaseHolder::By(holder))) => return anyhow!("the Lease was taken by {holder}"),
                Ok(Err(error)) => tracing::warn!("cannot renew the Lease: {error}"),
                Err(_) => tracing::warn!("cannot renew the Lease: no answer"),
            }
            if renewed.elapsed() > GIVE_UP {
                return anyhow!("the Lease could not be renewed for {} s", renewed.elapsed().as_secs());
            }
        }
    }

    /// Releases the Lease, so that another replica can take over immediately.
    pub async fn release(&self) {
        let Ok(Some(mut live)) = timed(self.api.get_opt(&self.name)).await else { return };
        let spec = live.spec.get_or_insert_default();
        if spec.holder_identity.as_deref() != Some(&self.identity) {
            return;
        }
        spec.holder_identity = Some(String::new());
        if let Err(error) = timed(self.api.replace(&self.name, &post_params(), &live)).await {
            tracing::debug!("the Lease was not released: {error}");
        }
    }

    async fn try_take(&self) -> Result<LeaseHolder, kube::Error> {
        let Some(mut live) = timed(self.api.get_opt(&self.name)).await? else {
            let fresh = LeaseObject {
                metadata: ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() },
                spec: Some(self.taken(None)),
            };
            timed(self.api.create(&post_params(), &fresh)).await?;
            return Ok(LeaseHolder::Mine);
        };
        let spec = live.spec.clone().unwrap_or_default();
        let holder = spec.holder_identity.clone().unwrap_or_default();
        let version = live.metadata.resource_version.clone().unwrap_or_default();
        if holder != self.identity && !holder.is_empty() && !self.has_expired(&version) {
            return Ok(LeaseHolder::By(holder));
        }
        live.spec = Some(self.taken(Some(&spec)));
        // The write carries the resource version, so only one of two concurrent candidates succeeds.
        timed(self.api.replace(&self.name, &post_params(), &live)).await?;
        Ok(LeaseHolder::Mine)
    }

    fn has_expired(&self, version: &str) -> bool {
        let mut seen = self.seen.lock().expect("the lock is not poisoned");
        match &*seen {
            Some((known, since)) if known == version => since.elapsed() > DURATION,
            _ => {
                *seen = Some((version.to_owned(), Instant::now()));
                false
            }
        }
    }

    fn taken(&self, before: Option<&LeaseSpec>) -> LeaseSpec {
        let now = MicroTime(Timestamp::now());
        let same = before.filter(|b| b.holder_identity.as_deref() == Some(&self.identity));
        let transitions = before.and_then(|b| b.lease_transitions).unwrap_or(0);
        LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            lease_duration_seconds: i32::try_from(DURATION.as_secs()).ok(),
            acquire_time: same.and_then(|b| b.acquire_time.clone()).or_else(|| Some(now.clone())),
            renew_time: Some(now),
            lease_transitions: Some(if same.is_some() { transitions } else { transitions + 1 }),
            ..LeaseSpec::default()
        }
    }
}

enum LeaseHolder {
    Mine,
    By(String),
}

fn post_params() -> PostParams {
    PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() }
}
