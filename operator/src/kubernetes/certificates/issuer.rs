//! Generates keys and certificates. Does not access the API server.

use std::collections::BTreeSet;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use quorate_plan::ValidatedCluster;
use quorate_plan::certificates::{CertificateHolder, CertificateInfo};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    SanType,
};

use super::contents::{
    CA, ISSUER, LEAF, PEER, SERVER, SecretData, bundle, canonical, certificate, cross, cross_certificates, crt, ders,
    key, names_in,
};
use super::{CertificateFault, Lifetimes, SKEW_SECONDS, now_seconds};
use crate::kubernetes::render::objects;

/// The number of CA rotations that a client survives if it has read its CA only once, as kube-apiserver does.
const CROSS_CERTIFICATES_MAX: u8 = 3;

/// Issues the certificates of one cluster.
#[derive(Clone, Copy)]
pub(super) struct CertificateIssuer<'a> {
    pub cluster: &'a ValidatedCluster,
    pub lifetimes: Lifetimes,
}

impl CertificateIssuer<'_> {
    pub fn put_ca(&self, data: &mut SecretData, name: &str) -> Result<(), CertificateFault> {
        let mut params = CertificateParams::default();
        let now = now_seconds();
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(|error| format!("cannot generate a key: {error}"))?;
        // Successive CAs need different names, because clients find an issuer by its name.
        let unique = u32::from_be_bytes(pair.public_key_raw().last_chunk().copied().unwrap_or_default());
        params
            .distinguished_name
            .push(DnType::CommonName, format!("quorate {} {unique:08x}", self.cluster.identity.name));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(CROSS_CERTIFICATES_MAX));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        (params.not_before, params.not_after) = validity(now, self.lifetimes.ca, i64::MAX)?;
        let made = params.self_signed(&pair).map_err(|error| format!("cannot create the CA certificate: {error}"))?;
        data.remove(&cross(name));
        if name != ISSUER && allows_intermediates(data) {
            // The current CA also signs its successor. Members present that certificate, so clients that know only this
            // CA trust them.
            let (issuer, by) = signer(data)?;
            (params.not_before, params.not_after) = validity(now, self.lifetimes.ca, by.not_after)?;
            params.use_authority_key_identifier_extension = true;
            let link = params.signed_by(&pair, &issuer).map_err(|error| format!("cannot sign the new CA: {error}"))?;
            let earlier = cross_certificates(data, now).into_iter().take(usize::from(CROSS_CERTIFICATES_MAX) - 1);
            let links = link.pem().into_bytes().into_iter().chain(earlier.flat_map(|pem| pem.0)).collect();
            data.insert(cross(name), ByteString(links));
        }
        data.insert(crt(name), ByteString(made.pem().into_bytes()));
        data.insert(key(name), ByteString(pair.serialize_pem().into_bytes()));
        Ok(())
    }

    /// Issues the certificates for `holder`. Returns the Secret data and the digest of the issuing CA.
    pub fn made(&self, holder: &CertificateHolder, ca: &SecretData) -> Result<(SecretData, String), CertificateFault> {
        self.issue(holder, None, ca)
    }

    /// Issues a client certificate whose common name is the etcd user `login`.
    pub fn for_login(&self, login: &str, ca: &SecretData) -> Result<SecretData, CertificateFault> {
        Ok(self.issue(&CertificateHolder::Client, Some(login), ca)?.0)
    }

    fn issue(
        &self,
        holder: &CertificateHolder,
        common_name: Option<&str>,
        ca: &SecretData,
    ) -> Result<(SecretData, String), CertificateFault> {
        let (issuer, by) = signer(ca)?;
        let mut data = SecretData::from([(CA.to_owned(), ByteString(bundle(ca)))]);
        let leaves: Vec<(&str, &str)> = match holder {
            CertificateHolder::Member(_) => vec![(PEER, "peer"), (SERVER, "server")],
            CertificateHolder::Admin => vec![(LEAF, "admin")],
            CertificateHolder::Client => vec![(LEAF, "client")],
        };
        for (entry, role) in leaves {
            let mut params = self.leaf(holder, role, by.not_after)?;
            params.distinguished_name.push(DnType::CommonName, common_name.unwrap_or(role));
            let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .map_err(|error| format!("cannot generate a key: {error}"))?;
            let made =
                params.signed_by(&pair, &issuer).map_err(|error| format!("cannot sign the certificate: {error}"))?;
            let mut chain = made.pem().into_bytes();
            if entry == SERVER {
                chain.extend(cross_certificates(ca, now_seconds()).into_iter().flat_map(|pem| pem.0));
            }
            data.insert(crt(entry), ByteString(chain));
            data.insert(key(entry), ByteString(pair.serialize_pem().into_bytes()));
        }
        Ok((data, by.sha256))
    }

    /// Returns the names that the spec adds to a member's default names.
    fn extra_names(&self, role: &str) -> &[String] {
        match role {
            "peer" => &self.cluster.tls.peer.extra_names,
            "server" => &self.cluster.tls.client.extra_names,
            _ => &[],
        }
    }

    /// Whether the extra DNS names and IP addresses in a member's certificates are exactly those in the current spec.
    pub fn is_named(&self, holder: &CertificateHolder, secret: &Secret) -> bool {
        let CertificateHolder::Member(record) = holder else { return true };
        let usual = objects::certificate_names(&self.cluster.identity, record);
        let data = secret.data.as_ref();
        [(PEER, "peer"), (SERVER, "server")].into_iter().all(|(entry, role)| {
            let wanted = self.extra_names(role).iter().filter(|name| !usual.contains(name)).cloned();
            let there = data.and_then(|data| data.get(&crt(entry))).map(names_in).unwrap_or_default();
            there.into_iter().filter(|name| !usual.contains(name)).collect::<BTreeSet<_>>()
                == wanted.map(canonical).collect()
        })
    }

    fn leaf(&self, holder: &CertificateHolder, role: &str, end: i64) -> Result<CertificateParams, CertificateFault> {
        let identity = &self.cluster.identity;
        let names = match holder {
            CertificateHolder::Member(record) => {
                let usual = objects::certificate_names(identity, record);
                let extra: Vec<String> =
                    self.extra_names(role).iter().filter(|name| !usual.contains(name)).cloned().collect();
                [usual, extra].concat()
            }
            CertificateHolder::Admin | CertificateHolder::Client => Vec::new(),
        };
        let invalid = |error| format!("invalid subject alternative name: {error}");
        let mut params = CertificateParams::new(names).map_err(invalid)?;
        let uri = objects::role_uri(identity, role);
        params.subject_alt_names.push(SanType::URI(uri.try_into().map_err(invalid)?));
        // RFC 5280 requires the Authority Key Identifier, and strict verifiers such as Python 3.13 enforce it.
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match role {
            "peer" => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            "server" => vec![ExtendedKeyUsagePurpose::ServerAuth],
            _ => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        (params.not_before, params.not_after) = validity(now_seconds(), self.lifetimes.leaf, end)?;
        Ok(params)
    }
}

