//! The trusted certificates, and the search for a path to one of them.

use std::cell::Cell;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error, ExtendedKeyPurpose, OtherError, RootCertStore};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::prelude::{X509Certificate, X509Version};

use crate::encoding::parse_strictly;
use crate::fault::ChainFault;
use crate::parse;
use crate::path::{self, Purpose};

/// CA certificates, and certificates that are trusted individually. The default store trusts nothing.
#[derive(Clone, Debug)]
pub struct TrustStore {
    pub(crate) roots: RootCertStore,
    /// The certificates of `roots`, in the same order.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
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
        self.certificates.extend(certificates.into_iter().filter(|one| self.roots.add(one.clone()).is_ok()));
        self
    }

    pub fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }

    pub(crate) fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        self.certificates.iter().any(|trusted| trusted == certificate)
    }

    /// Verifies a certificate with the intermediates that its holder presents. Host names are not checked.
    ///
    /// # Errors
    /// Fails if no valid path leads from the certificate to the store.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        match self.verify_directly(leaf, purpose, now) {
            Some(result) => result?,
            None => self.find_path(leaf, chain, purpose, now)?,
        }
        // Go refuses a malformed certificate even if the path does not need it.
        Ok(chain.iter().try_for_each(|certificate| parse_strictly(certificate).map(drop))?)
    }

    /// Decides on a certificate that is itself in the store, or is X.509 v1 and signed by one that is. Returns `None`
    /// for other certificates.
    fn verify_directly(
        &self,
        der: &CertificateDer<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Option<Result<(), ChainFault>> {
        let leaf = parse(der)?;
        // webpki reports these two errors, as it does for every other leaf.
        path::check_validity(&leaf, now).and_then(|()| path::check_purpose(&leaf, purpose)).ok()?;
        if self.contains(der) {
            return Some(path::check(&[der], purpose, now));
        }
        if leaf.version() != X509Version::V1 {
            return None;
        }
        let issuers = self.certificates.iter().filter(|ca| parse(ca).is_some_and(|ca| has_signed(&ca, &leaf)));
        issuers.map(|ca| path::check(&[der, ca], purpose, now)).reduce(Result::or)
    }

    /// Lets webpki propose paths until one meets all rules. An expired CA therefore does not hide its renewed copy.
    fn find_path(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let (anchors, fault) = (&self.roots.roots, Cell::new(None));
        let check = |found: &VerifiedPath<'_>| {
            let mut trusted = anchors.iter().zip(&self.certificates);
            // Compare addresses, because a CA and its renewed copy have equal anchors.
            let (_, trusted) = trusted
                .find(|(anchor, _)| std::ptr::eq(*anchor, found.anchor()))
                .ok_or(webpki::Error::UnknownIssuer)?;
            let mut path = vec![found.end_entity().der()];
            path.extend(found.intermediate_certificates().map(webpki::Cert::der));
            path.push(trusted.as_ref().into());
            path::check(&path, purpose, now).map_err(|error| {
                fault.set(Some(error));
                webpki::Error::UnknownIssuer
            })
        };
        let usage = if purpose == Purpose::Client { KeyUsage::client_auth() } else { KeyUsage::server_auth() };
        let algorithms = crate::provider().signature_verification_algorithms.all;
        EndEntityCert::try_from(leaf)
            .and_then(|leaf| {
                leaf.verify_for_usage(algorithms, anchors, chain, now, usage, None, Some(&check)).map(drop)
            })
            .map_err(|error| fault.take().map_or_else(|| certificate_error(error).into(), Error::from))
    }
}

/// Converts the error, so that rustls sends the matching alert.
fn certificate_error(error: webpki::Error) -> CertificateError {
    match error {
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        webpki::Error::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        webpki::Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        webpki::Error::RequiredEkuNotFoundContext(context) => {
            let usage = |oid: Vec<usize>| match oid.as_slice() {
                KeyUsage::CLIENT_AUTH_REPR => ExtendedKeyPurpose::ClientAuth,
                KeyUsage::SERVER_AUTH_REPR => ExtendedKeyPurpose::ServerAuth,
                _ => ExtendedKeyPurpose::Other(oid),
            };
            let required = usage(context.required.oid_values().collect());
            CertificateError::InvalidPurposeContext {
                required,
                presented: context.present.into_iter().map(usage).collect(),
            }
        }
        webpki::Error::BadDer => CertificateError::BadEncoding,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}

fn has_signed(ca: &X509Certificate<'_>, leaf: &X509Certificate<'_>) -> bool {
    let (key, signed, signature) =
        (&ca.public_key().subject_public_key.data, leaf.tbs_certificate.as_ref(), &leaf.signature_value.data);
    let algorithms = crate::provider().signature_verification_algorithms.all;
    ca.subject().as_raw() == leaf.issuer().as_raw()
        // Name constraints are not evaluated here, so reject a CA that has any.
        && matches!(ca.name_constraints(), Ok(None))
        && algorithms.iter().any(|algorithm| algorithm.verify_signature(key, signed, signature).is_ok())
}
