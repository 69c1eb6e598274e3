//! Parsers for flag values that have their own syntax.

use std::str::FromStr;
use std::time::Duration;

use quorate_state::ClusterVersion;

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    quorate_units::duration::parse(text).map_err(|error| error.to_string())
}

/// Parses a duration into a whole number of `unit`. A number without a unit already counts in `unit`.
fn whole(text: &str, unit: Duration, name: &str) -> Result<u64, String> {
    let exact = |duration: &Duration| duration.as_nanos().is_multiple_of(unit.as_nanos());
    let counted = || u64::try_from(duration(text).ok().filter(exact)?.as_nanos() / unit.as_nanos()).ok();
    let number = text.parse().ok().or_else(counted);
    number.ok_or_else(|| format!("use a whole number of {name}, or a duration such as 2s or 5m"))
}

pub(super) fn milliseconds(text: &str) -> Result<u64, String> {
    whole(text, Duration::from_millis(1), "milliseconds")
}

pub(crate) fn seconds(text: &str) -> Result<u64, String> {
    whole(text, Duration::from_secs(1), "seconds")
}

/// Parses a size such as `8GiB`. A plain number may have any value of `T`, including a negative one.
pub(super) fn size<T: FromStr + TryFrom<u64>>(text: &str) -> Result<T, String> {
    text.parse().or_else(|_| {
        let bytes = quorate_units::size::parse(text).map_err(|error| error.to_string())?;
        T::try_from(bytes).map_err(|_| "the size is too large".to_owned())
    })
}

/// Parses a cluster version such as `0.7`, or a release name such as `v0.7.3`. An unknown version is rejected, because
/// it would have no effect as the value of `--max-cluster-version`.
pub(super) fn cluster_version(text: &str) -> Result<ClusterVersion, String> {
    let numbers: Result<Vec<u16>, _> = text.strip_prefix('v').unwrap_or(text).split('.').map(str::parse).collect();
    let version = match numbers.as_deref() {
        Ok(&[major, minor] | &[major, minor, _]) => Some(ClusterVersion::new(major, minor)),
        _ => None,
    };
    let (floor, newest) = (ClusterVersion::FLOOR, ClusterVersion::SUPPORTED);
    match version {
        Some(version) if version < floor => Err(format!(
            "this release needs cluster version {floor} or later. If the cluster is still at {version}, start this member \
             with its previous release again, and follow docs/operate/upgrades.md#upgrade-from-before-07. Otherwise use {floor}"
        )),
        Some(version) if version <= newest => Ok(version),
        _ => Err(format!("use a cluster version from {floor} to {newest}")),
    }
}

/// Parses a log level, including etcd's and syslog's names, or a per-module filter. Anything else is rejected, because
/// the logger would treat it as a module name and log nothing.
pub(super) fn log_filter(text: &str) -> Result<String, String> {
    let level = |word: &str| match word.trim().to_ascii_lowercase().as_str() {
        "trace" => Some("trace"),
        "debug" => Some("debug"),
        "info" => Some("info"),
        "warn" | "warning" => Some("warn"),
        // Map etcd's more severe levels to `error`, which is Quorate's most severe level.
        "error" | "dpanic" | "panic" | "fatal" => Some("error"),
        "off" => Some("off"),
        _ => None,
    };
    let part = |part: &str| match part.rsplit_once('=') {
        Some((module, word)) => Some(format!("{}={}", module.trim(), level(word)?)),
        None => level(part).map(str::to_owned),
    };
    let parts: Option<Vec<String>> = text.split(',').map(part).collect();
    parts.map(|parts| parts.join(",")).ok_or_else(|| {
        format!("{text:?} is not a log level: use trace, debug, info, warn or error, or a filter such as info,quorate_node=debug")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_accept_units() {
        assert_eq!((size::<i64>("1G"), size::<i64>("-1")), (Ok(1_000_000_000), Ok(-1)));
        assert_eq!((milliseconds("100"), milliseconds("1.5s"), seconds("5m")), (Ok(100), Ok(1_500), Ok(300)));
        assert!(size::<i64>("9000000TiB").is_err() && size::<u64>("-1").is_err());
        assert!(seconds("500ms").is_err(), "a duration must not be rounded to 0, which turns a feature off");
    }

    #[test]
    fn log_level_aliases_are_accepted_and_unknown_levels_are_rejected() {
        for (text, filter) in [
            ("INFO", "info"),
            ("warning", "warn"),
            ("Fatal", "error"),
            ("panic", "error"),
            ("info, quorate_node=DEBUG", "info,quorate_node=debug"),
        ] {
            assert_eq!(log_filter(text), Ok(filter.to_owned()), "{text}");
        }
        for text in ["inf", "", "quorate_node", "info,quorate_node=loud", "info,"] {
            assert!(log_filter(text).is_err_and(|why| why.contains(&format!("{text:?}"))), "{text}");
        }
    }
}