/// Loads the CA that issues certificates.
fn signer(ca: &SecretData) -> Result<(Issuer<'static, KeyPair>, CertificateInfo), CertificateFault> {
    let by = certificate(ca.get(&crt(ISSUER)).ok_or("the CA certificate is missing")?)
        .ok_or("cannot parse the CA certificate")?;
    let text = |entry: String| {
        let bytes = ca.get(&entry).ok_or_else(|| format!("the CA Secret has no entry {entry}"))?;
        String::from_utf8(bytes.0.clone()).map_err(|_| format!("the CA's {entry} is not PEM"))
    };
    let pair = KeyPair::from_pem(&text(key(ISSUER))?).map_err(|_| "cannot parse the CA's private key")?;
    let issuer = Issuer::from_ca_cert_pem(&text(crt(ISSUER))?, pair).map_err(|_| "cannot parse the CA certificate")?;
    Ok((issuer, by))
}

/// Whether the issuer has not expired and may sign another CA. The CAs of releases before 0.5 may not.
fn allows_intermediates(ca: &SecretData) -> bool {
    let der = ca.get(&crt(ISSUER)).and_then(|pem| ders(&pem.0).into_iter().next()).unwrap_or_default();
    let Ok((_, issuer)) = x509_parser::parse_x509_certificate(&der) else { return false };
    let has_depth = matches!(issuer.basic_constraints(), Ok(Some(basic)) if basic.value.path_len_constraint != Some(0));
    has_depth && issuer.validity().not_after.timestamp() > now_seconds()
}

