//! The file that records the agreed cluster version, and the errors for data from a newer release.

use std::io;
use std::path::Path;

use quorate_state::ClusterVersion;

use crate::durable_file::{checked_line, write_durably};

/// Beside the log: what the cluster had agreed on when this member applied it. The log tells it too, but an older program would
/// get there only after it had answered others, who would count on it.
const FILE: &str = super::layout::CLUSTER_VERSION;

/// Durable on return.
pub fn keep(dir: &Path, agreed: ClusterVersion) -> io::Result<()> {
    write_durably(&dir.join(FILE), checked_line(&agreed.to_string()).as_bytes())
}

/// What was kept. A damaged file says nothing, for what it says stands in the log as well.
pub fn kept(dir: &Path) -> io::Result<Option<ClusterVersion>> {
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
pub fn why_too_old(agreed: ClusterVersion) -> Option<String> {
    (agreed > ClusterVersion::SPOKEN).then(|| {
        format!(
            "the cluster has agreed on version {agreed}, and this program understands {} at most: \
             run a release of {agreed} or later; nothing is lost",
            ClusterVersion::SPOKEN
        )
    })
}

/// The message for data that has a valid checksum but cannot be decoded.
pub fn why_undecodable(what: &str) -> String {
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
