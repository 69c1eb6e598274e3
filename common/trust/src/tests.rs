//! Full handshakes, over TLS 1.2 and 1.3, with the kinds of certificates that OpenSSL's commands produce.

use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, SigningKey,
    date_time_ymd,
};
use rustls::pki_types::{PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};

use super::*;

type TestCa = CertifiedIssuer<'static, KeyPair>;

fn params(common_name: &str, alternative_names: &[&str]) -> CertificateParams {
    let names: Vec<_> = alternative_names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

/// A self-signed certificate that is marked as a CA, as `openssl req -x509` creates it.
fn self_signed(mut params: CertificateParams) -> TestCa {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = match u16::try_from(content.len()).unwrap().to_be_bytes() {
        [0, low @ ..0x80] => vec![low],
        [0, low] => vec![0x81, low],
        [high, low] => vec![0x82, high, low],
    };
    [&[tag][..], &length, &content].concat()
}

/// An X.509 v1 certificate for the common name `db`, as `openssl x509 -req` creates it.
fn signed_version_1(ca: &TestCa, key: &KeyPair, expiry_year: &str) -> CertificateDer<'static> {
    const SEQUENCE: u8 = 0x30;
    const ECDSA_WITH_SHA256: &[u8] = &[0x30, 0x0a, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
    let model = params("db", &[]).signed_by(key, ca).unwrap();
    let model = parse(model.der()).unwrap();
    let time = |year: &str| der(0x18, &[format!("{year}0101000000Z").as_bytes()]);
    let validity = der(SEQUENCE, &[&time("2019"), &time(expiry_year)]);
    let (issuer, subject) = (model.issuer().as_raw(), model.subject().as_raw());
    let signed = der(SEQUENCE, &[&[2, 1, 7], ECDSA_WITH_SHA256, issuer, &validity, subject, model.public_key().raw]);
    let signature = ca.key().sign(&signed).unwrap();
    der(SEQUENCE, &[&signed, ECDSA_WITH_SHA256, &der(3, &[&[0], &signature])]).into()
}

fn identity(certificate: &CertificateDer<'static>, key: &KeyPair) -> Arc<SingleCertAndKey> {
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let key = crate::ring_provider().key_provider.load_private_key(key).unwrap();
    Arc::new(CertifiedKey::new(vec![certificate.clone()], key).into())
}

fn completes(server: ServerConfig, client: ClientConfig, host: &'static str) -> bool {
    let mut server = ServerConnection::new(server.into()).unwrap();
    let mut client = ClientConnection::new(client.into(), host.try_into().unwrap()).unwrap();
    while server.is_handshaking() || client.is_handshaking() {
        let (mut request, mut response) = (Vec::new(), Vec::new());
        client.write_tls(&mut request).unwrap();
        if !request.is_empty() {
            server.read_tls(&mut &request[..]).unwrap();
        }
        if server.process_new_packets().is_err() {
            return false;
        }
        server.write_tls(&mut response).unwrap();
        if !response.is_empty() {
            client.read_tls(&mut &response[..]).unwrap();
        }
        if client.process_new_packets().is_err() {
            return false;
        }
    }
    true
}

/// Returns one letter for each check that accepts the certificate. The letter is the initial of the [`ServerCheck`]
/// variant, except that `W` stands for `FullWithCommonName` and `c` for the client certificate check.
fn accepted_by(trusted: &TestCa, certificate: &CertificateDer<'static>, key: &KeyPair, host: &'static str) -> String {
    use ServerCheck::{ChainOnly, Full, FullWithCommonName};
    let (store, identity) = (TrustStore::new(vec![trusted.der().clone()]).unwrap(), identity(certificate, key));
    let [old, new] = [&rustls::version::TLS12, &rustls::version::TLS13].map(|version| {
        let server = || {
            ServerConfig::builder_with_provider(crate::ring_provider().into())
                .with_protocol_versions(&[version])
                .unwrap()
        };
        let client = |check| {
            let builder = ClientConfig::builder_with_provider(crate::ring_provider().into());
            let verifier = Arc::new(ServerVerifier::new(store.clone(), check));
            builder.with_protocol_versions(&[version]).unwrap().dangerous().with_custom_certificate_verifier(verifier)
        };
        let mut accepted = String::new();
        for (letter, check) in [('F', Full), ('W', FullWithCommonName), ('C', ChainOnly), ('N', ServerCheck::None)] {
            let server = server().with_no_client_auth().with_cert_resolver(identity.clone());
            accepted.extend(completes(server, client(check).with_no_client_auth(), host).then_some(letter));
        }
        let server = server().with_client_cert_verifier(Arc::new(ClientVerifier::new(store.clone())));
        let client = client(ServerCheck::None).with_client_cert_resolver(identity.clone());
        accepted.extend(completes(server.with_cert_resolver(identity.clone()), client, host).then_some('c'));
        accepted
    });
    assert_eq!(old, new, "TLS 1.2 and TLS 1.3 must accept the same certificates");
    new
}

#[test]
fn a_self_signed_certificate_must_be_in_the_store_and_valid_for_its_use() {
    let (mut expired, mut client_only) = (params("db", &["db"]), params("db", &["db"]));
    expired.not_after = date_time_ymd(2020, 1, 1);
    client_only.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    for (case, params, expected) in [
        ("alternative name", params("other", &["db"]), "FWCNc"),
        ("common name only", params("db", &[]), "FWCNc"),
        ("another host", params("db", &["other"]), "CNc"),
        ("expired", expired, "N"),
        ("for clients only", client_only, "Nc"),
    ] {
        let (own, namesake) = (self_signed(params.clone()), self_signed(params));
        assert_eq!(accepted_by(&own, own.der(), own.key(), "db"), expected, "{case}");
        assert_eq!(accepted_by(&namesake, own.der(), own.key(), "db"), "N", "{case}, not in the store");
    }
}

#[test]
fn the_common_name_is_used_only_if_no_alternative_name_is_of_the_same_type_as_the_host() {
    let (ca, key) = (self_signed(params("ca", &[])), KeyPair::generate().unwrap());
    for (common_name, alternative_names, host, expected) in [
        ("other", &["db"][..], "db", "FWCNc"),
        ("DB", &[], "db", "WCNc"),
        ("db", &["10.0.0.1"], "db", "WCNc"),
        ("db", &["other"], "db", "CNc"),
        ("10.0.0.1", &["db"], "10.0.0.1", "WCNc"),
        ("10.0.0.1", &["10.0.0.2"], "10.0.0.1", "CNc"),
        ("*.example.org", &[], "db.example.org", "WCNc"),
        ("*.example.org", &[], "a.db.example.org", "CNc"),
    ] {
        let leaf = params(common_name, alternative_names).signed_by(&key, &ca).unwrap();
        assert_eq!(accepted_by(&ca, leaf.der(), &key, host), expected, "{common_name} {alternative_names:?} {host}");
    }
}

#[test]
fn a_version_1_certificate_needs_a_trusted_signature_and_its_private_key() {
    let (ca, namesake) = (self_signed(params("ca", &[])), self_signed(params("ca", &[])));
    let (key, other_key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let valid = signed_version_1(&ca, &key, "2099");
    assert_eq!(accepted_by(&ca, &valid, &key, "db"), "WCNc");
    assert_eq!(accepted_by(&ca, &valid, &key, "other"), "CNc");
    assert_eq!(accepted_by(&ca, &valid, &other_key, "db"), "");
    assert_eq!(accepted_by(&namesake, &valid, &key, "db"), "N");
    assert_eq!(accepted_by(&ca, &signed_version_1(&ca, &key, "2020"), &key, "db"), "N");
}

#[test]
fn pem_parsing_tolerates_utf16_and_changed_whitespace() {
    let ca = self_signed(params("ca", &[]));
    let pem = ca.pem();
    let utf16: Vec<u8> = format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_be_bytes).collect();
    for edited in [utf16, pem.replace('\n', " \r\n\t").into_bytes(), pem.trim_end().as_bytes().to_vec()] {
        assert_eq!(parse_certificates(&edited.repeat(2)), Some(vec![ca.der().clone(); 2]));
    }
    assert_eq!(parse_certificates(b"no certificate"), None);
    assert_eq!(parse_certificates(&pem.as_bytes()[..100]), None);
}

#[test]
fn a_trusted_certificate_issues_only_what_its_constraints_allow() {
    type Change = fn(&mut CertificateParams);
    let cases: [(Change, &str); 9] = [
        (|ca| ca.is_ca = IsCa::ExplicitNoCa, "N"),
        (|ca| ca.is_ca = IsCa::NoCa, "N"),
        (|ca| ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), "FWCNc"),
        (|ca| ca.not_after = date_time_ymd(2020, 1, 1), "N"),
        (|ca| ca.not_before = date_time_ymd(2099, 1, 1), "N"),
        (|ca| ca.key_usages = vec![rcgen::KeyUsagePurpose::DigitalSignature], "N"),
        (|ca| ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth], "Nc"),
        (|ca| ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth], "FWCN"),
        (|ca| ca.custom_extensions = vec![rcgen::CustomExtension::new_acme_identifier(&[0; 32])], "N"),
    ];
    for (case, (change, expected)) in cases.into_iter().enumerate() {
        let (mut ca, key) = (params("ca", &[]), KeyPair::generate().unwrap());
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut ca);
        let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
        let leaf = params("db", &["db"]).signed_by(&key, &ca).unwrap();
        assert_eq!(accepted_by(&ca, leaf.der(), &key, "db"), expected, "case {case}");
        let version_1 = signed_version_1(&ca, &key, "2099");
        assert_eq!(accepted_by(&ca, &version_1, &key, "db"), expected.replace('F', ""), "case {case}, version 1");
    }
}

