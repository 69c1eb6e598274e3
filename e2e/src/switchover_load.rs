//! A client that uses a primary cluster and its replica cluster. It writes to whichever cluster accepts writes, and
//! moves one watch back and forth between the two clusters.
//!
//! Every key is written once. At the end, both clusters must have every acknowledged write at its revision, and the
//! watch must have delivered exactly the keys that exist, in order.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use futures::StreamExt;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};

use crate::poll;
use crate::write_loop::{WriteAttempt, WriteLoop};
use crate::writer::{self, ClientTlsArgs};

pub const PREFIX: &str = "load/";
const PREFIX_END: &str = "load0";
const WORKERS: usize = 2;
const PAUSE: Duration = Duration::from_millis(50);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The watch moves to the other cluster at this interval, or earlier if its stream ends.
const WATCH_TURN: Duration = Duration::from_secs(3);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
pub struct SwitchoverLoadArgs {
    /// Directory with the files N.endpoints, N.ca.crt, N.tls.crt and N.tls.key for the clusters 0 and 1
    #[arg(long)]
    secret_dir: PathBuf,
    /// The client verifies its results and exits when this file appears
    #[arg(long)]
    stop_file: PathBuf,
}

/// A key and the revision at which it was written.
type Version = (String, i64);

#[derive(Debug, Clone)]
struct AcknowledgedPut {
    version: Version,
    site: usize,
    at: Duration,
}

struct SwitchoverLoad {
    sites: [Channel; 2],
    started: Instant,
    acknowledged: Mutex<Vec<AcknowledgedPut>>,
    events: Mutex<Vec<Version>>,
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().expect("the lock is not poisoned")
}

/// Runs the workload and prints a line of JSON every second. The final line has the field `verdict`.
pub async fn run(args: SwitchoverLoadArgs) -> Result<()> {
    let sites = [channel(&args, 0)?, channel(&args, 1)?];
    let load =
        SwitchoverLoad { sites, started: Instant::now(), acknowledged: Mutex::default(), events: Mutex::default() };
    let load = Arc::new(load);
    let mut workers = load.start_workers();
    let work = async {
        while !args.stop_file.exists() {
            sleep(PAUSE).await;
        }
        workers.stop().await?;
        load.check().await
    };
    let outcome = tokio::select! {
        outcome = work => outcome,
        () = load.watch() => unreachable!("the watch loop never returns"),
        () = load.report_progress() => unreachable!("progress is reported forever"),
    };
    println!("{}", outcome.unwrap_or_else(|error| json!({"verdict": format!("{error:#}")})));
    Ok(())
}

fn channel(args: &SwitchoverLoadArgs, site: usize) -> Result<Channel> {
    let tls = ClientTlsArgs::from_secret(&args.secret_dir, &format!("{site}.")).config()?;
    let name = format!("{site}.endpoints");
    let endpoint = Endpoint::from_shared(std::fs::read(args.secret_dir.join(&name)).context(name)?)?;
    Ok(endpoint.tls_config(tls)?.connect_timeout(REQUEST_TIMEOUT).connect_lazy())
}

impl SwitchoverLoad {
    async fn put(&self, site: usize, key: String) -> Result<i64> {
        let revision = writer::put(&mut KvClient::new(self.sites[site].clone()), &key, "").await?;
        locked(&self.acknowledged).push(AcknowledgedPut { version: (key, revision), site, at: self.started.elapsed() });
        Ok(revision)
    }

    /// Each write goes to the worker's assigned cluster first, and to the other cluster only if that fails. The test
    /// can therefore detect both clusters accepting writes at once.
    fn start_workers(self: &Arc<Self>) -> WriteLoop {
        let workers = (0..WORKERS).map(|worker| {
            let load = self.clone();
            move |attempt: WriteAttempt| {
                let load = load.clone();
                async move {
                    let put = |site| load.put(site, format!("{PREFIX}{worker}/{}/{site}", attempt.number));
                    if put(worker % 2).await.is_err() {
                        put(1 - worker % 2).await?;
                    }
                    Ok(())
                }
            }
        });
        WriteLoop::start(workers, PAUSE, PAUSE)
    }

    async fn watch(&self) {
        for site in [0, 1].into_iter().cycle() {
            // Both a timeout and an error move the watch to the other cluster.
            let _ = timeout(WATCH_TURN, self.watch_at(site)).await;
            sleep(PAUSE).await;
        }
    }

