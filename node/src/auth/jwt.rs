//! JSON Web Tokens with etcd's claims.

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation};
use quorate_trust::normalize_pem;
use rustls::pki_types::PrivateSec1KeyDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use serde_json::Number;
use tonic::Status;

use super::TokenClaims;
use crate::config::jwt::JwtOptions;

#[derive(Serialize)]
struct IssuedClaims {
    username: String,
    revision: u64,
    exp: u64,
}

/// The claims of a token that a client presents. Numbers may be floats, because RFC 7519 allows fractions of a second
/// in times, and some issuers write every number as a float.
#[derive(Deserialize)]
struct PresentedClaims {
    username: String,
    revision: Number,
    exp: f64,
    nbf: Option<f64>,
}

/// Rounds toward zero. A negative number becomes 0, and a number that is too large becomes `u64::MAX`.
fn whole(number: f64) -> u64 {
    number as u64
}

pub(super) struct JwtKeys {
    header: Header,
    /// The signing key, or `None` if this member only verifies tokens that are issued elsewhere.
    private: Option<EncodingKey>,
    public: DecodingKey,
    validation: Validation,
}

impl JwtKeys {
    pub fn load(options: &JwtOptions) -> Result<JwtKeys> {
        let algorithm = options.algorithm;
        let private = options
            .private_key
            .as_deref()
            .map(|path| private_key(path, algorithm).with_context(|| format!("priv-key={}", path.display())));
        let private = private.transpose()?;
        let public =
            match (options.public_key.as_deref().filter(|_| algorithm.family() != AlgorithmFamily::Hmac), &private) {
                (Some(path), _) => {
                    public_key(path, algorithm).with_context(|| format!("pub-key={}", path.display()))?
                }
                (None, Some(private)) => Jwk::from_encoding_key(private, algorithm)
                    .and_then(|jwk| DecodingKey::from_jwk(&jwk))
                    .context("cannot derive the public key from priv-key: check sign-method, or add pub-key=FILE")?,
                (None, None) => bail!("no key is given: add priv-key=FILE"),
            };
        let mut validation = Validation::new(algorithm);
        // Disable the library's checks. The token cache checks `exp` and `verify` checks `nbf`, both without the leeway
        // that the library would allow. The audience is ignored, as in etcd.
        (validation.validate_exp, validation.validate_aud, validation.validate_nbf) = (false, false, false);
        let keys = JwtKeys { header: Header::new(algorithm), private, public, validation };
        if keys.private.is_some() {
            let probe = keys.sign(&TokenClaims { user: "probe".into(), revision: 0, expires_ms: 0 });
            let probe = probe.map_err(|_| anyhow!("priv-key cannot sign with {algorithm:?}: check sign-method"))?;
            ensure!(
                keys.verify(probe.as_bytes(), 0).is_some(),
                "pub-key does not match priv-key: use two keys from the same key pair"
            );
        }
        Ok(keys)
    }

    pub fn sign(&self, claims: &TokenClaims) -> Result<String, Status> {
        let key = self
            .private
            .as_ref()
            .ok_or_else(|| Status::unknown("auth: token signing attempted with verify-only key"))?;
        let username = String::from_utf8_lossy(&claims.user).into_owned();
        let payload = IssuedClaims { username, revision: claims.revision, exp: claims.expires_ms.div_ceil(1_000) };
        jsonwebtoken::encode(&self.header, &payload, key)
            .map_err(|error| Status::internal(format!("auth: cannot sign a token: {error}")))
    }

    pub fn verify(&self, token: &[u8], now_ms: u64) -> Option<TokenClaims> {
        let PresentedClaims { username, revision, exp, nbf } =
            jsonwebtoken::decode(token, &self.public, &self.validation).ok()?.claims;
        let revision = revision.as_u64().or_else(|| revision.as_f64().map(whole))?;
        // As in etcd, `nbf` is rounded down to a whole second.
        let has_begun = nbf.is_none_or(|nbf| whole(nbf) <= now_ms / 1_000);
        has_begun.then(|| TokenClaims { user: username.into(), revision, expires_ms: whole(exp * 1_000.0) })
    }
}

fn private_key(path: &Path, algorithm: Algorithm) -> Result<EncodingKey> {
    let bytes = std::fs::read(path)?;
    ensure!(!bytes.trim_ascii().is_empty(), "the key file is empty: write the key to it");
    let key = match algorithm.family() {
        // Use the file's contents as the secret without trimming whitespace, as etcd does, so that external token
        // issuers derive the same secret.
        AlgorithmFamily::Hmac => return Ok(EncodingKey::from_secret(&bytes)?),
        AlgorithmFamily::Rsa => EncodingKey::from_rsa_pem,
        AlgorithmFamily::Ec => match sec1_as_pkcs8(&normalize_pem(&bytes), algorithm) {
            Some(der) => return Ok(EncodingKey::from_ec_der(&der)),
            None => EncodingKey::from_ec_pem,
        },
        _ => EncodingKey::from_ed_pem,
    };
    key(&normalize_pem(&bytes)).map_err(|_| {
        anyhow!("not a PEM private key for {algorithm:?}: check sign-method, or convert the key to unencrypted PKCS #8")
    })
}

