//! Loads certificate and key files into rustls configurations. Key material must never appear in logs or errors.

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use quorate_trust::{KEY_TYPES, TrustEffect, TrustStore, is_version_1, normalize_pem};
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ServerConfig};

use super::automatic::UnverifiedPeers;
use super::expiry::{self, CertificateDates, CertificateUse};
use super::protocols::TlsProtocols;
use super::roles::{Called, Callers, Facts, Role, Rule};

const ADDITIONAL: &str = "additional-client-ca-file";

/// The paths of the certificate, key and CA files for the client, peer or admin listeners.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Paths {
    /// The prefix of the flags that set these paths, such as `peer-`.
    pub prefix: &'static str,
    pub cert: PathBuf,
    pub key: PathBuf,
    /// The trusted CA file. Without it, callers are not asked for certificates and servers cannot be verified.
    pub trusted: Option<PathBuf>,
    /// The file with the CAs whose client certificates need no role.
    pub additional: Option<PathBuf>,
}

impl Paths {
    /// Formats a flag and its value for error messages.
    pub(super) fn named(&self, flag: &str, path: &Path) -> String {
        format!("--{}{flag} {}", self.prefix, path.display())
    }
}

/// The contents of the certificate, key and CA files at one point in time. This type does not implement `Debug`,
/// because it includes the private key.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Content {
    cert: Vec<u8>,
    key: Vec<u8>,
    trusted: Option<Vec<u8>>,
    additional: Option<Vec<u8>>,
}

impl Content {
    pub(super) fn read(paths: &Paths) -> Result<Content> {
        let read = |flag: &str, path: &Path| {
            std::fs::read(path).with_context(|| format!("cannot read {}", paths.named(flag, path)))
        };
        Ok(Content {
            cert: read("cert-file", &paths.cert)?,
            key: read("key-file", &paths.key)?,
            trusted: paths.trusted.as_deref().map(|path| read("trusted-ca-file", path)).transpose()?,
            additional: paths.additional.as_deref().map(|path| read(ADDITIONAL, path)).transpose()?,
        })
    }

    /// Returns a hash that detects changed files without keeping their contents.
    pub(super) fn digest(&self) -> [u8; 32] {
        let mut context = ring::digest::Context::new(&ring::digest::SHA256);
        for part in
            [Some(&self.cert), Some(&self.key), self.trusted.as_ref(), self.additional.as_ref()].into_iter().flatten()
        {
            context.update(&(part.len() as u64).to_le_bytes());
            context.update(part);
        }
        context.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes")
    }
}

/// The server and client configurations built from the files.
pub(super) struct Loaded {
    pub server: Arc<ServerConfig>,
    /// Replaces `server` for a client that [prefers P-384](quorate_trust::prefers_p384).
    pub server_with_p384: Arc<ServerConfig>,
    /// The configuration for outgoing connections. Present if there are trusted CAs, or with `--peer-auto-tls`.
    pub client: Option<Arc<ClientConfig>>,
    /// Identifies callers by their certificates. Present if there are trusted CAs.
    pub callers: Option<Arc<Callers>>,
    pub chain: Vec<CertificateDer<'static>>,
    pub trusted: TrustStore,
    pub facts: Facts,
    pub dates: Vec<CertificateDates>,
    /// The hexadecimal SHA-256 fingerprint of the leaf certificate. `trust_sha256` is the corresponding fingerprint of
    /// the trusted CAs.
    pub leaf_sha256: String,
    pub trust_sha256: String,
}

fn sha256(parts: &[CertificateDer<'static>]) -> String {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn certificates(pem: &[u8], file: &str) -> Result<Vec<CertificateDer<'static>>> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&normalize_pem(pem)).collect();
    let all = all.with_context(|| format!("{file} is not valid PEM"))?;
    ensure!(!all.is_empty(), "{file} holds no certificate: use a PEM file with a BEGIN CERTIFICATE block");
    Ok(all)
}

fn trust_store(certificates: Vec<CertificateDer<'static>>, file: &str) -> Result<TrustStore> {
    let store = TrustStore::new(certificates).with_context(|| format!("{file}: invalid CA certificate"))?;
    for effect in store.review(UnixTime::now()) {
        if let TrustEffect::Unusable(fault) = effect {
            tracing::warn!("{file} has a certificate that is not trusted: {fault}");
        }
    }
    Ok(store)
}

