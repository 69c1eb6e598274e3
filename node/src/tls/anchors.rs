//! Fallback verification for certificates that tutorials often produce: self-signed CA certificates used as leaves, and X.509 v1.
//!
//! Go accepts both, so etcd deployments use them, but webpki rejects both. The fallback accepts a certificate that is
//! in the trusted CA file, or a v1 certificate signed directly by one that is. It does not follow chains, so webpki
//! must be tried first.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{DigitallySignedStruct, Error};
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate, X509Version};

/// The side of the connection that presents a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    Client,
    Server,
}

/// The certificates in the trusted CA file.
#[derive(Clone, Debug)]
pub(super) struct Anchors(pub Vec<CertificateDer<'static>>);

fn parsed<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    Some(X509Certificate::from_der(certificate).ok()?.1)
}

/// Whether the certificate is X.509 v1, which has no extensions and therefore no host names or key usage.
pub(super) fn is_version_1(certificate: &CertificateDer<'_>) -> bool {
    parsed(certificate).is_some_and(|certificate| certificate.version() == X509Version::V1)
}

impl Anchors {
    /// Whether to accept a certificate that webpki rejected. The caller must still check its role and host names.
    pub(super) fn vouch_for(&self, certificate: &CertificateDer<'_>, purpose: Purpose, now: UnixTime) -> bool {
        let Some(leaf) = parsed(certificate) else { return false };
        let Ok(now) =
            i64::try_from(now.as_secs()).map_err(drop).and_then(|now| ASN1Time::from_timestamp(now).map_err(drop))
        else {
            return false;
        };
        if !leaf.validity().is_valid_at(now) {
            return false;
        }
        if self.0.iter().any(|anchor| anchor == certificate) {
            return is_for(&leaf, purpose);
        }
        leaf.version() == X509Version::V1
            && self.0.iter().filter_map(parsed).any(|anchor| has_signed(&anchor, &leaf, now))
    }
}

fn is_for(leaf: &X509Certificate<'_>, purpose: Purpose) -> bool {
    match leaf.extended_key_usage() {
        Ok(None) => true,
        Ok(Some(usage)) => {
            let usage = usage.value;
            usage.any || if purpose == Purpose::Client { usage.client_auth } else { usage.server_auth }
        }
        Err(_) => false,
    }
}

fn has_signed(anchor: &X509Certificate<'_>, leaf: &X509Certificate<'_>, now: ASN1Time) -> bool {
    let may_sign = anchor.basic_constraints().is_ok_and(|basic| basic.is_none_or(|basic| basic.value.ca))
        && anchor.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
        // Name constraints are not evaluated here, so reject a CA that has any.
        && matches!(anchor.name_constraints(), Ok(None));
    let is_sha1 = [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&leaf.signature_algorithm.algorithm);
    may_sign
        && !is_sha1
        && anchor.validity().is_valid_at(now)
        && anchor.subject().as_raw() == leaf.issuer().as_raw()
        && leaf.verify_signature(Some(anchor.public_key())).is_ok()
}

/// Verifies a TLS 1.3 handshake signature with the public key of a v1 certificate, which webpki cannot parse.
pub(super) fn signed_by_version_1(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let unreadable = || Error::InvalidCertificate(rustls::CertificateError::BadEncoding);
    let leaf = parsed(certificate).ok_or_else(unreadable)?;
    let key = SubjectPublicKeyInfoDer::from(leaf.public_key().raw);
    let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms;
    rustls::crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms)
}
