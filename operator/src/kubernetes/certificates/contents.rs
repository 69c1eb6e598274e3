//! Entry names of the certificate Secrets, and functions that parse the entries. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::ResourceExt;
use quorate_plan::certificates::{CertificateInfo, ClusterCas, IssuedCertificate};
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER;

/// The names of the entries in a certificate Secret. A member has two certificates: `peer` for other members, and
/// `server` for clients and the operator.
pub(super) const CA: &str = "ca.crt";
pub(super) const PEER: &str = "peer";
pub(super) const SERVER: &str = "server";
/// The base name of a certificate and its key, as in Secrets of type kubernetes.io/tls.
pub(super) const LEAF: &str = "tls";
pub(super) const ISSUER: &str = "issuer";
pub(super) const NEXT: &str = "next";
pub(super) const PREVIOUS: &str = "previous";
/// The annotation on certificate Secrets that holds the SHA-256 of the issuing CA.
pub(super) const ANNOTATION_ISSUER: &str = "quorate.dev/issuer";

pub(super) type SecretData = BTreeMap<String, ByteString>;

pub(super) fn crt(name: &str) -> String {
    format!("{name}.crt")
}

pub(super) fn key(name: &str) -> String {
    format!("{name}.key")
}

/// The entry with the certificates that link the CA `name` to its predecessors, newest first.
pub(super) fn cross(name: &str) -> String {
    format!("{name}-cross.crt")
}

/// Makes the next CA the issuer. Returns `None` if an entry is missing.
pub(super) fn promote_next(ca: &mut SecretData) -> Option<()> {
    let old = ca.remove(&crt(ISSUER))?;
    ca.insert(crt(PREVIOUS), old);
    for part in [crt, key] {
        let next = ca.remove(&part(NEXT))?;
        ca.insert(part(ISSUER), next);
    }
    ca.remove(&cross(ISSUER));
    if let Some(links) = ca.remove(&cross(NEXT)) {
        ca.insert(cross(ISSUER), links);
    }
    Some(())
}

/// Returns the PEM of each cross-certificate that leads from the issuer to an earlier CA, as far as those are valid at
/// `until`.
pub(super) fn cross_certificates(ca: &SecretData, until: i64) -> Vec<ByteString> {
    const END: &str = "-----END CERTIFICATE-----\n";
    let text = ca.get(&cross(ISSUER)).map(|pem| String::from_utf8_lossy(&pem.0)).unwrap_or_default();
    let all = text.split_inclusive(END).map(|pem| ByteString(pem.into()));
    all.take_while(|pem| certificate(pem).is_some_and(|link| link.not_after >= until)).collect()
}

/// Concatenates the PEM of all trusted CAs, in the order of the fields of `ClusterCas`.
pub(super) fn bundle(ca: &SecretData) -> Vec<u8> {
    [ISSUER, NEXT, PREVIOUS].iter().filter_map(|name| ca.get(&crt(name))).flat_map(|pem| pem.0.clone()).collect()
}

fn sha256<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    parts.into_iter().for_each(|part| context.update(part));
    context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes the certificates in a PEM text to DER.
pub(super) fn ders(pem: &[u8]) -> Vec<Vec<u8>> {
    let all = x509_parser::pem::Pem::iter_from_buffer(pem).filter_map(Result::ok);
    all.filter(|one| one.label == "CERTIFICATE").map(|one| one.contents).collect()
}

/// Computes the digest of a trust bundle in the same way as members do for `TlsPlane::trust_sha256`.
pub(super) fn trust_sha256(pem: &[u8]) -> String {
    let all = ders(pem);
    sha256(all.iter().map(Vec::as_slice))
}

pub(super) fn certificate(pem: &ByteString) -> Option<CertificateInfo> {
    let der = ders(&pem.0).into_iter().next()?;
    let (_, parsed) = x509_parser::parse_x509_certificate(&der).ok()?;
    let validity = parsed.validity();
    Some(CertificateInfo {
        sha256: sha256([der.as_slice()]),
        not_before: validity.not_before.timestamp(),
        not_after: validity.not_after.timestamp(),
    })
}

/// Whether the leaf certificates have an Authority Key Identifier. Certificates that release 0.1 issued do not.
pub(super) fn identifies_ca(secret: &Secret) -> bool {
    let leaves = [LEAF, PEER, SERVER].into_iter().filter_map(|entry| secret.data.as_ref()?.get(&crt(entry)));
    leaves.flat_map(|pem| ders(&pem.0)).all(|der| {
        x509_parser::parse_x509_certificate(&der)
            .is_ok_and(|(_, leaf)| leaf.extensions().iter().any(|e| e.oid == OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER))
    })
}

/// Normalizes an IP address for comparison. DNS names are returned unchanged.
pub(super) fn canonical(name: String) -> String {
    name.parse::<IpAddr>().map_or(name, |address| address.to_string())
}

/// Returns the DNS names and IP addresses among a certificate's subject alternative names.
pub(super) fn names_in(pem: &ByteString) -> Vec<String> {
    let Some(der) = ders(&pem.0).into_iter().next() else { return Vec::new() };
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(&der) else { return Vec::new() };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return Vec::new() };
    let text = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|address| address.to_string())
        }
        _ => None,
    };
    names.value.general_names.iter().filter_map(text).collect()
}

