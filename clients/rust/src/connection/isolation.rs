//! Detects a member that answers its clients but cannot reach its peers.
//!
//! Such a member may not detect its own isolation: if only its outgoing traffic is lost, it still receives the leader's
//! messages. While calls are open, the client therefore probes the member with a read that needs a quorum. The client
//! fails over only to a member that passes the same probe, so an election or a cluster-wide overload does not interrupt
//! calls.
//!
//! While a call, watch or lock wait is open, the client sends its member a linearizable
//! `MemberList` every 300 ms. If that takes 500 ms although the member answers a ping, the client
//! probes the other members. It moves to one that answers at least 200 ms before the current
//! member. Clients therefore stay where they are during an election, and an idle client sends no
//! such probes. If the isolated member was the leader, the move also waits for the election.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::dial::{self, DialOptions, MemberLink};
use super::probe::{self, QuorumProbe};
use crate::{Error, Outcome, Reason};

pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(300);
/// How long a probe may take before other members are tried.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// The extra time that the current member has to answer a probe before the client fails over. After an election, all
/// members answer at about the same time.
const GRACE: Duration = Duration::from_millis(200);
/// The time limit for one search for a reachable member, so that the next search retries members that were down.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
const REPROBE_DELAY: Duration = Duration::from_millis(50);

/// A handle that reports when the client abandons a member that cannot reach its peers. The client keeps probing the
/// member while this handle exists.
#[derive(Debug)]
pub struct Isolation(pub(super) Option<watch::Receiver<bool>>);

impl Isolation {
    /// Completes when the client has abandoned the member and sends new calls to another member. The caller should then
    /// reopen its streams.
    ///
    /// This method is cancel safe.
    pub async fn detected(&mut self) -> Error {
        if let Some(signal) = &mut self.0
            && signal.wait_for(|is_isolated| *is_isolated).await.is_ok()
        {
            return Error::new(Reason::Unavailable, "the member cannot reach its peers").with_outcome(Outcome::Unknown);
        }
        std::future::pending().await
    }
}

/// Probes `link`. If its member is isolated, returns a link to a member that reaches a quorum.
pub(super) async fn replacement(config: &DialOptions, link: &MemberLink, probe: &QuorumProbe) -> Option<MemberLink> {
    let passes = async {
        while probe.run(|request| link.send(request)).await.is_err() {
            sleep(REPROBE_DELAY).await;
        }
    };
    let search = async {
        sleep(PROBE_TIMEOUT).await;
        // The probe may merely be queued behind a large transfer, which a failover would restart. A ping sent now is
        // queued behind the transfer and the probe, so wait for the ping's response before failing over. Its headers
        // can overtake the probe's response, so then wait twice as long again.
        let sent = Instant::now();
        link.send(probe::ping().ok()?).await.ok()?;
        sleep(2 * sent.elapsed()).await;
        let other = dial::any(config, &mut (link.turn + 1), Some(probe)).await.ok()?;
        sleep(GRACE).await;
        Some(other)
    };
    tokio::select! {
        biased;
        () = passes => None,
        other = search => other,
        () = sleep(SEARCH_TIMEOUT) => None,
    }
}
