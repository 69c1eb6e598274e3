//! Monitors etcd's leases for renewals by clients that should have moved to Quorate.
//!
//! A fenced etcd still renews leases. A client that remains connected to etcd would therefore believe that it holds its
//! lock, while the lease expires in Quorate and another client takes the lock. The monitor detects such a renewal from
//! the increase in the remaining TTL. It then renews the lease in Quorate too, and prints a warning.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use quorate_process::note;
use quorate_units::counted_as;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::marks::REPLAY_LEASE;
use crate::store::{CONCURRENT_CALLS, Clusters, Result};

/// After this time without a heartbeat, the guard assumes that the command is frozen.
pub(crate) const SILENCE: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(100);
const LIST_INTERVAL: Duration = Duration::from_millis(500);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const KEYS_SHOWN: usize = 3;

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(ttl.max(0).unsigned_abs())
}

/// One answer to `LeaseTimeToLive`.
#[derive(Clone, Copy, Debug)]
struct TtlReading {
    asked_at: Instant,
    answered_at: Instant,
    /// The remaining TTL in whole seconds, rounded down.
    remaining: i64,
    raft_term: u64,
}

/// The latest time at which a lease expires unless a client renews it.
#[derive(Clone, Copy, Debug)]
struct ExpiryBound {
    latest: Instant,
    raft_term: u64,
}

impl ExpiryBound {
    /// Updates the expiry bound with a new TTL reading. Returns the new bound, and whether the reading proves that the
    /// lease was renewed.
    fn after(before: Option<ExpiryBound>, reading: TtlReading) -> (ExpiryBound, bool) {
        let TtlReading { asked_at, answered_at, remaining, raft_term } = reading;
        let latest = answered_at + seconds(remaining + 1);
        // Discard a bound from another Raft term, because a new leader resets every TTL.
        match before.filter(|before| before.raft_term == raft_term) {
            Some(before) if remaining > 0 && asked_at + seconds(remaining) > before.latest => {
                (ExpiryBound { latest, raft_term }, true)
            }
            Some(before) => (ExpiryBound { latest: latest.min(before.latest), raft_term }, false),
            None => (ExpiryBound { latest, raft_term }, false),
        }
    }
}

#[derive(Clone, Copy, Default, Debug)]
struct WatchedLease {
    bound: Option<ExpiryBound>,
    ttl: i64,
    poll_at: Option<Instant>,
    /// When a client was last seen to renew the lease.
    renewed_at: Option<Instant>,
    warned_at: Option<Instant>,
}

#[derive(Clone, Default, Debug)]
struct Observed {
    leases: BTreeMap<i64, WatchedLease>,
    /// The start time of the last polling round in which all the leases that were due for a check were read
    /// successfully.
    as_of: Option<Instant>,
    error: Option<String>,
}

impl Observed {
    /// Whether etcd has been monitored long enough since `start` to conclude that no client still renews a lease there.
    /// `limit` caps the monitoring time for leases that have not been renewed.
    fn is_quiet(&self, start: Instant, limit: Duration) -> bool {
        let Some(as_of) = self.as_of.filter(|as_of| *as_of >= start) else { return false };
        self.leases.values().all(|lease| {
            let ttl = seconds(lease.ttl);
            // A lease that was renewed recently counts as still in use. Clients renew three times per TTL, so wait at
            // least half a TTL after the last renewal.
            let is_left = lease.renewed_at.is_some_and(|at| as_of < at + ttl.min(limit.max(ttl / 2)));
            as_of >= start + ttl.min(limit) && !is_left
        })
    }
}

/// Runs in the background until it is dropped.
#[derive(Debug)]
pub(crate) struct RenewalMonitor {
    observed: watch::Receiver<Observed>,
    _task: JoinSet<()>,
}

impl RenewalMonitor {
    /// Starts the monitor. With `keeps_alive`, the monitor also renews every lease on etcd, because an expiry there
    /// would use up a revision number and make etcd diverge from Quorate.
    pub fn start(clusters: &Clusters, keeps_alive: bool) -> RenewalMonitor {
        let (etcd, quorate) = (clusters.etcd.with_timeout(CALL_TIMEOUT), clusters.quorate.with_timeout(CALL_TIMEOUT));
        let (sender, observed) = watch::channel(Observed::default());
        let mut task = JoinSet::new();
        task.spawn(monitor(Clusters { etcd, quorate }, keeps_alive, sender));
        RenewalMonitor { observed, _task: task }
    }

