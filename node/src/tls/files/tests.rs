//! Tests full TLS handshakes with the kinds of certificates that users create when they follow tutorials.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, SanType,
    SigningKey, date_time_ymd,
};
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use rustls::{ClientConnection, ServerConnection, SignatureScheme};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::super::roles::Role;
use super::super::{TlsArgs, Version};
use super::*;

type TestIssuer = CertifiedIssuer<'static, KeyPair>;

/// Returns a CA certificate that can also serve as a leaf, as `openssl req -x509 -addext subjectAltName=…` creates it.
fn new_ca(name: &str) -> TestIssuer {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.subject_alt_names.push(SanType::IpAddress([127, 0, 0, 1].into()));
    CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA")
}

/// Loads the certificate as a member's client listener would.
fn loaded(cert: &str, key: &KeyPair, trusted: &TestIssuer, args: &TlsArgs) -> Result<Loaded> {
    let content = Content {
        cert: cert.as_bytes().to_vec(),
        key: key.serialize_pem().into_bytes(),
        trusted: Some(trusted.pem().into_bytes()),
        additional: None,
    };
    let paths = Paths { prefix: "", cert: "c".into(), key: "k".into(), trusted: Some("t".into()), additional: None };
    let rule = Rule { role: Role::Client, cluster: None, common_names: Vec::new(), participants: None };
    load(&content, &paths, &rule, &TlsProtocols::with_clients(args)?)
}

fn handshake(server: &Loaded, client: Arc<ClientConfig>) -> Result<(), rustls::Error> {
    let mut server = ServerConnection::new(server.server.clone())?;
    let mut client = ClientConnection::new(client, "127.0.0.1".try_into().expect("an address"))?;
    while server.is_handshaking() || client.is_handshaking() {
        let mut sent = Vec::new();
        client.write_tls(&mut sent).expect("writing to a Vec succeeds");
        server.read_tls(&mut &sent[..]).expect("reading from a slice succeeds");
        server.process_new_packets()?;
        let mut sent = Vec::new();
        server.write_tls(&mut sent).expect("writing to a Vec succeeds");
        client.read_tls(&mut &sent[..]).expect("reading from a slice succeeds");
        client.process_new_packets()?;
    }
    Ok(())
}

fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = u16::try_from(content.len()).expect("a short certificate").to_be_bytes();
    [&[tag, 0x82][..], &length, &content].concat()
}

/// Builds an X.509 v1 certificate, as `openssl x509 -req` does when it is given no extensions.
fn version_1(issuer: &TestIssuer, key: &KeyPair, last_year: &str) -> CertificateDer<'static> {
    const SEQUENCE: u8 = 0x30;
    const ECDSA_WITH_SHA256: &[u8] = &[0x30, 0x0a, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "client");
    let model = params.signed_by(key, issuer).expect("a certificate");
    let (_, model) = X509Certificate::from_der(model.der()).expect("the certificate parses");
    let time = |year: &str| der(0x18, &[format!("{year}0101000000Z").as_bytes()]);
    let validity = der(SEQUENCE, &[&time("2019"), &time(last_year)]);
    let (issued_by, subject) = (model.issuer().as_raw(), model.subject().as_raw());
    let signed = der(SEQUENCE, &[&[2, 1, 7], ECDSA_WITH_SHA256, issued_by, &validity, subject, model.public_key().raw]);
    let signature = issuer.key().sign(&signed).expect("a signature");
    der(SEQUENCE, &[&signed, ECDSA_WITH_SHA256, &der(3, &[&[0], &signature])]).into()
}

/// A client certificate resolver that presents its certificate without validating it first, as TLS clients in other
/// languages do.
#[derive(Debug)]
struct Shows(Arc<CertifiedKey>);

impl ResolvesClientCert for Shows {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.clone())
    }
    fn has_certs(&self) -> bool {
        true
    }
}

