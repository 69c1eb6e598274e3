//! Finds the certificates of a trusted file that have less effect than their presence suggests.

use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::X509Certificate;

use crate::encoding::parse_strictly;
use crate::fault::ChainFault;
use crate::store::TrustStore;
use crate::{parse, path};

/// The effect of a certificate in a trusted file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TrustEffect {
    /// It admits its holder, and the certificates that it has signed.
    Issuer,
    /// It admits only its holder.
    Individual(ChainFault),
    /// It has no effect, but the file has a usable CA with the same subject.
    Superseded(ChainFault),
    /// It has no effect.
    Unusable(ChainFault),
}

impl TrustStore {
    /// The effect of each certificate, in the order of the file.
    pub fn review(&self, now: UnixTime) -> Vec<TrustEffect> {
        let is_superseded = |old: X509Certificate<'_>| {
            let mut others = self.certificates.iter().filter_map(|other| usable(other, now).ok());
            others.any(|new| new.subject().as_raw() == old.subject().as_raw() && path::check_issuer(&new, &[]).is_ok())
        };
        let effect = |der| match usable(der, now) {
            Ok(parsed) => path::check_issuer(&parsed, &[]).err().map_or(TrustEffect::Issuer, TrustEffect::Individual),
            Err(fault) if parse(der).is_some_and(is_superseded) => TrustEffect::Superseded(fault),
            Err(fault) => TrustEffect::Unusable(fault),
        };
        self.certificates.iter().map(effect).collect()
    }
}

fn usable<'a>(der: &'a CertificateDer<'_>, now: UnixTime) -> Result<X509Certificate<'a>, ChainFault> {
    let certificate = parse_strictly(der)?;
    path::check_usable(&certificate, now)?;
    Ok(certificate)
}
