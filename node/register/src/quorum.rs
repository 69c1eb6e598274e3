//! Quorum sizes that an administrator configures for the registers under a prefix.
//!
//! The default quorum is a majority, and a fixed quorum must be at least a majority. A smaller quorum would be unsafe
//! in two ways. A member that was replaced during a partition could keep serving alone, and one membership change could
//! replace every member that stores a register.

use bytes::Bytes;
use quorate_raft::quorum::majority;

/// Maximum number of prefixes with fixed quorums. It is small because every request between members carries all fixed
/// quorums.
pub const FIXED_MAX: usize = 16;
pub const PREFIX_BYTES_MAX: usize = 128;
const NAMES: [&str; 3] = ["N", "W", "R"];
const EXAMPLE: &str = "N=3 W=2 R=2";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FixedQuorum {
    pub prefix: Bytes,
    /// The member count N. The quorum applies only while the cluster has exactly this many voters; otherwise majorities
    /// apply.
    pub members: u8,
    pub write: u8,
    pub read: u8,
}

impl FixedQuorum {
    /// Parses a specification such as `N=3 W=3 R=2`. The three terms can be in any order.
    ///
    /// # Errors
    /// Fails with a message that states the problem, its column and the remedy.
    pub fn parse(prefix: &str, text: &str) -> Result<FixedQuorum, String> {
        if prefix.is_empty() || prefix.len() > PREFIX_BYTES_MAX {
            return Err(format!("a register prefix must be 1 to {PREFIX_BYTES_MAX} bytes long"));
        }
        let mut numbers = [None; NAMES.len()];
        let mut next = 1;
        for word in text.split([' ', ',']) {
            let column = next;
            next += word.chars().count() + 1;
            if word.is_empty() {
                continue;
            }
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            let at = NAMES.iter().position(|known| *known == name);
            let at = at.ok_or_else(|| format!("column {column}: write N, W and R once each: {EXAMPLE}"))?;
            let value: u8 = value
                .parse()
                .map_err(|_| format!("column {column}: {name} must be an integer from 0 to 255, as in {EXAMPLE}"))?;
            if numbers[at].replace((value, column)).is_some() {
                return Err(format!("column {column}: {name} is given twice: write N, W and R once each: {EXAMPLE}"));
            }
        }
        if let Some(at) = numbers.iter().position(Option::is_none) {
            return Err(format!("column {next}: {} is missing: write {EXAMPLE}", NAMES[at]));
        }
        let [members, write, read] = numbers.map(Option::unwrap_or_default);
        check(members.0, write, read)?;
        let prefix = Bytes::copy_from_slice(prefix.as_bytes());
        Ok(FixedQuorum { prefix, members: members.0, write: write.0, read: read.0 })
    }
}

/// Checks that `write` and `read` are valid quorum sizes for `n` members. Each size is paired with its column in the
/// input text, for error messages.
fn check(n: u8, write: (u8, usize), read: (u8, usize)) -> Result<(), String> {
    let (w, r) = (write.0, read.0);
    let (lower, higher) = if w <= r { (write, read) } else { (read, write) };
    let least = majority(usize::from(n));
    if u16::from(w) + u16::from(r) <= u16::from(n) {
        let column = lower.1;
        return Err(format!("column {column}: invalid quorum: W + R must be greater than N (W={w}, R={r}, N={n})"));
    }
    if higher.0 > n {
        let column = higher.1;
        return Err(format!(
            "column {column}: invalid quorum: W and R must not be greater than N (W={w}, R={r}, N={n})"
        ));
    }
    if usize::from(lower.0) < least {
        return Err(format!(
            "column {}: invalid quorum: W and R must be at least {least}, a majority of N (W={w}, R={r}, N={n}): \
             otherwise a partitioned member could keep serving alone after it was replaced",
            lower.1
        ));
    }
    Ok(())
}

/// Returns the write and read quorum sizes for `key` in a cluster of `count` voters.
pub(crate) fn quorums_of(fixed: &[FixedQuorum], key: &[u8], count: usize) -> (usize, usize) {
    let own = fixed.iter().filter(|quorum| key.starts_with(&quorum.prefix)).max_by_key(|quorum| quorum.prefix.len());
    let least = majority(count);
    match own.filter(|quorum| usize::from(quorum.members) == count) {
        Some(quorum) => (usize::from(quorum.write).max(least), usize::from(quorum.read).max(least)),
        None => (least, least),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_quorums_are_rejected_with_values_and_column() {
        let refused = |text: &str| FixedQuorum::parse("a/", text).expect_err(text);
        let too_few = "column 5: invalid quorum: W + R must be greater than N (W=1, R=2, N=3)";
        assert_eq!(refused("N=3 W=1 R=2"), too_few);
        assert!(refused("N=3 R=2 W=4").starts_with("column 9: invalid quorum: W and R must not be greater than N"));
        let alone = refused("N=3 W=3 R=1");
        assert!(alone.starts_with("column 9: ") && alone.contains("at least 2, a majority of N"), "{alone}");
        assert!(refused("N=3 W=3").starts_with("column 9: R is missing"));
        assert!(refused("N=3, W=x R=2").starts_with("column 6: W must be an integer"));
        assert!(refused("N=3 W=2 Q=2").starts_with("column 9: write N, W and R"));
        assert!(refused("N=3 W=2 R=2 R=3").starts_with("column 13: R is given twice"));
        assert!(FixedQuorum::parse("", "N=3 W=2 R=2").is_err());
        assert!(FixedQuorum::parse("a/", "R=2, W=3, N=3").is_ok());
    }

    #[test]
    fn the_fixed_quorum_of_the_longest_matching_prefix_applies_only_at_its_member_count() {
        let quorum = |prefix: &str, text: &str| FixedQuorum::parse(prefix, text).expect("valid");
        let fixed = [quorum("a/", "N=3 W=3 R=2"), quorum("a/b/", "N=3 W=2 R=3")];
        assert_eq!(quorums_of(&fixed, b"a/x", 3), (3, 2));
        assert_eq!(quorums_of(&fixed, b"a/b/x", 3), (2, 3));
        assert_eq!(quorums_of(&fixed, b"b", 3), (2, 2));
        // While a member replacement adds an extra voter, majority quorums apply, so that the fixed quorum cannot block
        // the replacement.
        assert_eq!(quorums_of(&fixed, b"a/x", 4), (3, 3));
    }
}
