//! Certificate revocation lists.
//!
//! A revocation list is trusted configuration, like the file of trusted CAs, so its signature and expiry are not
//! checked. An expired list must neither make revoked certificates valid again nor lock out all other clients.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result, ensure};
use arc_swap::ArcSwap;
use quorate_trust::normalize_pem;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::asn1_rs::Any;
use x509_parser::prelude::{CertificateRevocationList, FromDer, GeneralName, X509Certificate, X509Name};

/// The encoded identifier 2.5.29.29 of the entry extension `certificateIssuer`.
const CERTIFICATE_ISSUER: &[u8] = &[0x55, 29, 29];

/// An issuer's name and a serial number in hexadecimal. Serial numbers are unique only within one issuer.
type CertificateId = (String, String);

#[derive(Debug)]
pub(super) struct RevocationList {
    /// The flag and its value, for messages.
    source: String,
    path: PathBuf,
    revoked: ArcSwap<BTreeSet<CertificateId>>,
    /// A counter that is incremented after each change of `revoked`.
    generation: AtomicU64,
    /// The file's content at the last poll, or `None` if the file was unreadable. It is kept so that each change is
    /// reported only once.
    last_content: Mutex<Option<Vec<u8>>>,
}

impl RevocationList {
    pub(super) fn open(flag: &str, path: &Path) -> Result<Arc<RevocationList>> {
        let source = format!("{flag} {}", path.display());
        let content = std::fs::read(path).with_context(|| format!("cannot read {source}"))?;
        Ok(Arc::new(RevocationList {
            revoked: ArcSwap::from_pointee(parse(&content).with_context(|| source.clone())?),
            source,
            path: path.to_owned(),
            generation: AtomicU64::new(0),
            last_content: Mutex::new(Some(content)),
        }))
    }

    /// Reads the file again, and returns whether it has changed. After an error, the previous list stays in effect.
    pub(super) fn reload(&self) -> Result<bool> {
        let content = std::fs::read(&self.path);
        let mut last = self.last_content.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_ref() == content.as_ref().ok() {
            return Ok(false);
        }
        *last = content.as_ref().ok().cloned();
        let content = content.with_context(|| format!("cannot read {}", self.source))?;
        let revoked = parse(&content).with_context(|| self.source.clone())?;
        tracing::info!(certificates = revoked.len(), "reloaded {}", self.source);
        self.revoked.store(Arc::new(revoked));
        self.generation.fetch_add(1, Ordering::Release);
        Ok(true)
    }
}

/// Returns a name in a form that ignores case and repeated spaces (RFC 5280, 7.1).
fn normalized(name: &X509Name<'_>) -> String {
    name.to_string().to_lowercase().split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Parses the distinguished names in a sequence of general names.
fn directory_names(sequence: &[u8]) -> Option<Vec<String>> {
    let (mut rest, mut names) = (Any::from_der(sequence).ok()?.1.data, Vec::new());
    while !rest.is_empty() {
        let (after, name) = GeneralName::from_der(rest).ok()?;
        if let GeneralName::DirectoryName(name) = name {
            names.push(normalized(&name));
        }
        rest = after;
    }
    Some(names)
}

fn parse(content: &[u8]) -> Result<BTreeSet<CertificateId>> {
    const INVALID: &str = "the file is not a certificate revocation list: use DER, or PEM with BEGIN X509 CRL blocks";
    let blocks: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&normalize_pem(content)).collect();
    let from_pem: Vec<u8> = blocks.context(INVALID)?.iter().flat_map(|block| block.iter().copied()).collect();
    let mut rest = if from_pem.is_empty() { content } else { &from_pem[..] };
    // Reject an empty file. It is most likely being rewritten, and must not make revoked certificates valid again.
    ensure!(!rest.is_empty(), INVALID);
    let mut revoked = BTreeSet::new();
    while !rest.is_empty() {
        let (after, list) = CertificateRevocationList::from_der(rest).ok().context(INVALID)?;
        let mut issuers = vec![normalized(list.issuer())];
        for entry in list.iter_revoked_certificates() {
            // In an indirect list, an entry can name another issuer for itself and the entries after it (RFC 5280,
            // 5.3.3).
            if let Some(named) =
                entry.extensions().iter().find(|extension| extension.oid.as_bytes() == CERTIFICATE_ISSUER)
            {
                issuers = directory_names(named.value).context(INVALID)?;
            }
            revoked.extend(issuers.iter().map(|issuer| (issuer.clone(), entry.serial().to_str_radix(16))));
        }
        rest = after;
    }
    Ok(revoked)
}

/// Checks the certificates of one connection against a revocation list, and checks them again whenever the list
/// changes.
#[derive(Debug)]
pub(super) struct RevocationCheck {
    list: Arc<RevocationList>,
    chain: Vec<CertificateId>,
    passed_generation: Option<u64>,
}

impl RevocationCheck {
    pub(super) fn new(list: Arc<RevocationList>, chain: &[CertificateDer<'_>]) -> RevocationCheck {
        let parsed = chain.iter().filter_map(|certificate| X509Certificate::from_der(certificate).ok());
        let chain = parsed.map(|(_, parsed)| (normalized(parsed.issuer()), parsed.serial.to_str_radix(16))).collect();
        RevocationCheck { list, chain, passed_generation: None }
    }

    pub(super) fn check(&mut self) -> io::Result<()> {
        let generation = Some(self.list.generation.load(Ordering::Acquire));
        if self.passed_generation != generation {
            let revoked = self.list.revoked.load();
            if let Some((issuer, serial)) = self.chain.iter().find(|id| revoked.contains(*id)) {
                let source = &self.list.source;
                let message =
                    format!("the certificate with serial number {serial} from {issuer:?} is revoked by {source}");
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
            }
            self.passed_generation = generation;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        let length = u8::try_from(content.len()).unwrap();
        [&[tag][..], if length < 0x80 { &[] } else { &[0x81] }, &[length], &content].concat()
    }

    #[test]
    fn an_entry_belongs_to_the_issuer_that_it_or_an_earlier_entry_names() {
        let sequence = |parts: &[&[u8]]| der(0x30, parts);
        let name = |text: &[u8]| sequence(&[&der(0x31, &[&sequence(&[&der(6, &[&[0x55, 4, 3]]), &der(12, &[text])])])]);
        let (time, algorithm) = (der(0x17, &[b"250101000000Z"]), sequence(&[&der(6, &[&[0x2b, 0x65, 0x70]])]));
        let other = der(4, &[&sequence(&[&der(0xa4, &[&name(b"Other  CA")])])]);
        let extensions = sequence(&[&sequence(&[&der(6, &[CERTIFICATE_ISSUER]), &other])]);
        let entry = |serial: u8, extensions: &[u8]| sequence(&[&[2, 1, serial], &time, extensions]);
        let entries = sequence(&[&entry(1, &[]), &entry(2, &extensions), &entry(3, &[])]);
        let signed = sequence(&[&[2, 1, 1], &algorithm, &name(b"SIGNER"), &time, &entries]);
        let revoked = parse(&sequence(&[&signed, &algorithm, &der(3, &[&[0, 0]])])).unwrap();
        let expected = [("cn=signer", "1"), ("cn=other ca", "2"), ("cn=other ca", "3")];
        assert_eq!(revoked, expected.map(|(issuer, serial)| (issuer.to_owned(), serial.to_owned())).into());
    }
}