/// Converts an `EC PRIVATE KEY` block to PKCS #8, the only format that the JWT library reads. `openssl ecparam` and
/// cfssl write such blocks.
fn sec1_as_pkcs8(pem: &[u8], algorithm: Algorithm) -> Option<Vec<u8>> {
    use rustls::pki_types::alg_id::{ECDSA_P256, ECDSA_P384};
    const SEQUENCE: u8 = 0x30;
    const OCTET_STRING: u8 = 0x04;
    const VERSION_0: [u8; 3] = [0x02, 1, 0];
    // Encodes a DER element. One length byte is enough, because a P-256 or P-384 key is shorter than 256 bytes.
    let element = |tag: u8, content: &[u8]| {
        let length = u8::try_from(content.len()).ok()?;
        let header = if length < 0x80 { vec![tag, length] } else { vec![tag, 0x81, length] };
        Some([&header[..], content].concat())
    };
    let key = PrivateSec1KeyDer::from_pem_slice(pem).ok()?;
    let curve = if algorithm == Algorithm::ES384 { ECDSA_P384 } else { ECDSA_P256 };
    let fields =
        [VERSION_0.to_vec(), element(SEQUENCE, curve.as_ref())?, element(OCTET_STRING, key.secret_sec1_der())?];
    element(SEQUENCE, &fields.concat())
}

fn public_key(path: &Path, algorithm: Algorithm) -> Result<DecodingKey> {
    let key = match algorithm.family() {
        AlgorithmFamily::Rsa => DecodingKey::from_rsa_pem,
        AlgorithmFamily::Ec => DecodingKey::from_ec_pem,
        _ => DecodingKey::from_ed_pem,
    };
    key(&normalize_pem(&std::fs::read(path)?))
        .map_err(|_| anyhow!("not a PEM public key or certificate for {algorithm:?}: check sign-method"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::KeyPair;

    use super::*;

    fn load(algorithm: Algorithm, private: Option<&str>, public: Option<&str>) -> Result<JwtKeys> {
        let dir = tempfile::tempdir()?;
        let [private_key, public_key] = [("private", private), ("public", public)].map(|(name, text)| {
            std::fs::write(dir.path().join(name), text?).unwrap();
            Some(dir.path().join(name))
        });
        JwtKeys::load(&JwtOptions { algorithm, private_key, public_key, ttl: Duration::ZERO })
    }

    #[test]
    fn jwt_numeric_claims_may_be_fractional_and_nbf_has_no_leeway() {
        let keys = load(Algorithm::HS256, Some("secret"), None).unwrap();
        let claims = serde_json::json!({"username": "a", "revision": 7.0, "exp": 200.5, "nbf": 100.25});
        let token = jsonwebtoken::encode(&keys.header, &claims, keys.private.as_ref().unwrap()).unwrap();
        let expected = TokenClaims { user: "a".into(), revision: 7, expires_ms: 200_500 };
        assert_eq!([99_999, 100_000].map(|now_ms| keys.verify(token.as_bytes(), now_ms)), [None, Some(expected)]);
    }

    #[test]
    fn tokens_verify_only_with_the_configured_key_and_algorithm() {
        let claims = TokenClaims { user: "a".into(), revision: 7, expires_ms: 5_000 };
        for (algorithm, kind) in
            [(Algorithm::ES256, &rcgen::PKCS_ECDSA_P256_SHA256), (Algorithm::ES384, &rcgen::PKCS_ECDSA_P384_SHA384)]
        {
            let [own, other] = [(); 2].map(|()| KeyPair::generate_for(kind).unwrap());
            let sign = |algorithm, key: &str| load(algorithm, Some(key), None).unwrap().sign(&claims).unwrap();
            let verifier = load(algorithm, None, Some(&own.public_key_pem())).unwrap();
            let from_windows = format!("\u{feff}{}\r\n", own.serialize_pem().replace('\n', "\r\n"));
            assert_eq!(verifier.verify(sign(algorithm, &from_windows).as_bytes(), 0), Some(claims.clone()));
            assert_eq!(verifier.verify(sign(algorithm, &other.serialize_pem()).as_bytes(), 0), None);
            assert_eq!(verifier.verify(sign(Algorithm::HS256, &own.public_key_pem()).as_bytes(), 0), None);
            assert!(verifier.sign(&claims).is_err());
            let mismatch = load(algorithm, Some(&other.serialize_pem()), Some(&own.public_key_pem()));
            assert!(mismatch.is_err_and(|error| error.to_string().contains("does not match")));
        }
    }
}
