//! The file that records the agreed cluster version, and the errors for data from a newer release.

use std::io;

use quorate_state::ClusterVersion;

use crate::durable_file::checked_line;
use crate::small_files::SmallFile;

/// Durably stores the last applied cluster version, so that an older binary can detect an unsupported version at
/// startup. The log also records the version, but that is too late. By the time the binary reached that log entry, it
/// would have responded to peers, and they would rely on this member.
pub fn keep(file: &SmallFile, agreed: ClusterVersion) -> io::Result<()> {
    file.write(checked_line(&agreed.to_string()).as_bytes())
}

/// Like [`keep`], unless the file already has that version or a later one.
pub(crate) fn raise(file: &SmallFile, agreed: ClusterVersion) -> io::Result<()> {
    if kept(file)?.unwrap_or_default() < agreed { keep(file, agreed) } else { Ok(()) }
}

/// Reads the stored cluster version. A damaged file is ignored, because the log has the same information.
pub fn kept(file: &SmallFile) -> io::Result<Option<ClusterVersion>> {
    let Some(text) = file.read()? else { return Ok(None) };
    let parsed = parse(&text);
    if parsed.is_none() {
        tracing::warn!("{} is damaged and ignored", file.display());
    }
    Ok(parsed)
}

fn parse(text: &[u8]) -> Option<ClusterVersion> {
    let (major, minor) = std::str::from_utf8(text).ok()?.split(' ').next()?.split_once('.')?;
    let version = ClusterVersion::new(major.parse().ok()?, minor.parse().ok()?);
    (checked_line(&version.to_string()).as_bytes() == text).then_some(version)
}

/// Returns an error message if this program does not support the cluster version.
pub fn why_too_old(agreed: ClusterVersion) -> Option<String> {
    (agreed > ClusterVersion::SUPPORTED).then(|| {
        format!(
            "the cluster has agreed on version {agreed}, and this program understands {} at most: \
             run a release of {agreed} or later; nothing is lost",
            ClusterVersion::SUPPORTED
        )
    })
}

/// Returns the error message for data that has a valid checksum but cannot be decoded.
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
    fn the_cluster_version_round_trips_and_a_damaged_file_is_ignored() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("cluster-version");
        let stored = SmallFile::at(quorate_log::DiskPath::real(&file));
        assert_eq!(kept(&stored).expect("readable"), None);
        keep(&stored, ClusterVersion::new(7, 2)).expect("writable");
        assert_eq!(kept(&stored).expect("readable"), Some(ClusterVersion::new(7, 2)));
        let sound = std::fs::read(&file).expect("readable");
        for bit in 0..sound.len() * 8 {
            let mut rotten = sound.clone();
            rotten[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&file, &rotten).expect("writable");
            assert_eq!(kept(&stored).expect("readable"), None, "bit {bit}");
        }
    }

    #[test]
    fn only_a_newer_cluster_version_is_rejected() {
        assert_eq!(why_too_old(ClusterVersion::SUPPORTED), None);
        let why = why_too_old(ClusterVersion::new(7, 2)).expect("too new");
        assert!(why.contains("7.2"), "{why}");
    }
}
