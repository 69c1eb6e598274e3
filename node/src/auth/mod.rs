//! Passwords and tokens. Users, roles and permission checks are in [`quorate_state::auth`].

mod cache;
mod jwt;
mod passwords;
pub(crate) mod rules;
mod simple;

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_state::auth::AuthStore;
use quorate_state::{Caller, Overview};
use tonic::Status;

use crate::config::auth::{AuthArgs, TokenType};
use cache::TokenCache;
use jwt::JwtKeys;
pub(crate) use passwords::{PasswordPool, significant_part};
use simple::SimpleSigner;

/// Longer tokens are refused unread. This bounds the cache.
const TOKEN_BYTES_MAX: usize = 8 << 10;

/// The contents of a token whose signature is valid.
#[derive(Clone, PartialEq, Eq, Debug)]
struct TokenClaims {
    user: Bytes,
    revision: u64,
    expires_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenRefusal {
    Invalid,
    /// The token refers to a state that this member has not reached.
    Ahead,
}

enum TokenScheme {
    Simple(Box<SimpleSigner>),
    Jwt(Box<JwtKeys>),
}

pub struct Authenticator {
    pub(crate) passwords: PasswordPool,
    scheme: TokenScheme,
    ttl_ms: u64,
    cache: TokenCache,
}

impl fmt::Debug for Authenticator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authenticator").finish_non_exhaustive()
    }
}

impl Authenticator {
    pub(crate) fn open(args: &AuthArgs) -> Result<Authenticator> {
        let millis = |ttl: Duration| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let (scheme, ttl_ms) = match &args.auth_token {
            TokenType::Simple => {
                (TokenScheme::Simple(Box::new(SimpleSigner::generate()?)), millis(args.auth_token_ttl))
            }
            TokenType::Jwt(options) => {
                (TokenScheme::Jwt(Box::new(JwtKeys::load(options).context("--auth-token")?)), millis(options.ttl))
            }
        };
        let cache = TokenCache::new(if matches!(scheme, TokenScheme::Simple(_)) { ttl_ms } else { 0 });
        Ok(Authenticator { passwords: PasswordPool::start(args.bcrypt_cost)?, scheme, ttl_ms, cache })
    }

    /// The public key that must be added to the store before this member can issue tokens.
    pub(crate) fn unpublished_key(&self, store: &AuthStore) -> Option<Bytes> {
        let TokenScheme::Simple(signer) = &self.scheme else { return None };
        store.token_key_index(signer.public_key()).is_none().then(|| Bytes::copy_from_slice(signer.public_key()))
    }

    /// `store` is the state in which the password was checked. Signing can take milliseconds.
    pub(crate) fn issue(&self, store: &AuthStore, user: Bytes, now_ms: u64) -> Result<String, Status> {
        let claims = TokenClaims { user, revision: store.revision(), expires_ms: now_ms.saturating_add(self.ttl_ms) };
        match &self.scheme {
            TokenScheme::Simple(signer) => signer.sign(store, &claims),
            TokenScheme::Jwt(keys) => keys.sign(&claims),
        }
    }

    /// Checks the signature and the expiry. Whether the user still has that password is checked with each permission.
    pub(crate) fn verify(&self, token: &[u8], overview: &Overview, now_ms: u64) -> Result<Caller, TokenRefusal> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenRefusal::Invalid);
        }
        let TokenClaims { user, revision, .. } = self.cache.get_or_verify(token, now_ms, || match &self.scheme {
            TokenScheme::Simple(_) => simple::verify(token, overview),
            TokenScheme::Jwt(keys) => keys.verify(token).ok_or(TokenRefusal::Invalid),
        })?;
        if revision > overview.catalog().auth().revision() {
            return Err(TokenRefusal::Ahead);
        }
        Ok(Caller::Token { user, revision })
    }
}
