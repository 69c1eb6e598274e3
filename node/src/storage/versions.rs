//! Which version each member speaks, and what this one keeps of the version that was agreed on. Who agrees, and when, is
//! decided in [`quorate_member::cluster_version`].

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_member::PeerVersions;
use quorate_member::cluster_version::VersionSource;
use quorate_raft::types::MemberId;
use quorate_state::ClusterVersion;

use crate::system::durable_file::{checked_line, write_durably};

/// Versions of the members that are connected, shared with their connections.
#[derive(Debug, Default)]
pub(crate) struct ConnectedVersions(Mutex<PeerVersions>);

/// Forgets what was told when the connection ends.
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

    /// All of them as they are now.
    pub(crate) fn all(&self) -> PeerVersions {
        self.lock().clone()
    }
}

/// Beside the log: what the cluster had agreed on when this member applied it. The log tells it too, but an older program would
/// get there only after it had answered others, who would count on it.
const FILE: &str = super::layout::CLUSTER_VERSION;

/// Durable on return.
pub(crate) fn keep(dir: &Path, agreed: ClusterVersion) -> io::Result<()> {
    write_durably(&dir.join(FILE), checked_line(&agreed.to_string()).as_bytes())
}

/// What was kept. A damaged file says nothing, for what it says stands in the log as well.
pub(crate) fn kept(dir: &Path) -> io::Result<Option<ClusterVersion>> {
    let text = match std::fs::read(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let parsed = parse(&text);
    if parsed.is_none() {
        tracing::warn!("{} is damaged and ignored", dir.join(FILE).display());
    }
    Ok(parsed)
}

fn parse(text: &[u8]) -> Option<ClusterVersion> {
    let (major, minor) = std::str::from_utf8(text).ok()?.split(' ').next()?.split_once('.')?;
    let version = ClusterVersion::new(major.parse().ok()?, minor.parse().ok()?);
    (checked_line(&version.to_string()).as_bytes() == text).then_some(version)
}

/// Why this program may not go on from a state of that version. None: it may.
pub(crate) fn why_too_old(agreed: ClusterVersion) -> Option<String> {
    (agreed > ClusterVersion::SPOKEN).then(|| {
        format!(
            "the cluster has agreed on version {agreed}, and this program understands {} at most: \
             run a release of {agreed} or later; nothing is lost",
            ClusterVersion::SPOKEN
        )
    })
}

/// The message for data that has a valid checksum but cannot be decoded.
pub(crate) fn why_undecodable(what: &str) -> String {
    format!(
        "cannot decode {what}: it was probably written by a release newer than {}; the data directory is intact, so start \
         this member with that release",
        env!("CARGO_PKG_VERSION")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_agreed_on_is_kept_and_a_damaged_file_says_nothing() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(kept(dir.path()).expect("readable"), None);
        keep(dir.path(), ClusterVersion::new(7, 2)).expect("writable");
        assert_eq!(kept(dir.path()).expect("readable"), Some(ClusterVersion::new(7, 2)));
        let file = dir.path().join(FILE);
        let sound = std::fs::read(&file).expect("readable");
        for bit in 0..sound.len() * 8 {
            let mut rotten = sound.clone();
            rotten[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&file, &rotten).expect("writable");
            assert_eq!(kept(dir.path()).expect("readable"), None, "bit {bit}");
        }
    }

    #[test]
    fn only_what_is_newer_than_this_program_stops_it() {
        assert_eq!(why_too_old(ClusterVersion::SPOKEN), None);
        let why = why_too_old(ClusterVersion::new(7, 2)).expect("too new");
        assert!(why.contains("7.2"), "{why}");
    }
}
