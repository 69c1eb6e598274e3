//! Sizes and durations as users write them.

/// Bytes of a size as users write it, such as `20Gi` or `1.5Gi`; absent when it is not one. Thousandths of bytes are a slip: who writes
/// `512m` means `512Mi`.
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

/// Bytes of a quantity as an API server writes it, who may have turned `1024Ti` into `1Pi` and `1.5Gi` into `1610612736`, or keep what
/// somebody else wrote (`1e9`, `1500m`). Rounded up; absent when it is not one.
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

/// Milliseconds of a duration as Go and Kubernetes write it, such as `150ms`, `10m` or `1h30m0s`; absent when it is not one.
pub fn duration_ms(text: &str) -> Option<u64> {
    u64::try_from(quorate_duration::parse(text).ok()?.as_nanos().div_ceil(1_000_000)).ok()
}

/// Milliseconds since the Unix epoch of a time that `rfc3339` wrote; absent when it is not one.
pub fn unix_ms(text: &str) -> Option<u64> {
    let number = |from: usize, to: usize| text.get(from..to)?.parse::<u64>().ok();
    let (year, month, day) = (number(0, 4)?, number(5, 7)?, number(8, 10)?);
    let (hour, minute, second) = (number(11, 13)?, number(14, 16)?, number(17, 19)?);
    if !(1..=12).contains(&month) || !(1..=31).contains(&day) || hour > 23 || minute > 59 || second > 60 {
        return None;
    }
    let days = days_of(year, month, day).checked_sub(DAYS_TO_1970)?;
    Some((((days * 24 + hour) * 60 + minute) * 60 + second) * 1_000)
}

/// Days from 0000-03-01 to a date: the way back of `civil`.
fn days_of(year: u64, month: u64, day: u64) -> u64 {
    let year = year - u64::from(month <= 2 && year > 0);
    let (cycle, of_cycle) = (year / 400, year % 400);
    let shifted_month = (month + 9) % 12;
    let of_year = (153 * shifted_month + 2) / 5 + day - 1;
    cycle * 146_097 + of_cycle * 365 + of_cycle / 4 - of_cycle / 100 + of_year
}

/// Thousandths of a core of an amount such as `500m`, `2` or `0.5`; absent when it is not one.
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

/// From 0000-03-01, where the cycle of the calendar begins.
const DAYS_TO_1970: u64 = 719_468;

/// RFC 3339 in UTC with seconds, as Kubernetes writes times.
pub fn rfc3339(unix_ms: u64) -> String {
    let seconds = unix_ms / 1_000;
    let (days, second) = (seconds / 86_400, seconds % 86_400);
    let (year, month, day) = civil(days);
    format!("{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z", second / 3_600, second / 60 % 60, second % 60)
}

/// Date of a day counted from 1970-01-01, by walking the 400-year cycle of the Gregorian calendar from a 1st of March, so that
/// the leap day comes last.
fn civil(days: u64) -> (u64, u64, u64) {
    let shifted = days + DAYS_TO_1970;
    let (cycle, of_cycle) = (shifted / 146_097, shifted % 146_097);
    let year_of_cycle = (of_cycle - of_cycle / 1_460 + of_cycle / 36_524 - of_cycle / 146_096) / 365;
    let of_year = of_cycle - (365 * year_of_cycle + year_of_cycle / 4 - year_of_cycle / 100);
    let shifted_month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    let year = cycle * 400 + year_of_cycle + u64::from(month <= 2);
    (year, month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_are_read_or_refused() {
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
    fn quantities_are_read_in_every_form_that_an_api_server_has() {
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
    fn times_are_those_of_the_calendar() {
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
    fn durations_are_what_go_and_kubernetes_write() {
        let both =
            [("150ms", 150), ("90s", 90_000), ("10m0s", 600_000), ("1h30m", 5_400_000), ("1s500ms", 1_500), ("0s", 0)];
        for (text, ms) in both {
            assert_eq!(duration_ms(text), Some(ms), "{text}");
        }
        for bad in ["", "5", "ms", "1.5s", "1d", "10m5", "-1s", "1 s", "99999999999999999999h", "9999999999999999h"] {
            assert_eq!(duration_ms(bad), None, "{bad}");
        }
    }
}
