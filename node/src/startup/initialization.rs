//! Delays the first requests until the initial log entries of a new cluster are applied.

use std::sync::Arc;
use std::time::Duration;

use quorate_raft::types::MemberId;
use quorate_state::ClusterVersion;
use tokio::time::{Instant, sleep};

use crate::engine::handle::{Handle, INITIALIZATION_POLL};
use crate::features::founding;
use crate::features::registers::Registers;
use crate::transport::Local;

/// The longest wait for the initial log entries once the cluster has a leader and a version. A peer that cannot publish
/// its client URLs, or a full volume, must not keep this member from serving.
const WAIT_MAX: Duration = Duration::from_secs(3);

pub(super) async fn run(handle: Handle, local: Arc<Local>, registers: Registers) {
    let mut writable_since = Instant::now();
    loop {
        let has_leader = handle.status().raft.leader.is_some();
        let has_version = handle.overview().cluster_version() >= ClusterVersion::FLOOR;
        if !has_leader || !has_version {
            writable_since = Instant::now();
        }
        // A restored member has the other entries before it has a leader. Its first session tokens must carry the
        // founding ID too.
        let can_finish = is_complete(&handle, &local, &registers) || writable_since.elapsed() >= WAIT_MAX;
        if has_version && can_finish && (has_leader || !founding::is_missing(&handle)) {
            break;
        }
        sleep(INITIALIZATION_POLL).await;
    }
    founding::assign_if_missing(&handle).await;
    handle.shared.initialized.send_replace(true);
    let (agreed, limit) = (handle.overview().cluster_version(), local.hello.version);
    if agreed > limit {
        tracing::warn!("--max-cluster-version={limit} cannot lower the cluster version, which is already {agreed}");
    }
}

fn is_complete(handle: &Handle, local: &Local, registers: &Registers) -> bool {
    let config = &handle.status().raft.committed_config.config;
    let has_urls = |id: &MemberId| config.members.get(id).is_some_and(|info| !info.client_urls.is_empty());
    let mut connected = config.voters.iter().filter(|id| local.versions.of(**id).is_some());
    let has_epoch = handle.overview().catalog().register_epoch().is_some() && registers.worker().epoch().number > 0;
    has_epoch && has_urls(&local.hello.member) && connected.all(has_urls)
}
