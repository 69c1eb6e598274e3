//! Parsers for flag values that have their own syntax.

use std::time::Duration;

use quorate_member::cluster_version::FIRST_RELEASE;
use quorate_state::ClusterVersion;

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    quorate_duration::parse(text).map_err(|error| error.to_string())
}

/// Parses a cluster version such as `0.1`, or a release name such as `v0.1.3`. An unknown version is rejected, because it would have no
/// effect as the value of `--max-cluster-version`.
pub(super) fn cluster_version(text: &str) -> Result<ClusterVersion, String> {
    let numbers: Result<Vec<u16>, _> = text.strip_prefix('v').unwrap_or(text).split('.').map(str::parse).collect();
    let version = match numbers.as_deref() {
        Ok(&[major, minor] | &[major, minor, _]) => Some(ClusterVersion::new(major, minor)),
        _ => None,
    };
    let newest = ClusterVersion::SUPPORTED;
    let known = version.filter(|version| (FIRST_RELEASE..=newest).contains(version));
    known.ok_or_else(|| format!("use a cluster version from {FIRST_RELEASE} to {newest}"))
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