#[test]
fn self_signed_and_v1_certificates_need_a_directly_trusted_ca() {
    let (ours, theirs) = (new_ca("ours"), new_ca("theirs"));
    let member =
        loaded(&ours.pem(), ours.key(), &ours, &TlsArgs::default()).expect("the CA certificate loads as a leaf");
    let dialling = member.client.clone().expect("CAs are configured");
    handshake(&member, dialling.clone()).expect("both sides can present the CA certificate");

    let untrusted = loaded(&theirs.pem(), theirs.key(), &ours, &TlsArgs::default()).expect("valid files");
    let untrusted_client = untrusted.client.clone().expect("CAs are configured");
    assert!(handshake(&member, untrusted_client).is_err(), "an untrusted client is rejected");
    assert!(handshake(&untrusted, dialling.clone()).is_err(), "an untrusted server is rejected");

    let key = KeyPair::generate().expect("a key");
    let shown = |certificate: CertificateDer<'static>, key: &KeyPair| {
        let key = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
        let key = rustls::crypto::ring::sign::any_supported_type(&key).expect("a supported key type");
        let mut client = ClientConfig::clone(&dialling);
        client.client_auth_cert_resolver = Arc::new(Shows(Arc::new(CertifiedKey::new(vec![certificate], key))));
        handshake(&member, Arc::new(client))
    };
    shown(version_1(&ours, &key, "2099"), &key).expect("v1 signed by the trusted CA");
    assert!(shown(version_1(&theirs, &key, "2099"), &key).is_err(), "v1 signed by an untrusted CA");
    assert!(shown(version_1(&ours, &key, "2020"), &key).is_err(), "version 1, expired");
    let other = KeyPair::generate().expect("a key");
    assert!(shown(version_1(&ours, &key, "2099"), &other).is_err(), "v1 with the wrong private key");

    // A matching issuer name is not enough: the signature must verify.
    let same_name_ca = new_ca("ours");
    assert!(shown(version_1(&same_name_ca, &key, "2099"), &key).is_err(), "v1 signed by another CA with the same name");
    let mut params = CertificateParams::default();
    params.not_after = date_time_ymd(2099, 1, 1);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.subject_alt_names.push(SanType::IpAddress([127, 0, 0, 1].into()));
    let server_only = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a certificate");
    let trusting = loaded(&ours.pem(), ours.key(), &server_only, &TlsArgs::default()).expect("valid files");
    let mut client = ClientConfig::clone(&dialling);
    let signing = PrivateKeyDer::try_from(server_only.key().serialize_der()).expect("a key");
    let signing = rustls::crypto::ring::sign::any_supported_type(&signing).expect("a supported key type");
    let chain = vec![server_only.der().clone()];
    client.client_auth_cert_resolver = Arc::new(Shows(Arc::new(CertifiedKey::new(chain, signing))));
    assert!(handshake(&trusting, Arc::new(client)).is_err(), "a trusted certificate that is for servers only");
}

#[test]
fn tls_1_2_is_accepted_unless_flags_exclude_it() {
    let ours = new_ca("ours");
    let with = |oldest, newest, suites: &[&str]| TlsArgs {
        tls_min_version: oldest,
        tls_max_version: newest,
        cipher_suites: suites.iter().map(|suite| (*suite).to_owned()).collect(),
        ..TlsArgs::default()
    };
    let load = |args: &TlsArgs| loaded(&ours.pem(), ours.key(), &ours, args);
    let suite = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    let old = load(&with(None, Some(Version::Tls12), &[suite])).expect("valid").client.expect("authorities");
    handshake(&load(&TlsArgs::default()).expect("valid"), old.clone())
        .expect("TLS 1.2 is accepted by default, as in etcd");
    let both = load(&with(Some(Version::Tls12), None, &[suite, "TLS_RSA_WITH_AES_128_CBC_SHA"])).expect("valid");
    handshake(&both, old.clone()).expect("TLS 1.2 is accepted when configured");
    for args in [with(Some(Version::Tls13), None, &[]), with(None, None, &["TLS_AES_128_GCM_SHA256"])] {
        assert!(
            handshake(&load(&args).expect("valid"), old.clone()).is_err(),
            "only TLS 1.3 should be accepted: {args:?}"
        );
    }
    for (args, words) in [
        (with(Some(Version::Tls13), Some(Version::Tls12), &[]), "--tls-max-version"),
        (with(Some(Version::Tls12), None, &["TLS_RSA_WITH_AES_128_CBC_SHA"]), suite),
    ] {
        let error = load(&args).err().expect("refused").to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn reformatted_pem_files_load_the_same_certificates() {
    let (ours, other) = (new_ca("ours"), new_ca("other"));
    let paths =
        Paths { prefix: "peer-", cert: "c".into(), key: "k".into(), trusted: Some("t".into()), additional: None };
    let rule = Rule { role: Role::Peer, cluster: None, common_names: Vec::new(), participants: None };
    let hashes = |content: &Content| {
        load(content, &paths, &rule, &TlsProtocols::newest(false))
            .map(|loaded| (loaded.leaf_sha256, loaded.trust_sha256))
    };
    let edited = |edit: fn(String) -> Vec<u8>| Content {
        cert: edit(ours.pem()),
        key: edit(ours.key().serialize_pem()),
        additional: None,
        trusted: Some([edit(other.pem()), edit(ours.pem())].concat()),
    };
    let plain = edited(String::into_bytes);
    let edits: [fn(String) -> Vec<u8>; 6] = [
        |pem| format!("\u{feff}{pem}").into(),
        |pem| format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |pem| pem.replace('\n', "\r\n").into(),
        |pem| pem.replace('\n', " \n\t").into(),
        |pem| pem.trim_end().into(),
        |pem| [b"# Z\xfcrich\nBag Attributes\n", pem.as_bytes()].concat(),
    ];
    for (at, edit) in edits.into_iter().enumerate() {
        assert_eq!(hashes(&edited(edit)).expect("valid"), hashes(&plain).expect("valid"), "edit {at}");
    }
    let error = hashes(&Content { key: plain.cert.clone(), ..plain }).expect_err("no key").to_string();
    assert!(error.starts_with("--peer-key-file k "), "{error}");
}
