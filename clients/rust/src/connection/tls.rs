//! Builds the TLS configuration for a new connection.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{DigitallySignedStruct, InconsistentKeys, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;

use crate::config::{LoadedConfig, LoadedPem};
use crate::{Error, Result};

pub(super) fn connector(config: &LoadedConfig, skip_verify: bool) -> Result<TlsConnector> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let trusted = match &config.ca {
        Some(ca) => certificates(ca)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let algorithms = provider.signature_verification_algorithms;
    let builder = rustls::ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::configuration(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(MemberVerifier { roots, trusted, algorithms, skip_verify }));
    let mut tls = match &config.identity {
        Some((cert, key)) => builder.with_client_cert_resolver(Arc::new(identity(cert, key, &provider)?)),
        None => builder.with_no_client_auth(),
    };
    tls.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(tls).into())
}

fn certificates(pem: &LoadedPem) -> Result<Vec<CertificateDer<'static>>> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.text.as_bytes()).collect();
    let parsed = parsed.ok().filter(|all| !all.is_empty());
    parsed.ok_or_else(|| Error::configuration(format!("{}: expected complete PEM CERTIFICATE blocks", pem.label)))
}

fn identity(cert: &LoadedPem, key: &LoadedPem, provider: &CryptoProvider) -> Result<SingleCertAndKey> {
    let invalid = |why: &str| Error::configuration(format!("{}: {why}", key.label));
    let der = PrivateKeyDer::from_pem_slice(key.text.as_bytes());
    let der = der.map_err(|_| invalid("expected an unencrypted PEM PRIVATE KEY block"))?;
    let signer = provider.key_provider.load_private_key(der).map_err(|error| invalid(&error.to_string()))?;
    let identity = CertifiedKey::new(certificates(cert)?, signer);
    // Other errors are left to the member, which accepts X.509 v1 certificates that rustls cannot parse.
    if identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
        return Err(invalid(&format!("does not match {}", cert.label)));
    }
    Ok(identity.into())
}

/// Standard verification, except that a trusted CA certificate may itself be the server's, as in etcd's clients.
#[derive(Debug)]
struct MemberVerifier {
    roots: RootCertStore,
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
    skip_verify: bool,
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if !self.skip_verify {
            let parsed = ParsedCertificate::try_from(leaf)?;
            match verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, chain, now, self.algorithms.all) {
                // The validity period is checked before this error is raised.
                Err(error) if error.to_string().contains("CaUsedAsEndEntity") && self.trusted.contains(leaf) => {}
                verified => verified?,
            }
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