pub(super) fn cas(data: &SecretData) -> Option<ClusterCas> {
    let one = |name: &str| data.get(&crt(name)).map(certificate);
    data.get(&key(ISSUER))?;
    Some(ClusterCas {
        issuer: one(ISSUER)??,
        next: match one(NEXT) {
            Some(next) => Some(next?),
            None => None,
        },
        previous: match one(PREVIOUS) {
            Some(previous) => Some(previous?),
            None => None,
        },
        trust_sha256: trust_sha256(&bundle(data)),
    })
}

/// Whether the CA `ca` signed `leaf`.
pub(super) fn is_by(leaf: &ByteString, ca: &ByteString) -> bool {
    let (leaves, cas) = (ders(&leaf.0), ders(&ca.0));
    let (Some(leaf), Some(ca)) = (leaves.first(), cas.first()) else { return false };
    let parsed = (x509_parser::parse_x509_certificate(leaf), x509_parser::parse_x509_certificate(ca));
    let (Ok((_, leaf)), Ok((_, ca))) = parsed else { return false };
    leaf.issuer().as_raw() == ca.subject().as_raw() && leaf.verify_signature(Some(ca.public_key())).is_ok()
}

/// Merges the operator's metadata into the metadata of the existing Secret. Third-party labels and annotations are
/// kept, because controllers that copy Secrets select them by annotation. The resource version is also kept, so that
/// the write fails if the Secret has changed.
pub(super) fn merge_metadata(own: ObjectMeta, before: Option<&Secret>) -> ObjectMeta {
    let Some(mut kept) = before.map(|secret| secret.metadata.clone()) else { return own };
    kept.labels.get_or_insert_default().extend(own.labels.unwrap_or_default());
    kept.annotations.get_or_insert_default().extend(own.annotations.unwrap_or_default());
    kept.owner_references = own.owner_references;
    kept
}

/// Returns whether `owner` owns the Secret. This is false after a member's StatefulSet is recreated under the same
/// name. The certificates must then be reissued, because the old Secret would either never be deleted or be garbage
/// collected with the old StatefulSet.
pub(super) fn is_owned_by(secret: &Secret, owner: Option<&OwnerReference>) -> bool {
    owner.is_none_or(|owner| secret.owner_references().iter().any(|known| known.uid == owner.uid))
}

/// Parses the certificate Secret of a member, a client or the operator. Returns `None` if an entry is missing or
/// malformed.
pub(super) fn held_in(secret: &Secret, ca: Option<&SecretData>) -> Option<IssuedCertificate> {
    let data = secret.data.as_ref()?;
    let entries: &[&str] = if data.contains_key(&crt(LEAF)) { &[LEAF] } else { &[PEER, SERVER] };
    let leaves: Option<Vec<CertificateInfo>> =
        entries.iter().map(|entry| data.get(&key(entry)).and_then(|_| certificate(data.get(&crt(entry))?))).collect();
    let leaves = leaves?;
    let claimed = secret.annotations().get(ANNOTATION_ISSUER).cloned();
    // Verify the signatures instead of trusting the issuer annotation, which stays unchanged if another writer replaces
    // the Secret's data.
    let issuer = ca.and_then(|ca| ca.get(&crt(ISSUER)));
    let is_own = issuer.is_some_and(|by| entries.iter().all(|e| data.get(&crt(e)).is_some_and(|leaf| is_by(leaf, by))));
    Some(IssuedCertificate {
        leaf_sha256s: leaves.iter().map(|leaf| leaf.sha256.clone()).collect::<BTreeSet<_>>(),
        leaf: leaves.into_iter().min_by_key(|leaf| leaf.not_after)?,
        issuer_sha256: claimed.filter(|_| is_own).unwrap_or_default(),
        trust_sha256: trust_sha256(&data.get(CA)?.0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_keeps_third_party_labels_and_annotations() {
        let meta = |text: serde_json::Value| serde_json::from_value::<ObjectMeta>(text).expect("metadata");
        let before = meta(serde_json::json!({
            "name": "orders-client-tls", "resourceVersion": "7", "labels": {"team": "shop", "quorate.dev/cluster": "old"},
            "annotations": {"reflector.v1.k8s.emberstack.com/reflection-allowed": "true", ANNOTATION_ISSUER: "a1"},
        }));
        let own = || {
            meta(serde_json::json!({
                "name": "orders-client-tls", "labels": {"quorate.dev/cluster": "orders"}, "annotations": {ANNOTATION_ISSUER: "b2"},
            }))
        };
        let kept = merge_metadata(own(), Some(&Secret { metadata: before, ..Secret::default() }));
        let wanted = meta(serde_json::json!({
            "name": "orders-client-tls", "resourceVersion": "7", "labels": {"team": "shop", "quorate.dev/cluster": "orders"},
            "annotations": {"reflector.v1.k8s.emberstack.com/reflection-allowed": "true", ANNOTATION_ISSUER: "b2"},
        }));
        assert_eq!(kept, wanted);
        assert_eq!(merge_metadata(own(), None), own());
    }
}
