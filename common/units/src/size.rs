//! Parses sizes in bytes. `kB`, `MB`, `GB` and `TB` are powers of 1,000, and `KiB`, `MiB`, `GiB` and `TiB` are powers
//! of 1,024.

use crate::scaled;

/// The error for text that is not a size, or that exceeds 64 bits.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0:?} is not a size: use a number of bytes with an optional unit, such as 500kB, 64MiB or 1.5GiB")]
pub struct InvalidSize(String);

/// Parses a number with an optional unit. The unit may be in any case, and its final `B` may be omitted.
///
/// # Errors
/// See [`InvalidSize`]. The unit `m` is an error, because it means a thousandth in Kubernetes.
pub fn parse(text: &str) -> Result<u64, InvalidSize> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let factor = unit_bytes(unit.trim_start()).filter(|factor| *factor > 1 || !number.contains('.'));
    factor.and_then(|factor| scaled(number, factor)).ok_or_else(|| InvalidSize(text.to_owned()))
}

fn unit_bytes(unit: &str) -> Option<u128> {
    let lower = unit.to_ascii_lowercase();
    Some(match lower.strip_suffix('b').unwrap_or(&lower) {
        "" => 1,
        "k" => 1_000,
        "m" if unit != "m" => 1_000_000,
        "g" => 1_000_000_000,
        "t" => 1_000_000_000_000,
        "ki" => 1 << 10,
        "mi" => 1 << 20,
        "gi" => 1 << 30,
        "ti" => 1 << 40,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_and_binary_units_are_accepted() {
        for (text, bytes) in
            [("0", 0), ("12B", 12), ("5kB", 5_000), ("2Mi", 2 << 20), ("1.5GiB", 3 << 29), ("8 gb", 8_000_000_000)]
        {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn an_error_quotes_the_input() {
        for text in ["", "MiB", "-1", "1.5", "512m", "1..5G", "1GiBB", "99999999999TiB"] {
            assert!(parse(text).unwrap_err().to_string().starts_with(&format!("{text:?}")), "{text}");
        }
    }
}
