//! Sizes and durations as users write them.

use k8s_openapi::jiff::Timestamp;
pub use quorate_units::{counted, counted_as};

/// The grammar of [`duration_ms`], as an unanchored regular expression that needs no escaping in CEL.
pub(crate) const DURATION: &str = "[+]?(0|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+)";
/// The duration grammar without days, for fields that a CEL rule passes to `duration()`.
pub(crate) const CEL_DURATION_PATTERN: &str = r"^\+?(0|(([0-9]+\.?[0-9]*|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$";

/// Parses a size such as `20Gi` or `1.5Gi` into bytes. Returns `None` if it is invalid or uses the suffix `m`, since
/// `512m` is a typo for `512Mi`.
pub fn size_bytes(text: &str) -> Option<u64> {
    if text.ends_with('m') { None } else { quantity_bytes(text) }
}

fn whole_bytes(text: &str) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let factor: u64 = match unit {
        "" => 1,
        "k" => 1_000,
        "M" => 1_000_000,
        "G" => 1_000_000_000,
        "T" => 1_000_000_000_000,
        "P" => 1_000_000_000_000_000,
        "Ki" => 1 << 10,
        "Mi" => 1 << 20,
        "Gi" => 1 << 30,
        "Ti" => 1 << 40,
        "Pi" => 1 << 50,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// Parses a Kubernetes quantity into bytes, rounded up. Accepts normalized forms (`1Pi` for `1024Ti`, `1610612736` for
/// `1.5Gi`) and forms that other clients write (`1e9`, `1500m`). Returns `None` if it is invalid.
pub fn quantity_bytes(text: &str) -> Option<u64> {
    if let Some(bytes) = whole_bytes(text) {
        return Some(bytes);
    }
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{part}").parse().ok()?;
    let scale = 10u128.checked_pow(u32::try_from(part.len()).ok()?)?;
    let (times, over): (u128, u128) = match unit {
        "m" => (1, 1_000),
        "E" => (10u128.pow(18), 1),
        "Ei" => (1 << 60, 1),
        _ => match unit.strip_prefix(['e', 'E']) {
            Some(power) => (10u128.checked_pow(power.trim_start_matches('+').parse().ok()?)?, 1),
            None => (u128::from(whole_bytes(&format!("1{unit}"))?), 1),
        },
    };
    u64::try_from(digits.checked_mul(times)?.div_ceil(scale.checked_mul(over)?)).ok()
}

/// Parses a Go-style duration such as `150ms`, `10m` or `1h30m0s` into milliseconds. Returns `None` if it is invalid.
pub fn duration_ms(text: &str) -> Option<u64> {
    u64::try_from(quorate_units::duration::parse(text).ok()?.as_nanos().div_ceil(1_000_000)).ok()
}

/// Rewrites a duration in whole numbers of hours, minutes, seconds and milliseconds. The pod templates of existing
/// clusters have this form, so it must not change.
pub fn portable_duration(text: &str) -> String {
    let is_portable = text != "0" && text.chars().all(|c| c.is_ascii_digit() || "hms".contains(c));
    duration_ms(text).filter(|_| !is_portable).map_or_else(|| text.to_owned(), |ms| format!("{ms}ms"))
}

/// Parses an RFC 3339 time into milliseconds since the Unix epoch. Returns `None` if it is invalid.
pub fn unix_ms(text: &str) -> Option<u64> {
    u64::try_from(text.parse::<Timestamp>().ok()?.as_millisecond()).ok()
}

/// Parses a CPU quantity such as `500m`, `2` or `0.5` into millicores. Returns `None` if it is invalid.
pub fn cpu_millis(text: &str) -> Option<u64> {
    if let Some(millis) = text.strip_suffix('m') {
        return millis.parse().ok();
    }
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    if part.len() > 3 || !part.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let thousandths: u64 = format!("{part:0<3}").parse().ok()?;
    whole.parse::<u64>().ok()?.checked_mul(1_000)?.checked_add(thousandths)
}

/// RFC 3339 in UTC with seconds, as Kubernetes writes times.
pub fn rfc3339(unix_ms: u64) -> String {
    Timestamp::from_second((unix_ms / 1_000).cast_signed()).unwrap_or(Timestamp::MAX).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_sizes_and_durations_are_parsed_and_invalid_ones_are_rejected() {
        assert_eq!(size_bytes("20Gi"), Some(20 << 30));
        assert_eq!(size_bytes("1500M"), Some(1_500_000_000));
        assert_eq!(size_bytes("7"), Some(7));
        assert_eq!(size_bytes("1.5Gi"), Some(3 << 29));
        for bad in ["", "Gi", "512m", "-1Gi", "1gi", "a lot", "99999999999999999999Ti", "1 Gi"] {
            assert_eq!(size_bytes(bad), None, "{bad}");
        }
        assert_eq!(duration_ms("150ms"), Some(150));
        assert_eq!(duration_ms("2s"), Some(2_000));
        assert_eq!(cpu_millis("500m"), Some(500));
        assert_eq!(cpu_millis("2"), Some(2_000));
        assert_eq!(cpu_millis("0.25"), Some(250));
        assert_eq!(cpu_millis("x"), None);
    }

    #[test]
    fn all_kubernetes_quantity_forms_are_parsed() {
        for (text, bytes) in [
            ("1Pi", 1u64 << 50),
            ("2P", 2_000_000_000_000_000),
            ("1Ei", 1 << 60),
            ("1.5Gi", 3 << 29),
            ("1610612736", 3 << 29),
            ("1e9", 1_000_000_000),
            ("12E+6", 12_000_000),
            ("1500m", 2),
            ("0.5k", 500),
        ] {
            assert_eq!(quantity_bytes(text), Some(bytes), "{text}");
        }
        for bad in ["", "Gi", "-1Gi", "1gi", "1..5", "1e", "1e-3", "99999999999Ei", "1 Gi"] {
            assert_eq!(quantity_bytes(bad), None, "{bad}");
        }
    }

    #[test]
    fn rfc3339_times_round_trip() {
        for ms in [0, 951_782_400_000, 1_709_251_199_000, 1_735_689_600_000, 4_107_542_400_000] {
            assert_eq!(unix_ms(&rfc3339(ms)), Some(ms));
        }
        assert_eq!(unix_ms("yesterday"), None);
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00Z");
        assert_eq!(rfc3339(951_782_400_000), "2000-02-29T00:00:00Z");
        assert_eq!(rfc3339(1_709_251_199_999), "2024-02-29T23:59:59Z");
        assert_eq!(rfc3339(1_735_689_600_000), "2025-01-01T00:00:00Z");
        assert_eq!(rfc3339(4_107_542_400_000), "2100-03-01T00:00:00Z");
    }

    #[test]
    fn durations_follow_the_go_syntax() {
        let both =
            [("150ms", 150), ("90s", 90_000), ("10m0s", 600_000), ("1h30m", 5_400_000), ("1s500ms", 1_500), ("0s", 0)];
        for (text, ms) in both {
            assert_eq!(duration_ms(text), Some(ms), "{text}");
        }
        for (text, portable) in
            [("1.5s", "1500ms"), ("1d", "86400000ms"), ("500us", "1ms"), ("0", "0ms"), ("1h30m", "1h30m")]
        {
            assert_eq!(portable_duration(text), portable);
        }
        for bad in ["", "5", "ms", "10m5", "-1s", "1 s", "99999999999999999999h", "9999999999999999h"] {
            assert_eq!(duration_ms(bad), None, "{bad}");
        }
    }
}