#[test]
fn an_expired_root_hides_neither_its_renewed_copy_nor_a_cross_signed_path() {
    let (renewed, other) = (self_signed(params("ca", &[])), self_signed(params("other", &[])));
    let mut copy = params("ca", &[]);
    copy.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let cross = [copy.signed_by(renewed.key(), &other).unwrap().der().clone()];
    copy.not_after = date_time_ymd(2020, 1, 1);
    let expired = copy.self_signed(renewed.key()).unwrap();
    let leaf = params("db", &[]).signed_by(&KeyPair::generate().unwrap(), &renewed).unwrap();
    let verify = |trusted: [&CertificateDer<'static>; 2]| {
        let bundle = vec![vec![0].into(), trusted[0].clone(), trusted[1].clone()];
        TrustStore::default().with_bundle(bundle).verify(leaf.der(), &cross, Purpose::Server, UnixTime::now())
    };
    for valid in [renewed.der(), other.der()] {
        assert_eq!((verify([expired.der(), valid]), verify([valid, expired.der()])), (Ok(()), Ok(())));
    }
    let error = verify([expired.der(), self_signed(params("ca", &[])).der()]).unwrap_err();
    assert!(ChainFault::of(&error).unwrap().to_string().contains("\"CN=ca\" expired"));
}

#[test]
fn the_last_common_name_is_the_user() {
    let mut two = params("root", &[]);
    two.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), "alice");
    assert_eq!(common_name(self_signed(two).der()).unwrap(), "alice");
}
