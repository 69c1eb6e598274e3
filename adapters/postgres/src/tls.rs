//! TLS for the listener and the database. Files are read for each connection, so renewals need no restart.
//!
//! As in libpq, the modes `allow`, `prefer` and `require` verify the server's chain if a CA is
//! given, and only `verify-full` checks the host name.
//!
//! The CA file may contain the server's own self-signed certificate. X.509 v1 certificates are
//! accepted, and the common name is used if the certificate has no alternative name of the host's
//! type.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use quorate_trust::{
    ClientVerifier, ServerCheck, ServerVerifier, TrustStore, normalize_pem, parse_certificates, prefers_p384,
    without_p384,
};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::Acceptor;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys, ServerConfig};
use tokio::net::TcpStream;
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use x509_parser::extensions::GeneralName;

use crate::config::{DatabaseConfig, ListenerTls, TrustedRoots};
use crate::text::read_bytes;
use crate::url::TlsMode;

/// Performs the server side of a handshake.
pub async fn accept(tls: &ListenerTls, socket: TcpStream) -> Result<TlsStream<TcpStream>> {
    let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
    let provider = quorate_trust::provider();
    let provider = if prefers_p384(&start.client_hello()) { provider } else { without_p384(provider) };
    Ok(start.into_stream(server_config(tls, provider)?.into()).await?)
}

/// Checks that the listener's files are usable.
pub fn check_files(tls: &ListenerTls) -> Result<()> {
    server_config(tls, quorate_trust::provider()).map(drop)
}

fn server_config(tls: &ListenerTls, provider: CryptoProvider) -> Result<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::new(ClientVerifier::new(roots(&tls.ca)?)))
        .with_cert_resolver(identity(&tls.cert, &tls.key)?);
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// As in libpq, the certificate chain is verified whenever a CA is configured, and the host name only in `verify-full`.
pub fn connector(database: &DatabaseConfig) -> Result<MakeRustlsConnect> {
    let mode = database.tls_mode();
    let check = if mode == TlsMode::VerifyFull { ServerCheck::FullWithCommonName } else { ServerCheck::ChainOnly };
    let verifier = match database.trusted_roots().filter(|_| mode != TlsMode::Disable) {
        Some(TrustedRoots::File(path)) => ServerVerifier::new(roots(path)?, check),
        Some(TrustedRoots::System) => ServerVerifier::new(TrustStore::system(), check),
        None => ServerVerifier::new(TrustStore::default(), ServerCheck::None),
    };
    let builder = ClientConfig::builder_with_provider(quorate_trust::provider().into())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match database.client_certificate() {
        (Some(cert), Some(key)) if mode != TlsMode::Disable => builder.with_client_cert_resolver(identity(cert, key)?),
        _ => builder.with_no_client_auth(),
    };
    // A server requires this protocol name with sslnegotiation=direct.
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(MakeRustlsConnect::new(config))
}

/// Checks that a verified certificate belongs to a coordinator. This is necessary because the same CA usually also
/// issues application certificates.
pub fn authorize(tls: &ListenerTls, certificate: &CertificateDer<'_>) -> Result<()> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate)?;
    // Ignore a common name that has the form of a URI. Users can choose their common names, so such a name must not
    // match an allowed URI.
    let common = quorate_trust::common_name(certificate);
    let mut names = Vec::from_iter(common.as_deref().filter(|name| !name.contains("://")));
    if let Some(alternatives) = parsed.subject_alternative_name()? {
        names.extend(alternatives.value.general_names.iter().filter_map(|name| match name {
            GeneralName::URI(name) | GeneralName::DNSName(name) => Some(*name),
            _ => None,
        }));
    }
    ensure!(
        tls.allowed_names.iter().any(|allowed| names.contains(&allowed.as_str())),
        "none of the client certificate's names {names:?} is in tls.allowedNames of the PostgreSQL adapter"
    );
    Ok(())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    parse_certificates(&read_bytes(path)?).with_context(|| format!("{} is not a PEM certificate", path.display()))
}

fn identity(cert: &Path, key: &Path) -> Result<Arc<SingleCertAndKey>> {
    let unusable = || format!("{} is not an unencrypted PEM private key", key.display());
    let der = PrivateKeyDer::from_pem_slice(&normalize_pem(&read_bytes(key)?)).with_context(unusable)?;
    let signer = quorate_trust::provider().key_provider.load_private_key(der).with_context(unusable)?;
    let identity = CertifiedKey::new(certificates(cert)?, signer);
    // Report only a key mismatch. Other errors are ignored, because rustls cannot parse X.509 v1 certificates, which
    // the peer may accept.
    let is_mismatch = identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into());
    ensure!(!is_mismatch, "{} is not the private key for the certificate {}", key.display(), cert.display());
    Ok(Arc::new(identity.into()))
}

fn roots(path: &Path) -> Result<TrustStore> {
    TrustStore::new(certificates(path)?).with_context(|| format!("{} has an invalid CA certificate", path.display()))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use quorate_testbed::TempCa;
    use rustls::HandshakeKind;
    use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsConnector;

    use super::*;

    #[tokio::test]
    async fn the_listener_accepts_the_first_key_share_of_a_client() -> Result<()> {
        let test_ca = TempCa::generate();
        let own = test_ca.issue("adapter");
        let tls = ListenerTls { cert: own.cert, key: own.key, ca: test_ca.ca(), allowed_names: Vec::new() };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        for groups in [&[X25519, SECP256R1, SECP384R1][..], &[SECP384R1], &[SECP256R1]] {
            let provider = CryptoProvider { kx_groups: groups.to_vec(), ..quorate_trust::provider() };
            let config = ClientConfig::builder_with_provider(provider.into())
                .with_safe_default_protocol_versions()?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(ServerVerifier::new(
                    roots(&tls.ca)?,
                    ServerCheck::ChainOnly,
                )))
                .with_client_cert_resolver(identity(&tls.cert, &tls.key)?);
            let socket = TcpStream::connect(listener.local_addr()?).await?;
            let connecting = TlsConnector::from(Arc::new(config)).connect(Ipv4Addr::LOCALHOST.into(), socket);
            let (_client, accepted) = tokio::join!(connecting, accept(&tls, listener.accept().await?.0));
            assert_eq!(accepted?.get_ref().1.handshake_kind(), Some(HandshakeKind::Full), "{groups:?}");
        }
        Ok(())
    }
}
