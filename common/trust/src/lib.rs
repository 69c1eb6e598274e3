//! The TLS trust policy of all Quorate programs and of the Rust client.
//!
//! A certificate is trusted if it chains to a certificate in the [`TrustStore`]. Two more kinds of certificates are
//! trusted although webpki rejects them. OpenSSL's commands produce both kinds by default, and OpenSSL and Go accept
//! them:
//!
//! - a certificate that is itself in the store, such as a self-signed certificate that is marked as a CA;
//! - an X.509 v1 certificate that is signed directly by a CA in the store.
//!
//! webpki finds paths, and verifies signatures and name constraints. Every certificate of a path, including the trusted
//! one, must also meet the rules of Go's `crypto/x509`, so that a certificate gives no more access than it does in
//! etcd.

mod encoding;
mod fault;
mod key_exchange;
mod names;
#[cfg(feature = "p521")]
mod p521;
mod path;
mod policies;
mod probe;
mod review;
mod store;
#[cfg(test)]
mod tests;
mod verifiers;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

pub use fault::ChainFault;
pub use key_exchange::{prefers_p384, without_p384};
pub use names::common_name;
pub use path::Purpose;
pub use probe::presented_chain;
pub use review::TrustEffect;
pub use store::TrustStore;
pub use verifiers::{ClientVerifier, ServerCheck, ServerVerifier};

/// The key types that [`provider`] accepts, for error messages.
pub const KEY_TYPES: &str = if cfg!(feature = "p521") {
    "RSA with 2048, 3072 or 4096 bits, ECDSA on P-256, P-384 or P-521, or Ed25519"
} else {
    "RSA with 2048, 3072 or 4096 bits, ECDSA on P-256 or P-384, or Ed25519; P-521 needs the Cargo feature p521"
};

/// The cryptography for all TLS connections.
pub fn provider() -> CryptoProvider {
    #[cfg(feature = "p521")]
    return p521::provider();
    #[cfg(not(feature = "p521"))]
    ring_provider()
}

#[allow(deprecated, reason = "ring has no post-quantum algorithms; docs/limitations.md says so")]
fn ring_provider() -> CryptoProvider {
    CryptoProvider { kx_groups: key_exchange::GROUPS.to_vec(), ..rustls::crypto::ring::default_provider() }
}

/// Repairs PEM text that an editor, a template or `cat` has changed: it removes byte order marks and indentation,
/// converts UTF-16 and line endings, and separates files that were joined without a newline.
pub fn normalize_pem(bytes: &[u8]) -> Vec<u8> {
    // PEM blocks are ASCII, so dropping all other bytes also converts UTF-16.
    let text: String = bytes.iter().copied().filter(|byte| (1..0x80).contains(byte)).map(char::from).collect();
    let text = text.replace("----------BEGIN ", "-----\n-----BEGIN ");
    let lines = text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
    lines.flat_map(|line| line.bytes().chain(*b"\n")).collect()
}

/// The certificates in PEM text. Returns `None` if the text has no certificate or a malformed block.
pub fn parse_certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&normalize_pem(pem)).collect();
    parsed.ok().filter(|all| !all.is_empty())
}

/// Whether the certificate is X.509 v1, which has no extensions and therefore no alternative names or key usage.
pub fn is_version_1(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_some_and(|certificate| certificate.version() == X509Version::V1)
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    Some(X509Certificate::from_der(certificate).ok()?.1)
}
