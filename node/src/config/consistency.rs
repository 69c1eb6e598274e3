//! Parses the read consistency levels used in request headers and cluster settings.

use quorate_member::{Consistency, ReadDefaults};
use quorate_state::Catalog;

use crate::config::args::units::duration;

/// The setting for the consistency level of reads that set etcd's `serializable` flag.
pub(crate) const CONSISTENCY: &str = "consistency";
/// The setting for whether a member may serve reads without contacting the leader.
pub(crate) const FOLLOWER_READS: &str = "follower-reads";

const BOUNDED: &str = "bounded=";
const LEVELS: [(&str, Consistency); 5] = [
    ("linearizable", Consistency::Linearizable),
    ("lease", Consistency::Lease),
    ("sequential", Consistency::Sequential),
    ("causal", Consistency::Causal),
    ("eventual", Consistency::Eventual),
];

/// Parses a level name or `bounded=<duration>`.
///
/// # Errors
/// Fails if the level is unknown or the duration is invalid.
pub(crate) fn parse(text: &str) -> Result<Consistency, String> {
    if let Some(age) = text.strip_prefix(BOUNDED) {
        let age_us = u64::try_from(duration(age)?.as_micros()).unwrap_or(u64::MAX);
        return Ok(Consistency::Bounded { age_us });
    }
    let found = LEVELS.iter().find(|(name, _)| *name == text);
    found.map(|(_, level)| *level).ok_or_else(|| {
        let names = LEVELS.map(|(name, _)| name).join(", ");
        format!("{text:?} is not a consistency level: use {names} or {BOUNDED}<duration>, as in {BOUNDED}5s")
    })
}

/// Returns the read defaults from the cluster settings. An invalid value is treated as unset, since a newer release may
/// have written it.
pub(crate) fn defaults(settings: &Catalog) -> ReadDefaults {
    let unset = ReadDefaults::default();
    ReadDefaults {
        serializable: settings.setting(CONSISTENCY).and_then(|text| parse(text).ok()).unwrap_or(unset.serializable),
        follower_reads: settings.setting(FOLLOWER_READS) != Some("false"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_consistency_level_has_a_name() {
        for (name, level) in LEVELS {
            assert_eq!(parse(name), Ok(level));
        }
        assert_eq!(parse("bounded=1m5ms"), Ok(Consistency::Bounded { age_us: 60_005_000 }));
        for (text, part) in
            [("fast", "use linearizable, lease"), ("bounded=5", "300ms"), ("Eventual", "not a consistency level")]
        {
            assert!(parse(text).expect_err(text).contains(part), "{text}");
        }
    }
}