    async fn watch_at(&self, site: usize) -> Result<()> {
        let start_revision = locked(&self.events).last().map_or(1, |(_, revision)| revision + 1);
        let create = WatchCreateRequest {
            key: PREFIX.into(),
            range_end: PREFIX_END.into(),
            start_revision,
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = futures::stream::iter([request]).chain(futures::stream::pending());
        let mut responses = WatchClient::new(self.sites[site].clone()).watch(requests).await?.into_inner();
        while let Some(response) = responses.message().await? {
            ensure!(!response.canceled, "the watch was cancelled: {}", response.cancel_reason);
            let changed = response.events.iter().filter_map(|event| event.kv.as_ref()).map(writer::plain);
            locked(&self.events).extend(changed.map(|kv| (kv.key, kv.mod_revision)));
        }
        Ok(())
    }

    async fn report_progress(&self) {
        loop {
            let (progress, site) = {
                let acknowledged = locked(&self.acknowledged);
                (acknowledged.len(), acknowledged.last().map(|put| put.site))
            };
            println!("{}", json!({"progress": progress, "site": site}));
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn stored(&self, site: usize, revision: i64) -> Result<Vec<Version>> {
        let read = writer::pages(KvClient::new(self.sites[site].clone()), PREFIX, Some(revision));
        let (_, stored) = timeout(REQUEST_TIMEOUT, read).await??;
        let mut versions: Vec<Version> = stored.into_iter().map(|kv| (kv.key, kv.mod_revision)).collect();
        versions.sort_by_key(|(_, revision)| *revision);
        Ok(versions)
    }

    async fn check(&self) -> Result<Value> {
        let mut attempt = 0;
        let last_write = async || {
            attempt += 1;
            self.put(attempt % 2, format!("{PREFIX}end/{attempt}")).await
        };
        let end = poll::until("a last write", SETTLE_TIMEOUT, PAUSE, last_write).await?;
        let events = poll::until("the last event", SETTLE_TIMEOUT, PAUSE, async || {
            let events = locked(&self.events);
            ensure!(events.last().is_some_and(|(_, revision)| *revision >= end), "the watch is at {:?}", events.last());
            Ok(events.iter().filter(|(_, revision)| *revision <= end).cloned().collect::<Vec<_>>())
        })
        .await?;
        for site in 0..2 {
            let stored =
                poll::until("the last revision", SETTLE_TIMEOUT, PAUSE, async || self.stored(site, end).await).await?;
            ensure!(
                stored == events,
                "cluster {site} has {} keys, and the watch delivered {} other events",
                stored.len(),
                events.len()
            );
        }
        let pauses = pauses(locked(&self.acknowledged).clone(), &events)?;
        Ok(json!({"verdict": "correct", "events": events.len(), "pausesMs": pauses}))
    }
}

/// Returns the gap between acknowledged writes at each change of the primary. Fails if an acknowledged write is not in
/// `stored`, which must be sorted by revision.
fn pauses(mut acknowledged: Vec<AcknowledgedPut>, stored: &[Version]) -> Result<Vec<u64>> {
    for AcknowledgedPut { version, site, .. } in &acknowledged {
        let found = stored.binary_search_by_key(&version.1, |(_, revision)| *revision).ok().map(|index| &stored[index]);
        ensure!(found == Some(version), "cluster {site} acknowledged {version:?}, but that revision is {found:?}");
    }
    acknowledged.sort_by_key(|put| put.version.1);
    let changes = acknowledged.windows(2).filter(|pair| pair[0].site != pair[1].site);
    changes.map(|pair| Ok(u64::try_from(pair[1].at.saturating_sub(pair[0].at).as_millis())?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switchover_pause_is_the_write_gap_and_writes_to_two_primaries_fail_the_check() {
        let put = |key: &'static str, revision, site, ms| AcknowledgedPut {
            version: (key.into(), revision),
            site,
            at: Duration::from_millis(ms),
        };
        let stored = [("a".into(), 2), ("b".into(), 3), ("c".into(), 4)];
        assert_eq!(pauses(vec![put("a", 2, 0, 10), put("c", 4, 1, 950), put("b", 3, 0, 50)], &stored).unwrap(), [900]);
        assert!(pauses(vec![put("b", 3, 0, 50), put("x", 3, 1, 60)], &stored).is_err());
    }
}
