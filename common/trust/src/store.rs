//! The trusted certificates, and the rules for the certificates that webpki rejects.

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{Error, RootCertStore};
use x509_parser::prelude::{ASN1Time, X509Certificate, X509Version};

use crate::parse;

/// The side of the connection that presents a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Client,
    Server,
}

/// CA certificates, and certificates that are trusted individually. The default store trusts nothing.
#[derive(Clone, Debug)]
pub struct TrustStore {
    pub(crate) roots: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

impl Default for TrustStore {
    fn default() -> TrustStore {
        TrustStore { roots: RootCertStore::empty(), certificates: Vec::new() }
    }
}

impl TrustStore {
    /// # Errors
    /// Fails if a certificate cannot be parsed.
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Result<TrustStore, Error> {
        let mut roots = RootCertStore::empty();
        certificates.iter().try_for_each(|certificate| roots.add(certificate.clone()))?;
        Ok(TrustStore { roots, certificates })
    }

    /// The CAs of the operating system, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR` if either is set.
    pub fn system() -> TrustStore {
        TrustStore::default().with_system_roots()
    }

    /// Adds the CAs of [`TrustStore::system`].
    #[must_use]
    pub fn with_system_roots(self) -> TrustStore {
        self.with_bundle(rustls_native_certs::load_native_certs().certs)
    }

    /// Adds certificates and skips those that cannot be parsed, which large CA bundles often contain.
    #[must_use]
    pub fn with_bundle(mut self, certificates: Vec<CertificateDer<'static>>) -> TrustStore {
        self.roots.add_parsable_certificates(certificates.iter().cloned());
        self.certificates.extend(certificates);
        self
    }

    pub fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }

    pub(crate) fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        self.certificates.iter().any(|trusted| trusted == certificate)
    }

    /// Whether to accept a certificate that webpki rejected. The certificate must be in the store, or be an X.509 v1 certificate signed
    /// directly by a CA in the store. Intermediate CAs and names are not checked.
    pub(crate) fn trusts_directly(&self, certificate: &CertificateDer<'_>, purpose: Purpose, now: UnixTime) -> bool {
        let now = i64::try_from(now.as_secs()).ok().and_then(|now| ASN1Time::from_timestamp(now).ok());
        let Some((leaf, now)) = parse(certificate).zip(now) else { return false };
        if !leaf.validity().is_valid_at(now) {
            return false;
        }
        if self.contains(certificate) {
            return allows_purpose(&leaf, purpose);
        }
        leaf.version() == X509Version::V1
            && self.certificates.iter().filter_map(parse).any(|ca| has_signed(&ca, &leaf, now))
    }
}

fn allows_purpose(leaf: &X509Certificate<'_>, purpose: Purpose) -> bool {
    match leaf.extended_key_usage() {
        Ok(None) => true,
        Ok(Some(usage)) => {
            let usage = usage.value;
            usage.any || if purpose == Purpose::Client { usage.client_auth } else { usage.server_auth }
        }
        Err(_) => false,
    }
}

fn has_signed(ca: &X509Certificate<'_>, leaf: &X509Certificate<'_>, now: ASN1Time) -> bool {
    let may_sign = ca.basic_constraints().is_ok_and(|basic| basic.is_none_or(|basic| basic.value.ca))
        && ca.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
        // Name constraints are not evaluated here, so reject a CA that has any.
        && matches!(ca.name_constraints(), Ok(None));
    let (key, signed, signature) =
        (&ca.public_key().subject_public_key.data, leaf.tbs_certificate.as_ref(), &leaf.signature_value.data);
    let algorithms = crate::provider().signature_verification_algorithms.all;
    may_sign
        && ca.validity().is_valid_at(now)
        && ca.subject().as_raw() == leaf.issuer().as_raw()
        && algorithms.iter().any(|algorithm| algorithm.verify_signature(key, signed, signature).is_ok())
}
