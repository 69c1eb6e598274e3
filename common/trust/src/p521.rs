//! ECDSA on the curve P-521, and with SHA-512 on the other curves, as an extension of ring's provider.

use std::sync::{Arc, LazyLock};

use p521::SecretKey;
use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{self, Signature, VerifyingKey};
use p521::pkcs8::{DecodePrivateKey, EncodePublicKey};
use ring::digest::{self, SHA256, SHA384, SHA512, SHA512_OUTPUT_LEN};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    alg_id,
};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

type Verifications = &'static [&'static dyn SignatureVerificationAlgorithm];

static WITH_SHA256: Verification = Verification { hash: &SHA256, id: alg_id::ECDSA_SHA256 };
static WITH_SHA384: Verification = Verification { hash: &SHA384, id: alg_id::ECDSA_SHA384 };
static WITH_SHA512: Verification = Verification { hash: &SHA512, id: alg_id::ECDSA_SHA512 };

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let of_ring = crate::ring_provider().signature_verification_algorithms;
    let own: Verifications = Vec::leak(vec![&WITH_SHA512 as _, &WITH_SHA384 as _, &WITH_SHA256 as _]);
    // In TLS 1.2, a scheme fixes the hash but not the curve. TLS 1.3 uses only the first algorithm of each scheme.
    let with_any_curve = |(scheme, known): &(SignatureScheme, Verifications)| {
        let added = match *scheme {
            SignatureScheme::ECDSA_NISTP384_SHA384 => &own[1..2],
            SignatureScheme::ECDSA_NISTP256_SHA256 => &own[2..],
            _ => &[],
        };
        (*scheme, &*[*known, added].concat().leak())
    };
    let smaller: Verifications = &[&SmallerCurve::P256, &SmallerCurve::P384];
    let with_sha512: Verifications = [&own[..1], smaller].concat().leak();
    let mapping: Vec<_> = of_ring.mapping.iter().map(with_any_curve).chain([(SCHEME, with_sha512)]).collect();
    WebPkiSupportedAlgorithms { all: [of_ring.all, own, smaller].concat().leak(), mapping: mapping.leak() }
});

pub(crate) fn provider() -> CryptoProvider {
    CryptoProvider {
        signature_verification_algorithms: *ALGORITHMS,
        key_provider: &KeyLoader,
        ..crate::ring_provider()
    }
}

#[derive(Debug)]
struct Verification {
    hash: &'static digest::Algorithm,
    id: AlgorithmIdentifier,
}

impl SignatureVerificationAlgorithm for Verification {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        // Leading zeros do not change the number that is signed, and the library rejects a hash that is much shorter
        // than the curve.
        let (hash, mut padded) = (digest::digest(self.hash, message), [0; SHA512_OUTPUT_LEN]);
        padded[SHA512_OUTPUT_LEN - hash.as_ref().len()..].copy_from_slice(hash.as_ref());
        key.verify_prehash(&padded, &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

/// Verifies signatures with SHA-512 on a curve that ring supports only with shorter hashes.
#[derive(Debug)]
enum SmallerCurve {
    P256,
    P384,
}

impl SignatureVerificationAlgorithm for SmallerCurve {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = digest::digest(&SHA512, message);
        let verify = || match self {
            SmallerCurve::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(public_key)?
                .verify_prehash(hash.as_ref(), &p256::ecdsa::Signature::from_der(signature)?),
            SmallerCurve::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(public_key)?
                .verify_prehash(hash.as_ref(), &p384::ecdsa::Signature::from_der(signature)?),
        };
        verify().map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            SmallerCurve::P256 => alg_id::ECDSA_P256,
            SmallerCurve::P384 => alg_id::ECDSA_P384,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_SHA512
    }
}

#[derive(Debug)]
struct KeyLoader;

impl KeyProvider for KeyLoader {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        any_supported_type(&key).or_else(|error| Ok(Arc::new(P521Key::parse(&key).ok_or(error)?) as _))
    }
}

#[derive(Clone, Debug)]
struct P521Key {
    private: ecdsa::SigningKey,
    public: SubjectPublicKeyInfoDer<'static>,
}

impl P521Key {
    fn parse(key: &PrivateKeyDer<'_>) -> Option<P521Key> {
        let secret = match key {
            PrivateKeyDer::Pkcs8(der) => SecretKey::from_pkcs8_der(der.secret_pkcs8_der()).ok()?,
            PrivateKeyDer::Sec1(der) => SecretKey::from_sec1_der(der.secret_sec1_der()).ok()?,
            _ => return None,
        };
        let public = secret.public_key().to_public_key_der().ok()?.into_vec().into();
        Some(P521Key { private: secret.into(), public })
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.public.clone())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Signature = self.private.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}