    /// Waits until no client renews a lease on etcd. A client that keeps renewing extends the wait indefinitely,
    /// because its lock is safe only while the monitor runs. If some leases could not be checked, returns the reason.
    pub async fn wait_until_quiet(&mut self, limit: Duration) -> Option<String> {
        let start = Instant::now();
        let is_over = |observed: &Observed| observed.error.is_some() || observed.is_quiet(start, limit);
        let observed = self.observed.wait_for(is_over).await.expect("the monitor runs until it is dropped");
        let unchecked = observed.leases.values().filter(|lease| seconds(lease.ttl) / 2 > limit).count();
        let reason = || {
            format!(
                "{} a TTL that is too long to check within --drain-timeout",
                counted_as(unchecked, "lease has", "leases have")
            )
        };
        observed.error.clone().or_else(|| (unchecked > 0).then(reason))
    }
}

async fn monitor(clusters: Clusters, keeps_alive: bool, sender: watch::Sender<Observed>) {
    let (mut observed, mut listed_at) = (Observed::default(), None::<Instant>);
    loop {
        let started = Instant::now();
        let lists = listed_at.is_none_or(|at| at.elapsed() >= LIST_INTERVAL);
        listed_at = if lists { Some(started) } else { listed_at };
        match round(&clusters, keeps_alive, lists, &mut observed.leases).await {
            Ok(()) => (observed.as_of, observed.error) = (Some(started), None),
            Err(error) => (listed_at, observed.error) = (None, Some(error.message)),
        }
        sender.send_replace(observed.clone());
        let slept_at = Instant::now();
        sleep(TICK).await;
        // The guard renews the leases while this process is frozen. Do not mistake those renewals for a client's.
        if slept_at.elapsed() >= SILENCE {
            observed.leases.values_mut().for_each(|lease| lease.bound = None);
        }
    }
}

async fn round(
    clusters: &Clusters,
    keeps_alive: bool,
    lists: bool,
    leases: &mut BTreeMap<i64, WatchedLease>,
) -> Result<()> {
    if lists {
        let listed = clusters.etcd.lease_ids().await?;
        let of_clients = listed.into_iter().filter(|id| *id != REPLAY_LEASE);
        *leases = of_clients.map(|id| (id, leases.get(&id).copied().unwrap_or_default())).collect();
    }
    let now = Instant::now();
    let due = leases.iter().filter(|(_, lease)| lease.poll_at.is_none_or(|at| at <= now));
    let due: Vec<(i64, WatchedLease)> = due.map(|(id, lease)| (*id, *lease)).collect();
    let polls = stream::iter(due).map(|(id, lease)| async move { (id, poll(clusters, keeps_alive, id, lease).await) });
    for (id, polled) in polls.buffer_unordered(CONCURRENT_CALLS).collect::<Vec<_>>().await {
        leases.insert(id, polled?);
    }
    Ok(())
}

async fn poll(clusters: &Clusters, keeps_alive: bool, id: i64, mut lease: WatchedLease) -> Result<WatchedLease> {
    let asked_at = Instant::now();
    let Some(response) = clusters.etcd.lease(id, false).await? else { return Ok(WatchedLease::default()) };
    let raft_term = response.header.unwrap_or_default().raft_term;
    let reading = TtlReading { asked_at, answered_at: Instant::now(), remaining: response.ttl, raft_term };
    let (mut bound, is_renewed) = ExpiryBound::after(lease.bound, reading);
    lease.ttl = response.granted_ttl;
    if is_renewed {
        lease.renewed_at = Some(asked_at);
        relay(clusters, id, &mut lease).await;
    }
    if keeps_alive && (0..=lease.ttl / 2).contains(&response.ttl) {
        // Use a short timeout, because a fenced etcd never answers the renewal of an expired lease. A renewal that
        // failed may still have taken effect.
        let _ = clusters.etcd.with_timeout(Duration::from_secs(1)).renew(&[id]).await;
        bound.latest = Instant::now() + seconds(lease.ttl);
    }
    let interval = (seconds(lease.ttl) / 4).min(POLL_INTERVAL_MAX);
    Ok(WatchedLease { bound: Some(bound), poll_at: Some(asked_at + interval), ..lease })
}

