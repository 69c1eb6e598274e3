//! The default token type, `simple`, which needs no configuration.
//!
//! Each member process signs tokens with an Ed25519 key that exists only in its memory, and publishes the public key
//! through the log. Every member can therefore verify every token. A login does not write its token to the log, and no
//! log or backup contains a secret that signs tokens. Without a quorum, a member cannot publish its key, so its tokens
//! are accepted only by the process that issued them.

use anyhow::{Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{Buf, Bytes};
use quorate_state::Overview;
use quorate_state::auth::AuthStore;
use ring::rand::SystemRandom;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

use super::{TokenClaims, TokenRefusal};

/// The prefix of every token. It distinguishes these tokens from `authorization` headers that proxies add.
const PREFIX: &str = "q1.";
const SIGNATURE_BYTES: usize = 64;
/// A token names its signing key by the log index at which the key was published. This value means that the key is not
/// published; log indexes begin at 1.
const UNPUBLISHED: u64 = 0;

pub(super) struct SimpleSigner(Ed25519KeyPair);

impl SimpleSigner {
    pub fn generate() -> Result<SimpleSigner> {
        let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).ok();
        let key = document.and_then(|document| Ed25519KeyPair::from_pkcs8(document.as_ref()).ok());
        key.map(SimpleSigner).ok_or_else(|| anyhow!("cannot generate a key for tokens"))
    }

    pub fn public_key(&self) -> &[u8] {
        self.0.public_key().as_ref()
    }

    pub fn sign(&self, store: &AuthStore, claims: &TokenClaims) -> String {
        let key_index = store.token_key_index(self.public_key()).unwrap_or(UNPUBLISHED);
        let mut token = [key_index, claims.revision, claims.expires_ms].map(u64::to_be_bytes).concat();
        token.extend_from_slice(&claims.user);
        let signature = self.0.sign(&token);
        token.extend_from_slice(signature.as_ref());
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(token))
    }

    pub fn verify(&self, token: &[u8], overview: &Overview) -> Result<TokenClaims, TokenRefusal> {
        use TokenRefusal::{Ahead, Invalid};
        let encoded = token.strip_prefix(PREFIX.as_bytes()).ok_or(Invalid)?;
        let token = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| Invalid)?;
        let (signed, signature) = token.split_last_chunk::<SIGNATURE_BYTES>().ok_or(Invalid)?;
        let mut rest = signed;
        let mut number = || rest.try_get_u64().map_err(|_| Invalid);
        let (key_index, revision, expires_ms) = (number()?, number()?, number()?);
        let key: &[u8] = match key_index {
            UNPUBLISHED => self.public_key(),
            _ if key_index > overview.applied_index() => return Err(Ahead),
            _ => overview.catalog().auth().token_key(key_index).ok_or(Invalid)?,
        };
        UnparsedPublicKey::new(&ED25519, key).verify(signed, signature).map_err(|_| Invalid)?;
        Ok(TokenClaims { user: Bytes::copy_from_slice(rest), revision, expires_ms })
    }
}

#[cfg(test)]
mod tests {
    use quorate_state::Machine;

    use super::*;

    #[test]
    fn a_token_signed_with_an_unpublished_key_is_accepted_only_by_the_issuing_process() {
        let (overview, claims) =
            (Machine::new().overview(), TokenClaims { user: "root".into(), revision: 1, expires_ms: 9 });
        let [issuer, other] = [(); 2].map(|()| SimpleSigner::generate().unwrap());
        let token = issuer.sign(overview.catalog().auth(), &claims);
        assert_eq!(issuer.verify(token.as_bytes(), &overview), Ok(claims));
        assert_eq!(other.verify(token.as_bytes(), &overview), Err(TokenRefusal::Invalid));
    }
}
