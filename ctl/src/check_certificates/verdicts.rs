//! Decides whether a certificate meets the trust policy.

use quorate_trust::{ChainFault, Purpose, TrustEffect, TrustStore};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};

/// The use of a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Holder {
    Client,
    Server,
    Peer,
}

impl Holder {
    pub fn name(self) -> &'static str {
        match self {
            Holder::Client => "client",
            Holder::Server => "server",
            Holder::Peer => "peer",
        }
    }
}

#[derive(Debug)]
pub(super) enum CertificateVerdict {
    Accepted,
    Note(String),
    Failed(String),
    Unchecked(String),
}

impl CertificateVerdict {
    pub fn passes(&self) -> bool {
        matches!(self, CertificateVerdict::Accepted | CertificateVerdict::Note(_))
    }

    pub fn name_and_message(&self) -> (&'static str, &str) {
        match self {
            CertificateVerdict::Accepted => ("ok", ""),
            CertificateVerdict::Note(message) => ("note", message),
            CertificateVerdict::Failed(message) => ("failed", message),
            CertificateVerdict::Unchecked(message) => ("unchecked", message),
        }
    }

    pub fn of_trusted(effect: TrustEffect) -> CertificateVerdict {
        match effect {
            TrustEffect::Issuer => CertificateVerdict::Accepted,
            TrustEffect::Individual(fault) => CertificateVerdict::Note(format!("trusted only for its holder; {fault}")),
            TrustEffect::Superseded(_) => CertificateVerdict::Note(
                "has no effect, and the file has a valid CA of the same name: remove this certificate".into(),
            ),
            TrustEffect::Unusable(fault) => {
                CertificateVerdict::Failed(format!("{fault}, or remove it if it is not in use"))
            }
        }
    }

    pub fn of_chain(
        chain: &[CertificateDer<'_>],
        holder: Holder,
        trusted: &TrustStore,
        now: UnixTime,
    ) -> CertificateVerdict {
        let Some((leaf, intermediates)) = chain.split_first() else {
            return CertificateVerdict::Failed("no certificate".into());
        };
        let (purposes, flag): (&[Purpose], _) = match holder {
            Holder::Client => (&[Purpose::Client], "--client-cacert"),
            Holder::Server => (&[Purpose::Server], "--cacert"),
            Holder::Peer => (&[Purpose::Server, Purpose::Client], "--peer-cacert"),
        };
        match purposes.iter().try_for_each(|purpose| trusted.verify(leaf, intermediates, *purpose, now)) {
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
                CertificateVerdict::Failed(format!("no trusted CA has signed the certificate: name its CA with {flag}"))
            }
            Err(error) => CertificateVerdict::Failed(
                ChainFault::of(&error).map_or_else(|| error.to_string(), ToString::to_string),
            ),
            Ok(()) => CertificateVerdict::Accepted,
        }
    }
}