async fn relay(clusters: &Clusters, id: i64, lease: &mut WatchedLease) {
    let relayed = clusters.quorate.client.renew_lease(id).await;
    // Do not warn if a migration back to etcd has begun. Quorate then refuses renewals, and that migration renews every
    // lease on etcd.
    let is_moving_back = relayed.as_ref().is_err_and(|error| error.reason() == quorate_client::Reason::Replica);
    if is_moving_back || lease.warned_at.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
        return;
    }
    lease.warned_at = Some(Instant::now());
    let keys = clusters.etcd.lease(id, true).await.ok().flatten().unwrap_or_default().keys;
    let keys: Vec<String> = keys.iter().take(KEYS_SHOWN).map(|key| key.escape_ascii().to_string()).collect();
    let keys = if keys.is_empty() { "no keys".to_owned() } else { keys.join(", ") };
    let effect = match relayed {
        Ok(_) => "This command renews the lease in Quorate for as long as it runs".to_owned(),
        Err(error) => format!("The lease cannot be renewed in Quorate ({error}), so another client can take its locks"),
    };
    note(&format!(
        "warning: a client still renews lease {id:x} ({keys}) on etcd. {effect}. Move that client, or stop etcd."
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Processes TTL readings given as (time in milliseconds, remaining seconds, Raft term). Returns the times of the
    /// readings that prove a renewal.
    fn renewals(readings: &[(u64, i64, u64)]) -> Vec<u64> {
        let (start, mut bound, mut found) = (Instant::now(), None, Vec::new());
        for &(millis, remaining, raft_term) in readings {
            let asked_at = start + Duration::from_millis(millis);
            let reading =
                TtlReading { asked_at, answered_at: asked_at + Duration::from_millis(10), remaining, raft_term };
            let (next, is_renewed) = ExpiryBound::after(bound, reading);
            bound = Some(next);
            found.extend(is_renewed.then_some(millis));
        }
        found
    }

    #[test]
    fn a_decreasing_ttl_is_not_reported_as_a_renewal() {
        assert_eq!(
            renewals(&[(0, 4, 1), (900, 4, 1), (1_900, 3, 1), (4_950, 0, 1), (5_900, 0, 1), (9_000, -4, 1)]),
            [0; 0]
        );
    }

    #[test]
    fn a_renewal_is_detected_even_if_the_rounded_ttl_never_rises() {
        assert_eq!(renewals(&[(0, 1, 1), (500, 1, 1), (1_000, 1, 1), (1_500, 1, 1)]), [1_500]);
        assert_eq!(renewals(&[(0, 50, 1), (10_000, 59, 1), (20_000, 49, 1)]), [10_000]);
    }

    #[test]
    fn a_ttl_reset_by_a_new_leader_is_not_reported_as_a_renewal() {
        assert_eq!(renewals(&[(0, 10, 1), (5_000, 60, 2), (10_000, 55, 2)]), [0; 0]);
    }

    #[test]
    fn waiting_for_clients_to_leave_etcd_covers_short_leases_and_continues_while_a_client_renews() {
        let start = Instant::now();
        let is_quiet = |now, ttl, renewed: Option<i64>| {
            let lease =
                WatchedLease { ttl, renewed_at: renewed.map(|at| start + seconds(at)), ..WatchedLease::default() };
            let observed = Observed { leases: [(1, lease)].into(), as_of: Some(start + seconds(now)), error: None };
            observed.is_quiet(start, seconds(30))
        };
        assert!(!is_quiet(4, 5, None) && is_quiet(5, 5, None));
        assert!(!is_quiet(29, 3_600, None) && is_quiet(30, 3_600, None));
        assert!(!is_quiet(100, 5, Some(98)) && is_quiet(103, 5, Some(98)));
        assert!(!is_quiet(100, 300, Some(20)) && is_quiet(170, 300, Some(20)));
        assert!(
            !Observed::default().is_quiet(start, Duration::ZERO),
            "the leases must not count as quiet before etcd has been read"
        );
    }
}
