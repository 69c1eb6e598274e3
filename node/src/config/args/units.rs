//! Values of flags that are neither plain words nor plain numbers.

use std::time::Duration;

/// Go's units, in nanoseconds. The longer ones first, where one ends like another.
const UNITS_NS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// `10m`, `1h30m`, `100ms`: whole numbers with Go's units. `0` needs none.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let wrong = || format!("{text:?} is no duration: write it as in 300ms, 10s or 1h30m");
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let (mut rest, mut total_ns) = (text, 0u64);
    while !rest.is_empty() {
        let digits = rest.len() - rest.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let (number, after) = rest.split_at(digits);
        let unit = after.len() - after.trim_start_matches(|c: char| !c.is_ascii_digit()).len();
        let (unit, after) = after.split_at(unit);
        let unit_ns = UNITS_NS.iter().find(|(name, _)| *name == unit).ok_or_else(wrong)?.1;
        let number: u64 = number.parse().map_err(|_| wrong())?;
        total_ns = number.checked_mul(unit_ns).and_then(|ns| total_ns.checked_add(ns)).ok_or_else(wrong)?;
        rest = after;
    }
    if text.is_empty() { Err(wrong()) } else { Ok(Duration::from_nanos(total_ns)) }
}

/// A level by any name that etcd or syslog have for it, or a filter by module. Anything else would silence the log.
pub(super) fn log_filter(text: &str) -> Result<String, String> {
    let level = |word: &str| match word.trim().to_ascii_lowercase().as_str() {
        "trace" => Some("trace"),
        "debug" => Some("debug"),
        "info" => Some("info"),
        "warn" | "warning" => Some("warn"),
        // Nothing here is worse than an error.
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
        format!("{text:?} is no level: give trace, debug, info, warn or error, or a filter as info,quorate_node=debug")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_in_go() {
        for (text, ms) in
            [("10m", 600_000), ("1h30m", 5_400_000), ("100ms", 100), ("0", 0), ("0s", 0), ("2s5ms", 2_005)]
        {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "10", "m", "-1s", "1 s", "1d", "99999999999h"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_level_has_many_names_and_no_word_silences_the_log() {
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
