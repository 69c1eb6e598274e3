//! Exponential backoff for requests to participants.

const FIRST_MS: u64 = 1_000;
const LONGEST_MS: u64 = 30_000;

/// Returns the retry delay after `tries` failures. The delay starts at one second and doubles with each failure, up to
/// 30 seconds. `random` selects a jitter of up to half of the delay, which is subtracted.
pub fn pause_ms(tries: u32, random: u64) -> u64 {
    let whole = FIRST_MS.saturating_mul(1_u64.checked_shl(tries).unwrap_or(u64::MAX)).min(LONGEST_MS);
    whole - random % (whole / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_30_seconds_with_jitter() {
        assert_eq!(
            [0, 1, 2, 4, 5, 63, 64, u32::MAX].map(|tries| pause_ms(tries, 0)),
            [1_000, 2_000, 4_000, 16_000, 30_000, 30_000, 30_000, 30_000]
        );
        assert!((0..1_000).all(|random| (501..=1_000).contains(&pause_ms(0, random))));
    }
}
