//! The driver's clock. It uses `CLOCK_BOOTTIME`, which keeps running while the machine is suspended.

use std::time::SystemTime;

use quorate_raft::types::Time;
use rustix::time::{ClockId, clock_gettime};

/// Microseconds since boot.
pub fn now() -> Time {
    let time = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(time.tv_sec).expect("time since boot is not negative");
    let nanos = u64::try_from(time.tv_nsec).expect("nanoseconds are not negative");
    Time(seconds * 1_000_000 + nanos / 1_000)
}

/// Formats a time as in RFC 3339, in UTC and with microseconds.
pub(crate) fn utc_text(time: SystemTime) -> String {
    let mut text = Vec::new();
    push_utc(&mut text, time);
    text.into_iter().map(char::from).collect()
}

/// Appends [`utc_text`] without an allocation.
pub(crate) fn push_utc(text: &mut Vec<u8>, time: SystemTime) {
    let time = time::OffsetDateTime::from(time);
    let ((year, month, day), (hour, minute, second, micros)) = (time.to_calendar_date(), time.to_hms_micro());
    push_digits(text, year.unsigned_abs().into(), 4);
    for (separator, number) in [(b'-', u8::from(month)), (b'-', day), (b'T', hour), (b':', minute), (b':', second)] {
        text.extend_from_slice(&[separator, b'0' + number / 10, b'0' + number % 10]);
    }
    text.push(b'.');
    push_digits(text, micros.into(), 6);
    text.push(b'Z');
}

/// Appends a decimal number with leading zeros up to `width` digits. `width` must be at least 1. This function avoids
/// `write!`, which is several times slower, because the audit log formats several numbers per request.
pub(crate) fn push_digits(text: &mut Vec<u8>, mut number: u64, width: usize) {
    let start = text.len();
    while number > 0 || text.len() - start < width {
        text.push(b'0' + (number % 10) as u8);
        number /= 10;
    }
    text[start..].reverse();
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn every_field_of_a_formatted_time_has_a_fixed_width() {
        let time = SystemTime::UNIX_EPOCH + Duration::from_micros(1_709_251_145_000_420);
        assert_eq!(utc_text(time), "2024-02-29T23:59:05.000420Z");
    }
}
