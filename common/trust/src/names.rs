//! Decodes the names in a certificate, and checks their syntax.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Class, Tag};
use x509_parser::prelude::{AttributeTypeAndValue, GeneralName};

use crate::parse;

/// The last common name of the certificate's subject, which members and etcd use as the user name.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    text(parse(certificate)?.subject().iter_common_name().last()?)
}

/// Decodes an attribute of a subject or issuer. Returns `None` for a type or character that Go refuses.
pub(crate) fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    if value.class() != Class::Universal || value.header.is_constructed() {
        return None;
    }
    let bytes = value.data;
    let latin1 =
        |allows: fn(&u8) -> bool| bytes.iter().all(allows).then(|| bytes.iter().copied().map(char::from).collect());
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::PrintableString => latin1(|byte| byte.is_ascii_alphanumeric() || b" &'()*+,-./:=?".contains(byte)),
        Tag::NumericString => latin1(|byte| byte.is_ascii_digit() || *byte == b' '),
        Tag::Ia5String => latin1(u8::is_ascii),
        Tag::T61String => latin1(|_| true),
        Tag::BmpString => {
            let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else { return None };
            let character = |unit: &[u8; 2]| match u16::from_be_bytes(*unit) {
                0xfdd0..=0xfdef | 0xfffe.. => None,
                unit => char::from_u32(unit.into()),
            };
            units.iter().map(character).collect()
        }
        _ => None,
    }
}

/// Whether the name is a DNS name, email address, URI or IP address. Go ignores the other types.
pub(crate) fn has_known_type(name: &GeneralName<'_>) -> bool {
    use GeneralName::{DNSName, IPAddress, Invalid, RFC822Name, URI};
    matches!(name, DNSName(_) | RFC822Name(_) | URI(_) | IPAddress(_) | Invalid(Tag(1 | 2 | 6), _))
}

pub(crate) fn is_valid_alternative_name(name: &GeneralName<'_>) -> bool {
    match name {
        GeneralName::DNSName(name) | GeneralName::RFC822Name(name) => name.is_ascii(),
        GeneralName::URI(uri) => uri_host(uri).is_some(),
        GeneralName::IPAddress(address) => matches!(address.len(), 4 | 16),
        other => !has_known_type(other),
    }
}

/// Whether an alternative name can be compared with name constraints. Below a CA that has constraints of any type,
/// every name must be comparable.
pub(crate) fn is_comparable(name: &GeneralName<'_>) -> bool {
    match name {
        GeneralName::DNSName(name) => is_domain(name),
        GeneralName::RFC822Name(address) => is_mailbox(address),
        GeneralName::URI(uri) => uri_host(uri).is_some_and(|host| {
            !host.is_empty() && is_domain(host) && !host.starts_with('[') && host.parse::<IpAddr>().is_err()
        }),
        _ => true,
    }
}

pub(crate) fn is_valid_constraint(name: &GeneralName<'_>) -> bool {
    let is_suffix = |name: &str| name != "." && is_domain(name.strip_prefix('.').unwrap_or(name));
    match name {
        GeneralName::RFC822Name(address) if address.contains('@') => is_mailbox(address),
        GeneralName::DNSName(name) | GeneralName::RFC822Name(name) => is_suffix(name),
        GeneralName::URI(host) => is_suffix(host) && host.parse::<IpAddr>().is_err(),
        GeneralName::IPAddress(range) => {
            let mask = range[range.len() / 2..].iter().flat_map(|byte| (0..8).rev().map(move |bit| (byte >> bit) & 1));
            matches!(range.len(), 8 | 32) && mask.skip_while(|bit| *bit == 1).all(|bit| bit == 0)
        }
        other => !has_known_type(other),
    }
}

fn is_domain(name: &str) -> bool {
    name.is_empty() || (name.bytes().all(|byte| byte.is_ascii_graphic()) && !name.split('.').any(str::is_empty))
}

fn is_mailbox(address: &str) -> bool {
    let Some((local, domain)) = address.rsplit_once('@') else { return false };
    let is_quoted = local.len() > 1 && local.starts_with('"') && local.ends_with('"');
    let is_plain = !local.is_empty() && is_domain(local) && !local.contains(|c| "\"(),:;<>[]".contains(c));
    (is_quoted || is_plain) && is_domain(domain)
}

/// The host of a URI, which is empty for a URI such as `urn:a`. Returns `None` if the URI is malformed.
fn uri_host(uri: &str) -> Option<&str> {
    if uri.starts_with(':') || uri.bytes().any(|byte| !(b' '..=b'~').contains(&byte)) {
        return None;
    }
    let hierarchy = uri.split(['?', '#']).next()?;
    let Some(rest) = hierarchy.split_once(':').and_then(|(_, rest)| rest.strip_prefix("//")) else { return Some("") };
    let address = rest.split('/').next()?.rsplit('@').next()?;
    let (host, port) = address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, ""));
    let is_escape = |after: &str| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let is_valid = is_domain(address)
        && !host.contains(|c| "\\^`{|}".contains(c))
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && rest.split('%').skip(1).all(is_escape);
    is_valid.then_some(host)
}