/// Parses the files and checks that the certificate matches the key.
pub(super) fn load(content: &Content, paths: &Paths, rule: &Rule, protocols: &TlsProtocols) -> Result<Loaded> {
    let provider = &protocols.provider;
    let (cert_file, key_file) = (paths.named("cert-file", &paths.cert), paths.named("key-file", &paths.key));
    let chain = certificates(&content.cert, &cert_file)?;
    // Discard the parser's error, because it could quote the key.
    let Ok(key) = PrivateKeyDer::from_pem_slice(&normalize_pem(&content.key)) else {
        bail!("{key_file} holds no private key: use an unencrypted PKCS#8, PKCS#1 or SEC1 key in PEM format");
    };
    let is_supported = provider.key_provider.load_private_key(key.clone_key()).is_ok();
    ensure!(is_supported, "{key_file} holds a key of an unsupported type or size: use {KEY_TYPES}");
    ensure!(
        !is_version_1(&chain[0]),
        "{cert_file} is an X.509 version 1 certificate: reissue it with the extension subjectAltName"
    );
    let facts = Facts::of(&chain[0]).with_context(|| cert_file.clone())?;
    let pair = || format!("{cert_file} and {key_file} do not belong together");
    let mut roots = TrustStore::default();
    let mut trusted = Vec::new();
    if let (Some(pem), Some(path)) = (&content.trusted, &paths.trusted) {
        let file = paths.named("trusted-ca-file", path);
        trusted = certificates(pem, &file)?;
        roots = trust_store(trusted.clone(), &file)?;
    }
    let mut additional = TrustStore::default();
    if let (Some(pem), Some(path)) = (&content.additional, &paths.additional) {
        let file = paths.named(ADDITIONAL, path);
        additional = trust_store(certificates(pem, &file)?, &file)?;
    }
    let callers = || Arc::new(Callers::new(roots.clone(), additional, rule.clone()));
    let callers = (!roots.is_empty()).then(callers);
    let server_config = |provider: CryptoProvider| {
        let builder =
            ServerConfig::builder_with_provider(provider.into()).with_protocol_versions(protocols.versions)?;
        let mut server = match callers.clone() {
            None => builder.with_no_client_auth(),
            Some(callers) => builder.with_client_cert_verifier(callers),
        }
        .with_single_cert(chain.clone(), key.clone_key())
        .with_context(pair)?;
        // Disable TLS session resumption, because a resumed session would stay valid after its CA is removed.
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.alpn_protocols = protocols.alpn.iter().map(|protocol| protocol.to_vec()).collect();
        anyhow::Ok(Arc::new(server))
    };
    let server = server_config(quorate_trust::without_p384(CryptoProvider::clone(provider)))?;
    let server_with_p384 = server_config(CryptoProvider::clone(provider))?;
    let client = match roots.is_empty() {
        // The peer port has no CAs only with --peer-auto-tls. In that mode, the certificates of peers are not verified.
        true if rule.role == Role::Peer => {
            let peers = UnverifiedPeers(provider.signature_verification_algorithms);
            Some(Arc::new(dialling(peers, protocols, chain.clone(), key).with_context(pair)?))
        }
        true => None,
        false => {
            let servers = Called::new(roots.clone(), rule.clone());
            Some(Arc::new(dialling(servers, protocols, chain.clone(), key).with_context(pair)?))
        }
    };
    Ok(Loaded {
        server,
        server_with_p384,
        client,
        callers,
        facts,
        dates: dates(content, paths, &chain, &trusted)?,
        leaf_sha256: sha256(&chain[..1]),
        trust_sha256: sha256(&trusted),
        chain,
        trusted: roots,
    })
}

fn dates(
    content: &Content,
    paths: &Paths,
    chain: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Result<Vec<CertificateDates>> {
    let trusted_file = paths.trusted.as_ref().map(|path| paths.named("trusted-ca-file", path)).unwrap_or_default();
    let now = super::unix_seconds();
    let mut all = expiry::of_chain((chain, &paths.named("cert-file", &paths.cert)), (trusted, &trusted_file));
    all.extend(expiry::of_bundle(trusted, &trusted_file, CertificateUse::Required, now));
    if let (Some(pem), Some(path)) = (&content.additional, &paths.additional) {
        let file = paths.named(ADDITIONAL, path);
        all.extend(expiry::of_bundle(&certificates(pem, &file)?, &file, CertificateUse::Optional, now));
    }
    Ok(all)
}

fn dialling(
    servers: impl ServerCertVerifier + 'static,
    protocols: &TlsProtocols,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig> {
    let mut client = ClientConfig::builder_with_provider(protocols.provider.clone())
        .with_protocol_versions(protocols.versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(servers))
        .with_client_auth_cert(chain, key)?;
    client.resumption = Resumption::disabled();
    Ok(client)
}
