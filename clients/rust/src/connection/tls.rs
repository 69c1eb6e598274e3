//! Builds the TLS configuration for a new connection.

use std::sync::Arc;

use quorate_trust::{ServerCheck, ServerVerifier, TrustStore};
use rustls::InconsistentKeys;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::TlsConnector;

use crate::config::{LoadedConfig, LoadedPem};
use crate::{Error, Result};

pub(super) fn connector(config: &LoadedConfig, skip_verify: bool, is_for_diagnosis: bool) -> Result<TlsConnector> {
    let provider = Arc::new(quorate_trust::provider());
    let trusted = match &config.ca {
        Some(ca) => TrustStore::default().with_bundle(certificates(ca)?),
        None => TrustStore::system(),
    };
    let check = if skip_verify { ServerCheck::None } else { ServerCheck::Full };
    let builder = rustls::ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::configuration(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier::new(trusted, check)));
    let mut tls = match &config.identity {
        Some((cert, key)) => builder.with_client_cert_resolver(Arc::new(identity(cert, key, &provider)?)),
        None => builder.with_no_client_auth(),
    };
    tls.alpn_protocols = vec![b"h2".to_vec()];
    // No server selects this protocol, but a starting member recognizes the connection by it.
    tls.alpn_protocols.extend(is_for_diagnosis.then(|| b"quorate-diagnosis".to_vec()));
    Ok(Arc::new(tls).into())
}

fn certificates(pem: &LoadedPem) -> Result<Vec<CertificateDer<'static>>> {
    let parsed = quorate_trust::parse_certificates(pem.text.as_bytes());
    parsed.ok_or_else(|| Error::configuration(format!("{}: expected complete PEM CERTIFICATE blocks", pem.label)))
}

fn identity(cert: &LoadedPem, key: &LoadedPem, provider: &CryptoProvider) -> Result<SingleCertAndKey> {
    let invalid = |why: &str| Error::configuration(format!("{}: {why}", key.label));
    let der = PrivateKeyDer::from_pem_slice(key.text.as_bytes());
    let der = der.map_err(|_| invalid("expected an unencrypted PEM PRIVATE KEY block"))?;
    let signer = provider
        .key_provider
        .load_private_key(der)
        .map_err(|_| invalid(&format!("the key type is not supported: use {}", quorate_trust::KEY_TYPES)))?;
    let identity = CertifiedKey::new(certificates(cert)?, signer);
    // Report only a key mismatch. Other errors are ignored, because the member accepts X.509 v1 certificates, which
    // rustls cannot parse.
    if identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
        return Err(invalid(&format!("does not match {}", cert.label)));
    }
    Ok(identity.into())
}
