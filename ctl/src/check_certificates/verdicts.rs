//! Decides whether a certificate works with this release.

use quorate_trust::{ChainFault, Purpose, TrustEffect, TrustStore, common_name, former_common_name};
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
pub(super) enum Verdict {
    Accepted,
    Note(String),
    Failed(String),
    Unchecked(String),
}

impl Verdict {
    pub fn passes(&self) -> bool {
        matches!(self, Verdict::Accepted | Verdict::Note(_))
    }

    pub fn name_and_message(&self) -> (&'static str, &str) {
        match self {
            Verdict::Accepted => ("ok", ""),
            Verdict::Note(message) => ("note", message),
            Verdict::Failed(message) => ("failed", message),
            Verdict::Unchecked(message) => ("unchecked", message),
        }
    }

    pub fn of_trusted(effect: TrustEffect) -> Verdict {
        match effect {
            TrustEffect::Issuer => Verdict::Accepted,
            TrustEffect::Individual(fault) => Verdict::Note(format!("trusted only for its holder; {fault}")),
            TrustEffect::Superseded(fault) => {
                Verdict::Note(format!("the file has a valid CA of the same name; {fault}"))
            }
            TrustEffect::Unusable(fault) => Verdict::Failed(format!("{fault}, or remove it if it is not in use")),
        }
    }

    pub fn of_chain(chain: &[CertificateDer<'_>], holder: Holder, trusted: &TrustStore, now: UnixTime) -> Verdict {
        let Some((leaf, intermediates)) = chain.split_first() else { return Verdict::Failed("no certificate".into()) };
        let (purposes, flag): (&[Purpose], _) = match holder {
            Holder::Client => (&[Purpose::Client], "--client-cacert"),
            Holder::Server => (&[Purpose::Server], "--cacert"),
            Holder::Peer => (&[Purpose::Server, Purpose::Client], "--peer-cacert"),
        };
        let [before, after] = [former_common_name(leaf), common_name(leaf)].map(Option::unwrap_or_default);
        match purposes.iter().try_for_each(|purpose| trusted.verify(leaf, intermediates, *purpose, now)) {
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
                Verdict::Failed(format!("no trusted CA has signed the certificate: name its CA with {flag}"))
            }
            Err(error) => {
                Verdict::Failed(ChainFault::of(&error).map_or_else(|| error.to_string(), ToString::to_string))
            }
            Ok(()) if holder != Holder::Server && before != after => Verdict::Failed(format!(
                "the name is {after:?}, but {before:?} in releases before 0.6: reissue it with one common name in UTF-8"
            )),
            Ok(()) => Verdict::Accepted,
        }
    }
}
