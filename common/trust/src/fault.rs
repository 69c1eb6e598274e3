//! The error for a chain whose signatures are valid, but which breaks a rule of this crate.

use std::fmt;
use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError};
use x509_parser::prelude::X509Certificate;

/// Names a certificate, the rule that it breaks and the remedy.
#[derive(Clone, PartialEq, Eq)]
pub struct ChainFault(String);

impl ChainFault {
    pub(crate) fn new(certificate: &X509Certificate<'_>, problem: impl fmt::Display) -> ChainFault {
        // The other side of the connection chooses the subject, so limit and escape it.
        let subject: String = certificate.subject().to_string().chars().take(200).collect();
        ChainFault(format!("the certificate {subject:?} {problem}"))
    }

    pub(crate) fn unreadable() -> ChainFault {
        ChainFault("a certificate of the chain is not valid DER: remove or reissue it".to_owned())
    }

    /// The fault that caused a verification error, if any.
    pub fn of(error: &Error) -> Option<&ChainFault> {
        match error {
            Error::InvalidCertificate(CertificateError::Other(OtherError(cause))) => cause.downcast_ref(),
            _ => None,
        }
    }
}

impl From<ChainFault> for Error {
    fn from(fault: ChainFault) -> Error {
        CertificateError::Other(OtherError(Arc::new(fault))).into()
    }
}

impl fmt::Display for ChainFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

// rustls shows users the `Debug` form of a verifier's error.
impl fmt::Debug for ChainFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ChainFault {}
