//! Reads the ID of the caller's trace, with which a slow record can be found whether or not the trace is sampled.

use http::HeaderMap;

/// Returns the trace ID in the header `traceparent`, which has the form `VERSION-TRACE-PARENT-FLAGS`.
pub(super) fn of_caller(headers: &HeaderMap) -> Option<u128> {
    let digits = headers.get("traceparent")?.to_str().ok()?.split('-').nth(1)?;
    let is_well_formed = digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    u128::from_str_radix(digits, 16).ok().filter(|id| is_well_formed && *id != 0)
}
