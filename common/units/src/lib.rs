//! Parses the durations and sizes that users write, and formats counts.

pub mod duration;
pub mod size;

/// The maximum number of fractional digits that are used. Further digits amount to less than a nanosecond or a byte.
const FRACTION_DIGITS_MAX: usize = 18;

/// Formats a count with a noun that has a regular plural, such as "1 key" or "2 keys".
pub fn counted(count: impl std::fmt::Display + Copy, noun: &str) -> String {
    counted_as(count, noun, &format!("{noun}s"))
}

/// Formats a count with the words that must agree with it, such as "1 entry is" or "2 entries are".
pub fn counted_as(count: impl std::fmt::Display + Copy, singular: &str, plural: &str) -> String {
    let count = count.to_string();
    format!("{count} {}", if count == "1" { singular } else { plural })
}

/// Multiplies a decimal number by `unit`, and rounds down.
fn scaled(number: &str, unit: u128) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') {
        return None;
    }
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)];
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    u64::try_from(digits.checked_mul(unit)? / 10_u128.pow(u32::try_from(fraction.len()).ok()?)).ok()
}
