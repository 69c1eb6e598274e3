//! Refuses the malformed certificates and the critical extensions that Go refuses.

use std::collections::BTreeSet;

use x509_parser::prelude::{FromDer, GeneralName, NameConstraints, ParsedExtension, X509Certificate, X509Extension};

use crate::fault::ChainFault;
use crate::names::{has_known_type, is_valid_alternative_name, is_valid_constraint, text};

pub(crate) fn parse_strictly(der: &[u8]) -> Result<X509Certificate<'_>, ChainFault> {
    let Ok(([], certificate)) = X509Certificate::from_der(der) else { return Err(ChainFault::unreadable()) };
    match defect(&certificate) {
        Some(defect) => Err(ChainFault::new(&certificate, format!("has {defect}: reissue it"))),
        None => Ok(certificate),
    }
}

fn defect(certificate: &X509Certificate<'_>) -> Option<String> {
    if matches!(certificate.raw_serial(), [] | [0x80..=0xff, ..] | [0, 0..0x80, ..]) {
        return Some("a negative or malformed serial number".to_owned());
    }
    if certificate.signature_algorithm != certificate.tbs_certificate.signature {
        return Some("two different signature algorithms".to_owned());
    }
    let mut attributes = certificate.subject().iter_attributes().chain(certificate.issuer().iter_attributes());
    if attributes.any(|attribute| text(attribute).is_none()) {
        return Some("an invalid string in its subject or issuer".to_owned());
    }
    let mut seen = BTreeSet::new();
    let invalid = certificate.extensions().iter().find(|one| !seen.insert(one.oid.as_bytes()) || !is_valid(one))?;
    Some(format!("a repeated or malformed extension {}", invalid.oid))
}

fn is_valid(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.iter().all(is_valid_alternative_name),
        ParsedExtension::NameConstraints(constraints) => {
            subtrees(constraints).next().is_some() && subtrees(constraints).all(is_valid_constraint)
        }
        ParsedExtension::CertificatePolicies(policies) => {
            policies.iter().map(|policy| policy.policy_id.as_bytes()).collect::<BTreeSet<_>>().len() == policies.len()
        }
        ParsedExtension::SubjectKeyIdentifier(_)
        | ParsedExtension::AuthorityKeyIdentifier(_)
        | ParsedExtension::AuthorityInfoAccess(_) => !extension.critical,
        // These identifiers are those of the extensions that this function and `is_understood` name.
        ParsedExtension::ParseError { .. } => !matches!(
            extension.oid.as_bytes(),
            [0x55, 29, 14 | 15 | 17 | 19 | 30..=33 | 35..=37 | 54] | [0x2b, 6, 1, 5, 5, 7, 1, 1]
        ),
        _ => true,
    }
}

/// Whether the extension may be marked as critical.
pub(crate) fn is_understood(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.iter().any(has_known_type),
        ParsedExtension::NameConstraints(constraints) => subtrees(constraints).all(has_known_type),
        ParsedExtension::BasicConstraints(_)
        | ParsedExtension::KeyUsage(_)
        | ParsedExtension::ExtendedKeyUsage(_)
        | ParsedExtension::CRLDistributionPoints(_)
        | ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::PolicyMappings(_)
        | ParsedExtension::PolicyConstraints(_)
        | ParsedExtension::InhibitAnyPolicy(_) => true,
        _ => false,
    }
}

fn subtrees<'a>(constraints: &'a NameConstraints<'a>) -> impl Iterator<Item = &'a GeneralName<'a>> {
    constraints.permitted_subtrees.iter().chain(&constraints.excluded_subtrees).flatten().map(|subtree| &subtree.base)
}
