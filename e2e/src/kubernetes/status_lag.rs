//! Measures how far the cluster's status lags behind its actual state. The status is compared with the pods, the
//! members' logs and the generation of the spec.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;
use serde_json::Value;
use tokio::task::JoinSet;

use super::KubernetesArgs;
use super::api::{FROM_CACHE, KubeApi};
use super::cluster::{NAME, text};
use super::follow::{Leaders, Leading};

/// The poll interval, which limits the precision of the measurements.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The longest status delay so far, in milliseconds, for each kind of change (an edit, a lost pod or a new leader).
#[derive(Debug, Default, Clone)]
pub struct Delays(BTreeMap<&'static str, u64>);

impl Delays {
    pub fn worst(&self) -> u64 {
        self.0.values().copied().max().unwrap_or_default()
    }

    pub fn merge(&mut self, other: &Delays) {
        other.0.iter().for_each(|(kind, ms)| self.add(kind, *ms));
    }

    pub fn shown(&self) -> String {
        self.0.iter().map(|(kind, ms)| format!("{kind} {ms} ms")).collect::<Vec<_>>().join(", ")
    }

    fn add(&mut self, kind: &'static str, ms: u64) {
        let worst = self.0.entry(kind).or_default();
        *worst = (*worst).max(ms);
    }
}

#[derive(Debug)]
pub struct StatusLag {
    delays: Arc<Mutex<Delays>>,
    /// Aborts the background task when dropped.
    _watch: JoinSet<()>,
}

impl StatusLag {
    pub fn start(api: KubeApi, args: &KubernetesArgs, leaders: Leaders) -> StatusLag {
        let delays = Arc::<Mutex<Delays>>::default();
        let _watch = JoinSet::from_iter([watch(api, args.namespace.clone(), leaders, delays.clone())]);
        StatusLag { delays, _watch }
    }

    /// Returns and resets the delays measured so far.
    pub fn take(&self) -> Delays {
        std::mem::take(&mut *self.delays.lock().expect("the lock is not poisoned"))
    }
}

async fn watch(api: KubeApi, namespace: String, leaders: Leaders, delays: Arc<Mutex<Delays>>) {
    let resource = format!("/apis/quorate.dev/v1alpha1/namespaces/{namespace}/consistentclusters/{NAME}");
    let pods = format!("/api/v1/namespaces/{namespace}/pods?labelSelector=quorate.dev/cluster={NAME}&{FROM_CACHE}");
    // The time at which each current inaccuracy in the status began. The key is the kind of change and the generation,
    // member or term that it concerns.
    let mut untrue: BTreeMap<(&'static str, String), Instant> = BTreeMap::new();
    let mut seen = Instant::now();
    // The highest term that the status has shown, and when it last showed it.
    let mut shown = (0, seen);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (Ok(found), Ok(pods)) = tokio::join!(api.get(&resource), api.items(&pods)) else { continue };
        // Time during which the API server is unavailable does not count as lag.
        let unanswered = seen.elapsed().saturating_sub(2 * POLL_INTERVAL);
        seen = Instant::now();
        untrue.values_mut().for_each(|since| *since += unanswered);
        let mut now = generation(&found);
        now.extend(down(&found["status"], &pods));
        if term_of(&found["status"]) >= shown.0.max(1) {
            shown = (term_of(&found["status"]), seen);
        }
        now.extend(leader(&found["status"], shown, &leaders, &format!("{namespace}/{NAME}")));
        let mut lags = delays.lock().expect("the lock is not poisoned");
        untrue.retain(|(kind, what), since| {
            let still = now.iter().any(|(k, w, _)| k == kind && w == what);
            if !still {
                lags.add(kind, u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX));
            }
            still
        });
        for (kind, what, since) in now {
            // `since` can be earlier than this poll, because a member's log records when a new leader began serving.
            untrue.entry((kind, what)).or_insert((since + unanswered).min(seen));
        }
    }
}

type Untrue = Vec<(&'static str, String, Instant)>;

fn generation(found: &Value) -> Untrue {
    let generation = &found["metadata"]["generation"];
    let behind = *generation != found["status"]["observedGeneration"];
    behind.then(|| ("edit", generation.to_string(), Instant::now())).into_iter().collect()
}

/// Finds members that the status shows as ready although their pod is gone.
fn down(status: &Value, pods: &[Value]) -> Untrue {
    let there = |name: &str| pods.iter().any(|p| text(p, "/metadata/name") == format!("{name}-0"));
    let members = status["members"].as_array().into_iter().flatten();
    let shown = members.filter(|m| m["ready"] == true).filter_map(|m| m["name"].as_str());
    shown.filter(|name| !there(name)).map(|name| ("lost pod", name.to_owned(), Instant::now())).collect()
}

fn term_of(status: &Value) -> u64 {
    status["leader"]["term"].as_u64().or(status["raft"]["term"].as_u64()).unwrap_or_default()
}

/// Detects a serving leader whose term is later than the term in the status. The lag normally starts when that leader
/// began serving. However, the status has no leader during a leadership transfer. If the status has already shown this
/// term, the lag therefore starts when the term was last shown.
fn leader(status: &Value, (newest, last_shown): (u64, Instant), leaders: &Leaders, cluster: &str) -> Untrue {
    let known = leaders.lock().expect("the lock is not poisoned").get(cluster).cloned();
    let Some(Leading { term, since, .. }) = known.filter(|known| known.still_leads) else { return Vec::new() };
    if term_of(status) >= term {
        return Vec::new();
    }
    let age = u64::try_from(Timestamp::now().duration_since(since).as_millis()).unwrap_or_default();
    let since = Instant::now().checked_sub(Duration::from_millis(age)).unwrap_or_else(Instant::now);
    let since = if newest >= term { since.max(last_shown) } else { since };
    vec![("new leader", term.to_string(), since)]
}
