//! The driver's clock. It uses `CLOCK_BOOTTIME`, which keeps running while the machine is suspended.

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
pub(crate) fn utc_text(time: std::time::SystemTime) -> String {
    let time = time::OffsetDateTime::from(time);
    let ((year, month, day), (hour, minute, second, micros)) = (time.to_calendar_date(), time.to_hms_micro());
    format!("{year:04}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{micros:06}Z", u8::from(month))
}
