//! A cache of verified tokens, so that a signature is checked once and not with every request.
//!
//! All times in the cache, including the expiries, are times since boot.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{TokenClaims, TokenRefusal};

const TOKENS_MAX: usize = 16_384;

pub(super) struct TokenCache {
    tokens: Mutex<HashMap<Box<[u8]>, TokenClaims>>,
    /// Each use of a token extends its validity on this member to at least this long after the use.
    renewal_ms: u64,
}

impl TokenCache {
    pub fn new(renewal_ms: u64) -> TokenCache {
        TokenCache { tokens: Mutex::default(), renewal_ms }
    }

    pub fn get_or_verify(
        &self,
        token: &[u8],
        now_ms: u64,
        verify: impl FnOnce() -> Result<TokenClaims, TokenRefusal>,
    ) -> Result<TokenClaims, TokenRefusal> {
        if let Some(claims) = self.lock().get_mut(token) {
            return self.renew(claims, now_ms);
        }
        let claims = self.renew(&mut verify()?, now_ms)?;
        let mut tokens = self.lock();
        if tokens.len() >= TOKENS_MAX {
            let mut expiries: Vec<u64> = tokens.values().map(|claims| claims.expires_ms).collect();
            let cutoff_ms = now_ms.max(*expiries.select_nth_unstable(TOKENS_MAX / 4).1);
            tokens.retain(|_, claims| claims.expires_ms > cutoff_ms);
        } else if tokens.len() == tokens.capacity() {
            // Forget the expired tokens. The space that is then reserved keeps such passes rare.
            tokens.retain(|_, claims| claims.expires_ms > now_ms);
            let live = tokens.len();
            tokens.reserve(live.min(TOKENS_MAX - live));
        }
        tokens.insert(token.into(), claims.clone());
        Ok(claims)
    }

    fn renew(&self, claims: &mut TokenClaims, now_ms: u64) -> Result<TokenClaims, TokenRefusal> {
        if now_ms >= claims.expires_ms {
            return Err(TokenRefusal::Invalid);
        }
        claims.expires_ms = claims.expires_ms.max(now_ms.saturating_add(self.renewal_ms));
        Ok(claims.clone())
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Box<[u8]>, TokenClaims>> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(cache: &TokenCache, token: &[u8], expires_ms: u64, now_ms: u64) -> bool {
        cache.get_or_verify(token, now_ms, || Ok(TokenClaims { user: "a".into(), revision: 2, expires_ms })).is_ok()
    }

    #[test]
    fn using_a_token_extends_its_expiry_only_if_the_token_is_renewable() {
        for (renewal_ms, expected) in [(100, [true, true, false, false]), (0, [true, false, false, false])] {
            let cache = TokenCache::new(renewal_ms);
            assert_eq!([99, 198, 298, 299].map(|now_ms| accepts(&cache, b"t", 100, now_ms)), expected);
        }
    }

    #[test]
    fn expired_tokens_do_not_accumulate() {
        let cache = TokenCache::new(0);
        assert!((0..5_000_u64).all(|now_ms| accepts(&cache, &now_ms.to_le_bytes(), now_ms + 10, now_ms)));
        assert!(cache.lock().len() <= 256);
    }

    #[test]
    fn sweeps_are_rare_if_one_token_expires_for_each_login() {
        for live in [224, 256, 448, 512] {
            let cache = TokenCache::new(0);
            let sweeps = (0..5_000_u64).filter(|now_ms| {
                let before = cache.lock().len();
                assert!(accepts(&cache, &now_ms.to_le_bytes(), now_ms + live, *now_ms));
                cache.lock().len() <= before
            });
            assert!(sweeps.count() < 50, "{live} tokens");
        }
    }

    #[test]
    fn a_full_cache_keeps_the_tokens_in_use() {
        let cache = TokenCache::new(1_000_000);
        for now_ms in 0..2 * TOKENS_MAX as u64 {
            assert!(accepts(&cache, b"busy", 1, now_ms));
            assert!(accepts(&cache, &now_ms.to_le_bytes(), now_ms + 1, now_ms));
        }
        assert!(cache.lock().len() <= TOKENS_MAX);
    }
}
