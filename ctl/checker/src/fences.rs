//! Checks fencing tokens: once a new lock holder has written, no earlier holder may write.
//!
//! Several holders of a shared lock or a semaphore may hold it at once. If an older holder writes after a newer
//! holder's first write, both held the lock at the same time. Each holder's token states a maximum number of concurrent
//! holders, and none of these limits may be exceeded.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::KeyChange;

/// A write by a former lock holder that was not rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the lock holder with token {token} wrote {key} at revision {revision}, after the one with the newer token {newer}"
)]
pub struct LateHolder {
    pub key: String,
    pub revision: i64,
    pub token: i64,
    pub newer: i64,
}

/// The lock holders that overlapped with one holder's first write, as far as the recorded history shows.
struct Overlap {
    /// The tokens of the older holders that still held the lock.
    older: BTreeSet<i64>,
    /// The lowest limit on concurrent holders among this holder and the holders in `older`.
    limit: usize,
}

/// Checks the changes of `key` in order. Each value starts with its writer's fencing token and a space; other values
/// are skipped. Returns the number of writes checked.
///
/// # Errors
/// Returns the first write with a stale token.
pub fn check(changes: &[KeyChange], key: &str) -> Result<usize, LateHolder> {
    let (mut holders, mut judged) = (BTreeMap::<i64, Overlap>::new(), 0);
    for change in changes.iter().filter(|change| change.key == key) {
        let Some((token, limit)) = change.kv.as_ref().and_then(|kv| token(&kv.value)) else { continue };
        for (&newer, overlap) in holders.range_mut(token..).rev().filter(|(newer, _)| **newer != token) {
            overlap.older.insert(token);
            overlap.limit = overlap.limit.min(limit);
            if overlap.older.len() >= overlap.limit {
                return Err(LateHolder { key: key.to_owned(), revision: change.revision, token, newer });
            }
        }
        holders.entry(token).or_insert(Overlap { older: BTreeSet::new(), limit });
        judged += 1;
    }
    Ok(judged)
}

/// Verifies that `key` has fencing tokens for [`check`] to examine, so that a misspelled key does not pass as valid.
///
/// # Errors
/// Fails if the history has no write to `key`, or no write with a token.
pub fn require_tokens(changes: &[KeyChange], key: &str) -> Result<(), String> {
    let mut values =
        changes.iter().filter(|change| change.key == key).filter_map(|change| Some(&change.kv.as_ref()?.value));
    let first = values
        .clone()
        .next()
        .ok_or_else(|| format!("--fenced {key}: the history never writes this key; check its spelling"))?;
    if values.any(|value| token(value).is_some()) {
        return Ok(());
    }
    Err(format!(
        "--fenced {key}: no value has a fencing token (the first value is {first:?}); begin each value with the token and a space"
    ))
}

/// Parses `TOKEN`, `TOKEN.shared` or `TOKEN.maxN` into the token and the maximum number of concurrent holders.
fn token(value: &str) -> Option<(i64, usize)> {
    let word = value.split(' ').next()?;
    let (token, limit) = match word.split_once('.') {
        None => (word, 1),
        Some((token, "shared")) => (token, usize::MAX),
        Some((token, suffix)) => (token, suffix.strip_prefix("max")?.parse().ok()?),
    };
    Some((token.parse().ok()?, limit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Kv;

    #[test]
    fn a_write_with_a_stale_token_is_detected() {
        let put = |revision: i64, key: &str, value: &str| {
            let (key, value) = (key.to_owned(), value.to_owned());
            let kv = Kv { key: key.clone(), value, create_revision: 1, mod_revision: revision, version: 1 };
            KeyChange { revision, key, kv: Some(kv) }
        };
        let held =
            vec![put(2, "a", "5 x"), put(3, "b", "9 x"), put(4, "a", "5 y"), put(5, "a", "nobody"), put(6, "a", "7 x")];
        assert_eq!(check(&held, "a"), Ok(3));
        let late = [held, vec![put(7, "a", "5 z")]].concat();
        let found = LateHolder { key: "a".to_owned(), revision: 7, token: 5, newer: 7 };
        assert_eq!(check(&late, "a"), Err(found));
        for (tokens, is_valid) in [
            (&["7.shared", "6.shared", "5.shared"][..], true),
            (&["7.shared", "5"], false),
            (&["7", "5.shared"], false),
            (&["6.max2", "5.max2", "7.max2", "5.max2"], true),
            (&["7.max2", "6.max2", "5.max2"], false),
            (&["7.shared", "6.shared", "5.max2"], false),
        ] {
            let writes: Vec<_> = (2..).zip(tokens).map(|(revision, token)| put(revision, "a", token)).collect();
            assert_eq!(check(&writes, "a").is_ok(), is_valid, "{tokens:?}");
        }
    }
}
