//! Checks fencing tokens: once a new lock holder has written, no earlier holder may write.

use crate::history::KeyChange;

/// A write by a former lock holder that was not rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the holder with token {token} wrote {key} at revision {revision}, after the one with token {newer}")]
pub struct LateHolder {
    pub key: String,
    pub revision: i64,
    pub token: i64,
    pub newer: i64,
}

/// Checks the changes of `key` in order. Each value starts with its writer's fencing token and a space; other values
/// are skipped. Returns the number of writes checked.
///
/// # Errors
/// The first write with a stale token.
pub fn check(changes: &[KeyChange], key: &str) -> Result<usize, LateHolder> {
    let (mut newer, mut judged) = (0, 0);
    for change in changes.iter().filter(|change| change.key == key) {
        let value = change.kv.as_ref().map_or("", |kv| &kv.value);
        let Some(token) = value.split(' ').next().and_then(|token| token.parse().ok()) else { continue };
        if token < newer {
            return Err(LateHolder { key: key.to_owned(), revision: change.revision, token, newer });
        }
        (newer, judged) = (token, judged + 1);
    }
    Ok(judged)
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
    }
}
