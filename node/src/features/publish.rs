//! What the configuration says of this member: its name, its client URLs and the scheme of its peer URLs.

use std::sync::Arc;
use std::time::Duration;

use quorate_raft::io::Change;
use quorate_raft::types::{ConfigId, MemberInfo, Membership};

use crate::replica::handle::Handle;
use crate::tls::Mode;

/// How often this member looks whether the configuration tells its own name and client URLs right.
const PUBLISH_EVERY: Duration = Duration::from_millis(500);

/// A peer URL with the scheme that its member speaks now. Between the two, either is true.
fn with_scheme_of(mode: Mode, url: &str) -> String {
    match (mode, url.split_once("://")) {
        (Mode::Disabled, Some((_, rest))) => format!("http://{rest}"),
        (Mode::Required, Some((_, rest))) => format!("https://{rest}"),
        _ => url.to_owned(),
    }
}

/// Sees to it that the configuration tells this member's name, its client URLs and the scheme of its peer URLs right.
pub(crate) async fn publish(handle: Handle, name: String, client_urls: Vec<String>, peers: Mode) {
    loop {
        handle.pause(PUBLISH_EVERY).await;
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
        // Members that start together compete; the loser of a compare-and-set looks again.
        if let Err(error) = handle.change_now(Some(at), Change::UpdateInfo { id: own, info: wanted }).await {
            tracing::debug!("own name and client URLs not published yet: {error}");
        }
    }
}
