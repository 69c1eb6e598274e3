//! Parses the durations in flags, headers, settings and manifest fields. The syntax is that of Go, plus the unit `d`
//! for 24 hours.

use std::time::Duration;

use crate::scaled;

/// The error for text that is not a duration, is negative, or exceeds 584 years.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0:?} is no duration: write it as in 300ms, 1.5s or 1h30m")]
pub struct InvalidDuration(String);

/// Parses a sequence of decimal numbers with units, such as `1.5h` or `2m30s`. `0` needs no unit.
///
/// # Errors
/// See [`InvalidDuration`].
pub fn parse(text: &str) -> Result<Duration, InvalidDuration> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let total = nanoseconds(unsigned).filter(|total| *total == 0 || !text.starts_with('-'));
    total.map(Duration::from_nanos).ok_or_else(|| InvalidDuration(text.to_owned()))
}

fn nanoseconds(mut text: &str) -> Option<u64> {
    if text == "0" {
        return Some(0);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut total = 0_u64;
    loop {
        let (number, rest) = text.split_at(text.find(|c| !is_numeric(c))?);
        let (unit, rest) = rest.split_at(rest.find(is_numeric).unwrap_or(rest.len()));
        total = total.checked_add(scaled(number, unit_nanoseconds(unit)?)?)?;
        if rest.is_empty() {
            return Some(total);
        }
        text = rest;
    }
}

fn unit_nanoseconds(unit: &str) -> Option<u128> {
    const SECOND: u128 = 1_000_000_000;
    Some(match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => SECOND,
        "m" => 60 * SECOND,
        "h" => 3_600 * SECOND,
        "d" => 86_400 * SECOND,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_durations_and_days_are_accepted() {
        for (text, ms) in [
            ("0", 0),
            ("-0s", 0),
            ("100ms", 100),
            ("2s5ms", 2_005),
            ("1h30m0s", 5_400_000),
            ("1.5h", 5_400_000),
            (".5s", 500),
            ("5.s", 5_000),
            ("+2000µs", 2),
            ("1d12h", 129_600_000),
            ("0.100000000000000000000000000000000000000001h", 360_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn a_duration_parse_error_quotes_the_input() {
        for text in ["", "+", "10", "m", ".s", "1.2.3s", "-1s", "++1s", "1 s", "1w", "1h30", "1e3s", "99999999999h"] {
            assert!(parse(text).unwrap_err().to_string().starts_with(&format!("{text:?}")), "{text}");
        }
    }
}
