//! The rules for a certification path that Go enforces and webpki does not.
//!
//! webpki reads only the name, key and name constraints of a trusted certificate, and ignores key usage and policies.

use rustls::pki_types::UnixTime;
use x509_parser::prelude::{GeneralName, X509Certificate, X509Version};

use crate::encoding::{is_understood, parse_strictly};
use crate::fault::ChainFault;
use crate::{names, policies};

/// The side of the connection that presents a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    Client,
    Server,
}

/// Checks a path whose signatures are verified. It starts with the leaf and ends with the trusted certificate.
pub(crate) fn check(path: &[impl AsRef<[u8]>], purpose: Purpose, now: UnixTime) -> Result<(), ChainFault> {
    let path = path.iter().map(|der| parse_strictly(der.as_ref())).collect::<Result<Vec<_>, _>>()?;
    for (depth, certificate) in path.iter().enumerate() {
        check_usable(certificate, now)?;
        check_purpose(certificate, purpose)?;
        if depth > 0 {
            check_issuer(certificate, &path[..depth])?;
        }
    }
    if !policies::are_met(&path[..path.len() - 1]) {
        return Err(ChainFault::new(&path[0], "lacks a certificate policy that its chain requires: reissue it"));
    }
    Ok(())
}

/// Checks what does not depend on the certificate's place in a path.
pub(crate) fn check_usable(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), ChainFault> {
    check_validity(certificate, now)?;
    let unknown = certificate.extensions().iter().find(|extension| extension.critical && !is_understood(extension));
    unknown.map_or(Ok(()), |unknown| {
        let problem = format!("has the unsupported critical extension {}: reissue it without that", unknown.oid);
        Err(ChainFault::new(certificate, problem))
    })
}

pub(crate) fn check_validity(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), ChainFault> {
    let (validity, now) = (certificate.validity(), i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
    if now > validity.not_after.timestamp() {
        Err(ChainFault::new(certificate, format!("expired on {}: renew it", validity.not_after)))
    } else if now < validity.not_before.timestamp() {
        Err(ChainFault::new(certificate, format!("is not valid before {}: check the clock", validity.not_before)))
    } else {
        Ok(())
    }
}

pub(crate) fn check_purpose(certificate: &X509Certificate<'_>, purpose: Purpose) -> Result<(), ChainFault> {
    let Ok(Some(usage)) = certificate.extended_key_usage() else { return Ok(()) };
    let (is_listed, name) = match purpose {
        Purpose::Client => (usage.value.client_auth, "clientAuth"),
        Purpose::Server => (usage.value.server_auth, "serverAuth"),
    };
    if is_listed || usage.value.any {
        return Ok(());
    }
    Err(ChainFault::new(certificate, format!("lacks {name} in its extendedKeyUsage: use a CA that has it")))
}

/// Checks that `issuer` may sign the certificates `below` it, of which the first is the leaf.
pub(crate) fn check_issuer(issuer: &X509Certificate<'_>, below: &[X509Certificate<'_>]) -> Result<(), ChainFault> {
    let refuse = |problem: &str| Err(ChainFault::new(issuer, problem));
    let basic = issuer.basic_constraints().ok().flatten().map(|basic| basic.value);
    // An X.509 v1 certificate cannot have the extension.
    if !basic.map_or(issuer.version() == X509Version::V1, |basic| basic.ca) {
        return refuse("cannot sign certificates, because it lacks basicConstraints CA:TRUE: issue them from a CA");
    }
    if matches!(issuer.key_usage(), Ok(Some(usage)) if usage.value.flags != 0 && !usage.value.key_cert_sign()) {
        return refuse("cannot sign certificates, because its keyUsage lacks keyCertSign: use a CA that has it");
    }
    let intermediates = below.len().saturating_sub(1);
    if let Some(limit) = basic.and_then(|basic| basic.path_len_constraint)
        && intermediates > limit as usize
    {
        return refuse(&format!("allows {limit} intermediate CAs (pathlen), not {intermediates}: shorten the chain"));
    }
    let is_constrained = matches!(issuer.name_constraints(), Ok(Some(_)));
    for certificate in below {
        if certificate.subject().as_raw() == issuer.subject().as_raw()
            && certificate.public_key().raw == issuer.public_key().raw
            && alternative_names(certificate) == alternative_names(issuer)
        {
            return refuse("differs from its copy in the trusted file: put the current certificate in that file");
        }
        if is_constrained
            && let Some(name) = alternative_names(certificate).iter().find(|name| !names::is_comparable(name))
        {
            let problem = format!("has the name {name:?}, which a CA with name constraints cannot issue: remove it");
            return Err(ChainFault::new(certificate, problem));
        }
    }
    Ok(())
}

fn alternative_names<'a>(certificate: &'a X509Certificate<'a>) -> &'a [GeneralName<'a>] {
    certificate.subject_alternative_name().ok().flatten().map_or(&[], |names| &names.value.general_names)
}
