//! Self-signed certificates for `--auto-tls` and `--peer-auto-tls`. They provide encryption but no authentication.

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use quorate_datadir::durable_file::write_durably;
use quorate_log::DiskPath;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use time::{Duration, OffsetDateTime};

use super::files::Paths;
use super::{Facts, unix_seconds};

/// Earlier than the finding `CertificateExpiring`, which begins 30 days before the expiry.
const RENEW_BEFORE: Duration = Duration::days(32);

/// What is needed to issue the certificate of one listener group.
pub(super) struct SelfSigner {
    pub dir: PathBuf,
    pub prefix: &'static str,
    pub urls: Vec<String>,
    pub years: u16,
}

impl SelfSigner {
    pub(super) fn provide(&self) -> Result<Paths> {
        provide(&self.dir, self.prefix, &self.urls, self.years).with_context(|| {
            format!("--{}auto-tls: cannot create a certificate in {}", self.prefix, self.dir.display())
        })
    }
}

/// Whether the certificate expires soon, or is not valid yet because the clock was set back.
pub(super) fn needs_renewal(facts: &Facts) -> bool {
    !(facts.not_before..facts.not_after - RENEW_BEFORE.whole_seconds()).contains(&unix_seconds())
}

/// Returns the certificate in `dir`. Issues a new certificate if the existing certificate is missing, expires soon, or
/// does not cover every host in `urls`.
fn provide(dir: &Path, prefix: &'static str, urls: &[String], years: u16) -> Result<Paths> {
    let paths = Paths { prefix, cert: dir.join("cert.pem"), key: dir.join("key.pem"), trusted: None, additional: None };
    let host = |url: &String| match url.parse::<http::Uri>() {
        _ if url.starts_with("unixs:///") => Some("localhost".to_owned()),
        uri => Some(uri.ok()?.host()?.trim_matches(['[', ']']).to_owned()),
    };
    let hosts: BTreeSet<String> = urls.iter().filter_map(host).collect();
    if paths.key.exists() && check(&paths.cert, &hosts).is_ok() {
        return Ok(paths);
    }
    let (key, mut request) = (
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        rcgen::CertificateParams::new(Vec::from_iter(hosts))?,
    );
    let now = OffsetDateTime::now_utc();
    (request.not_before, request.not_after) = (now - Duration::HOUR, now + Duration::days(365) * years);
    request.distinguished_name.push(rcgen::DnType::CommonName, "quorate");
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    // Empty the certificate file first, so that a crash cannot leave the old certificate with the new key.
    write_durably(&DiskPath::real(&paths.cert), b"")?;
    write_durably(&DiskPath::real(&paths.key), key.serialize_pem().as_bytes())?;
    write_durably(&DiskPath::real(&paths.cert), request.self_signed(&key)?.pem().as_bytes())?;
    Ok(paths)
}

fn check(path: &Path, hosts: &BTreeSet<String>) -> Result<()> {
    let certificate = CertificateDer::from_pem_file(path)?;
    anyhow::ensure!(!needs_renewal(&Facts::of(&certificate)?));
    let parsed = ParsedCertificate::try_from(&certificate)?;
    for host in hosts {
        rustls::client::verify_server_name(&parsed, &ServerName::try_from(host.as_str())?)?;
    }
    Ok(())
}

/// Accepts any peer certificate, provided that the peer proves possession of its private key.
#[derive(Debug)]
pub(super) struct UnverifiedPeers(pub WebPkiSupportedAlgorithms);

impl ServerCertVerifier for UnverifiedPeers {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
