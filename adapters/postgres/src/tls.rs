//! TLS for the listener and the database. Files are read for each connection, so renewals need no restart.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_rustls::TlsAcceptor;
use x509_parser::extensions::GeneralName;

use crate::config::{DatabaseTls, ListenerTls};

pub fn acceptor(tls: &ListenerTls) -> Result<TlsAcceptor> {
    let provider = Arc::new(default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots(&tls.ca)?.into(), provider.clone()).build()?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(certificates(&tls.cert)?, private_key(&tls.key)?)
        .context("tls.cert and tls.key are not a usable pair")?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config).into())
}

/// Without `tls`, the connector trusts no server.
pub fn connector(tls: Option<&DatabaseTls>) -> Result<MakeRustlsConnect> {
    let builder = ClientConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(tls.map_or(Ok(RootCertStore::empty()), |tls| roots(&tls.ca))?);
    Ok(MakeRustlsConnect::new(match tls {
        Some(DatabaseTls { cert: Some(cert), key: Some(key), .. }) => builder
            .with_client_auth_cert(certificates(cert)?, private_key(key)?)
            .context("database.tls.cert and database.tls.key are not a usable pair")?,
        _ => builder.with_no_client_auth(),
    }))
}

/// Checks that a verified certificate is a coordinator's. The same CA usually issues application certificates too.
pub fn authorize(tls: &ListenerTls, certificate: &CertificateDer<'_>) -> Result<()> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate)?;
    // A common name must not pass for a URI name, because users can choose their common names.
    let common = parsed.subject().iter_common_name().filter_map(|name| name.as_str().ok());
    let mut names: Vec<&str> = common.filter(|name| !name.contains("://")).collect();
    if let Some(alternatives) = parsed.subject_alternative_name()? {
        names.extend(alternatives.value.general_names.iter().filter_map(|name| match name {
            GeneralName::URI(name) | GeneralName::DNSName(name) => Some(*name),
            _ => None,
        }));
    }
    ensure!(
        tls.allowed_names.iter().any(|allowed| names.contains(&allowed.as_str())),
        "tls.allowedNames of the PostgreSQL adapter has none of the client certificate's names {names:?}"
    );
    Ok(())
}

/// Accepts indented PEM, and files that were concatenated without a newline.
fn pem(path: &Path) -> Result<Vec<u8>> {
    let text = crate::text::read(path)?.replace("----------", "-----\n-----");
    Ok(text.lines().flat_map(|line| line.trim().bytes().chain(*b"\n")).collect())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem(path)?).collect();
    parsed.ok().filter(|all| !all.is_empty()).with_context(|| format!("{} is not a PEM certificate", path.display()))
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(&pem(path)?)
        .with_context(|| format!("{} is not an unencrypted PEM private key", path.display()))
}

fn roots(path: &Path) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).with_context(|| format!("{} has an invalid CA certificate", path.display()))?;
    }
    Ok(roots)
}