fn validity(
    now: i64,
    lifetime: i64,
    end: i64,
) -> Result<(time::OffsetDateTime, time::OffsetDateTime), CertificateFault> {
    let at = |seconds| {
        time::OffsetDateTime::from_unix_timestamp(seconds).map_err(|_| "the certificate lifetime is out of range")
    };
    Ok((at(now - SKEW_SECONDS.min(lifetime / 10))?, at(now.saturating_add(lifetime).min(end))?))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_trust::{ServerCheck, ServerVerifier, TrustStore, parse_certificates};
    use rustls::client::danger::ServerCertVerifier;
    use rustls::pki_types::UnixTime;
    use x509_parser::extensions::GeneralName;

    use super::super::contents::{ANNOTATION_ISSUER, NEXT, cas, held_in, identifies_ca, is_owned_by, promote_next};
    use super::*;
    use crate::kubernetes::testing::cluster;

    fn secret(data: SecretData, issuer: &str) -> Secret {
        let mut secret = Secret { data: Some(data), ..Secret::default() };
        secret.metadata.annotations = Some(BTreeMap::from([(ANNOTATION_ISSUER.to_owned(), issuer.to_owned())]));
        secret
    }

    #[test]
    fn certificates_are_signed_by_the_ca_and_have_one_role() {
        let cluster = cluster();
        let issuer = CertificateIssuer { cluster: &cluster, lifetimes: Lifetimes { leaf: 3_000, ca: 9_000 } };
        let mut ca = SecretData::new();
        issuer.put_ca(&mut ca, ISSUER).expect("the CA is created");
        let mut other = SecretData::new();
        issuer.put_ca(&mut other, ISSUER).expect("a second CA is created");
        let root = ders(&ca[&crt(ISSUER)].0).remove(0);
        let (_, root) = x509_parser::parse_x509_certificate(&root).expect("a certificate");
        for (holder, entry, role, hosts) in [
            (CertificateHolder::Member("orders-b7xk2".to_owned()), PEER, "peer", 18),
            (CertificateHolder::Member("orders-b7xk2".to_owned()), SERVER, "server", 18),
            (CertificateHolder::Admin, LEAF, "admin", 0),
            (CertificateHolder::Client, LEAF, "client", 0),
        ] {
            let (data, by) = issuer.made(&holder, &ca).expect("certificates");
            let leaf = ders(&data[&crt(entry)].0).remove(0);
            let (_, leaf) = x509_parser::parse_x509_certificate(&leaf).expect("a certificate");
            assert_eq!(leaf.issuer(), root.subject(), "{holder:?}");
            for certificate in [&root, &leaf] {
                let curve = certificate.public_key().algorithm.parameters().and_then(|any| any.as_oid().ok());
                assert_eq!(curve, Some(x509_parser::oid_registry::OID_EC_P256), "some clients support no other curve");
            }
            assert!(identifies_ca(&secret(data.clone(), &by)), "{holder:?}");
            let names = leaf.subject_alternative_name().expect("readable").expect("there are names").value;
            let uri = format!("quorate://2f1c/{role}");
            let uris: Vec<_> = names.general_names.iter().filter(|n| matches!(n, GeneralName::URI(_))).collect();
            assert_eq!(uris, [&GeneralName::URI(uri.as_str())], "{holder:?}");
            assert_eq!(names.general_names.len() - 1, hosts, "{holder:?}: {:?}", names.general_names);
            let held = held_in(&secret(data, &by), Some(&ca)).expect("the Secret is complete");
            let known = cas(&ca).expect("the CA Secret is complete");
            assert_eq!((held.issuer_sha256, held.trust_sha256), (known.issuer.sha256, known.trust_sha256));
            assert_eq!(held.leaf.not_after - held.leaf.not_before, 3_000 + SKEW_SECONDS);
            // A certificate from another CA is detected even if the annotation names the cluster's CA.
            let foreign = held_in(&secret(issuer.made(&holder, &other).expect("certificates").0, &by), Some(&ca));
            assert_eq!(foreign.expect("the Secret is complete").issuer_sha256, "");
        }
    }

    #[test]
    fn a_client_with_an_earlier_ca_trusts_the_members_after_rotations() {
        let cluster = cluster();
        let issuer = CertificateIssuer { cluster: &cluster, lifetimes: Lifetimes { leaf: 3_000, ca: 9_000 } };
        let (mut ca, mut roots) = (SecretData::new(), Vec::new());
        issuer.put_ca(&mut ca, ISSUER).unwrap();
        for _ in 0..=CROSS_CERTIFICATES_MAX {
            roots.push(ca[&crt(ISSUER)].clone());
            issuer.put_ca(&mut ca, NEXT).unwrap();
            promote_next(&mut ca).unwrap();
        }
        roots.push(ca[&crt(ISSUER)].clone());
        let (data, by) = issuer.made(&CertificateHolder::Member("orders-b7xk2".to_owned()), &ca).unwrap();
        let chain = parse_certificates(&data[&crt(SERVER)].0).unwrap();
        let trusts = |root: &ByteString| {
            let verifier =
                ServerVerifier::new(TrustStore::new(parse_certificates(&root.0).unwrap()).unwrap(), ServerCheck::Full);
            verifier
                .verify_server_cert(&chain[0], &chain[1..], &"orders".try_into().unwrap(), &[], UnixTime::now())
                .is_ok()
        };
        assert_eq!(roots.iter().map(trusts).collect::<Vec<_>>(), [false, true, true, true, true]);
        assert!(identifies_ca(&secret(data, &by)), "the certificate would be issued again and again");
    }

    #[test]
    fn certificates_match_the_current_extra_names() {
        let holder = CertificateHolder::Member("orders-b7xk2".to_owned());
        let lifetimes = Lifetimes { leaf: 3_000, ca: 9_000 };
        let named = |client: &[&str]| {
            let mut cluster = cluster();
            cluster.tls.client.extra_names = client.iter().map(|name| (*name).to_owned()).collect();
            cluster
        };
        let mut ca = SecretData::new();
        CertificateIssuer { cluster: &cluster(), lifetimes }.put_ca(&mut ca, ISSUER).expect("the CA is created");
        // These specs include an extra name that is also a default name, and an IP address in non-canonical form. Such
        // names must not cause the certificate to be reissued endlessly.
        let specs = [
            named(&[]),
            named(&["db.example.com", "*.db.example.com", "192.0.2.7", "2001:db8:0::7", "orders"]),
            named(&["db.example.com"]),
        ];
        for (made, cluster) in specs.iter().enumerate() {
            let (data, by) = CertificateIssuer { cluster, lifetimes }.made(&holder, &ca).expect("certificates");
            let secret = secret(data, &by);
            for (asked, cluster) in specs.iter().enumerate() {
                let is_named = CertificateIssuer { cluster, lifetimes }.is_named(&holder, &secret);
                assert_eq!(is_named, made == asked, "issued for spec {made}, checked against spec {asked}");
            }
            let data = secret.data.expect("the Secret has data");
            let has = |entry: &str| names_in(&data[&crt(entry)]).contains(&"db.example.com".to_owned());
            assert_eq!((has(SERVER), has(PEER)), (made > 0, false));
        }
    }

    #[test]
    fn incomplete_or_malformed_secret_is_ignored() {
        let cluster = cluster();
        let issuer = CertificateIssuer { cluster: &cluster, lifetimes: Lifetimes { leaf: 3_000, ca: 9_000 } };
        let mut ca = SecretData::new();
        assert!(cas(&ca).is_none());
        issuer.put_ca(&mut ca, ISSUER).expect("the CA is created");
        let (data, by) = issuer.made(&CertificateHolder::Member("a".to_owned()), &ca).expect("certificates");
        for entry in data.keys() {
            let mut less = data.clone();
            less.remove(entry);
            assert!(held_in(&secret(less, &by), Some(&ca)).is_none(), "without {entry}");
        }
        let mut broken = data;
        broken.insert(crt(PEER), ByteString(b"-----BEGIN".to_vec()));
        assert!(held_in(&secret(broken, &by), Some(&ca)).is_none());
        ca.insert(crt(NEXT), ByteString(Vec::new()));
        assert!(cas(&ca).is_none(), "a malformed next CA invalidates the Secret");
    }

    #[test]
    fn a_recreated_statefulset_does_not_own_the_old_secret() {
        let (old, new) = (objects::record_owner("a", "uid-1"), objects::record_owner("a", "uid-2"));
        let mut secret = Secret::default();
        secret.metadata.owner_references = Some(vec![old.clone()]);
        assert!(is_owned_by(&secret, Some(&old)) && is_owned_by(&secret, None));
        assert!(!is_owned_by(&secret, Some(&new)), "the old StatefulSet owns the Secret");
        assert!(!is_owned_by(&Secret::default(), Some(&new)), "the Secret has no owner");
    }
}
