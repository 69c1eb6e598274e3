//! Levels of consistency as people write them, in a header and in the cluster's settings.

use quorate_member::{Consistency, ReadDefaults};
use quorate_state::Catalog;

use crate::config::args::units::duration;

/// The level of reads that ask for etcd's `serializable`.
pub(crate) const CONSISTENCY: &str = "consistency";
/// Whether a member answers any read without its leader's word.
pub(crate) const FOLLOWER_READS: &str = "follower-reads";

const BOUNDED: &str = "bounded=";
const LEVELS: [(&str, Consistency); 5] = [
    ("linearizable", Consistency::Linearizable),
    ("lease", Consistency::Lease),
    ("sequential", Consistency::Sequential),
    ("causal", Consistency::Causal),
    ("eventual", Consistency::Eventual),
];

/// # Errors
/// What is wrong, and what to write instead.
pub(crate) fn parse(text: &str) -> Result<Consistency, String> {
    if let Some(age) = text.strip_prefix(BOUNDED) {
        let age_us = u64::try_from(duration(age)?.as_micros()).unwrap_or(u64::MAX);
        return Ok(Consistency::Bounded { age_us });
    }
    let found = LEVELS.iter().find(|(name, _)| *name == text);
    found.map(|(_, level)| *level).ok_or_else(|| {
        let names = LEVELS.map(|(name, _)| name).join(", ");
        format!("{text:?} is no level: use {names} or {BOUNDED}<duration>, as in {BOUNDED}5s")
    })
}

/// What the settings say. One that cannot be read counts as not set, as it may come from a later release.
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
    fn every_level_has_a_name() {
        for (name, level) in LEVELS {
            assert_eq!(parse(name), Ok(level));
        }
        assert_eq!(parse("bounded=1m5ms"), Ok(Consistency::Bounded { age_us: 60_005_000 }));
        for (text, part) in [("fast", "use linearizable, lease"), ("bounded=5", "300ms"), ("Eventual", "no level")] {
            assert!(parse(text).expect_err(text).contains(part), "{text}");
        }
    }
}
