//! The cluster versions that connected peers support.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_member::PeerVersions;
use quorate_member::cluster_version::VersionSource;
use quorate_raft::types::MemberId;
use quorate_state::ClusterVersion;

/// Versions of the members that are connected, shared with their connections.
#[derive(Debug, Default)]
pub(crate) struct ConnectedVersions(Mutex<PeerVersions>);

/// A guard that removes the peer's recorded version when the peer's connection closes.
#[derive(Debug)]
pub(crate) struct Connected {
    versions: Arc<ConnectedVersions>,
    source: VersionSource,
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.versions.lock().disconnected(self.source);
    }
}

impl ConnectedVersions {
    fn lock(&self) -> std::sync::MutexGuard<'_, PeerVersions> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn connected(self: &Arc<ConnectedVersions>, member: MemberId, version: ClusterVersion) -> Connected {
        let source = self.lock().connected(member, version);
        Connected { versions: self.clone(), source }
    }

    pub(crate) fn of(&self, member: MemberId) -> Option<ClusterVersion> {
        self.lock().of(member)
    }

    /// A snapshot of all connected peers' versions.
    pub(crate) fn all(&self) -> PeerVersions {
        self.lock().clone()
    }
}
