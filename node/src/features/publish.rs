//! Publishes this member's name, client URLs and peer URL scheme in the cluster configuration.

use std::sync::Arc;
use std::time::Duration;

use quorate_raft::io::Change;
use quorate_raft::types::{ConfigId, MemberInfo, Membership};

use crate::engine::handle::Handle;
use crate::features::founding;
use crate::tls::Mode;

/// How often the member checks that its entry in the configuration is current.
const PUBLISH_EVERY: Duration = Duration::from_millis(400);

/// Sets a peer URL's scheme according to the TLS mode. In `preferred` mode both schemes work, so the URL is unchanged.
fn with_scheme_of(mode: Mode, url: &str) -> String {
    match (mode, url.split_once("://")) {
        (Mode::Disabled, Some((_, rest))) => format!("http://{rest}"),
        (Mode::Required, Some((_, rest))) => format!("https://{rest}"),
        _ => url.to_owned(),
    }
}

/// Keeps this member's entry in the configuration up to date. Never returns.
pub(crate) async fn publish(handle: Handle, name: String, client_urls: Vec<String>, peers: Mode) {
    loop {
        handle.pause(PUBLISH_EVERY).await;
        // A cluster needs a founding ID after its upgrade, and after its promotion if its source had none.
        if handle.term_led().is_some() {
            founding::assign_if_missing(&handle).await;
        }
        let status = handle.status();
        let (at, config): (ConfigId, Arc<Membership>) =
            (status.raft.committed_config.at, status.raft.committed_config.config.clone());
        let own = handle.identity().member_id;
        let Some(info) = config.members.get(&own) else { continue };
        let peer_urls = info.peer_urls.iter().map(|url| with_scheme_of(peers, url)).collect();
        let wanted = MemberInfo { name: name.clone(), peer_urls, client_urls: client_urls.clone() };
        if *info == wanted || status.raft.leader.is_none() {
            continue;
        }
        // Members that start at the same time update the configuration concurrently, so the compare-and-set can fail.
        // The member then retries in the next iteration.
        if let Err(error) = handle.change_now(Some(at), Change::UpdateInfo { id: own, info: wanted }).await {
            tracing::debug!("cannot publish this member's name and client URLs yet: {error}");
        }
    }
}
