//! Secrets, TLS and connection errors.

use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_client::{Client, ClientConfig, Pem};
use quorate_testbed::{TempCa, Testbed};

use crate::version;

pub fn write_secret(dir: &Path, cluster: &Testbed, test_ca: &TempCa, user: &str) {
    let identity = test_ca.issue(user);
    fs::write(dir.join("endpoints"), cluster.endpoints().join(",").replace("https://", "")).unwrap();
    for (name, source) in [("ca.crt", test_ca.ca()), ("tls.crt", identity.cert), ("tls.key", identity.key)] {
        let as_edited = format!("\u{feff}{}", fs::read_to_string(source).unwrap().replace('\n', "\r\n  "));
        fs::write(dir.join(name), as_edited).unwrap();
    }
}

#[tokio::test]
async fn new_endpoints_and_certificates_are_read_from_the_secret() {
    let secret = tempfile::tempdir().unwrap();
    let [old_ca, new_ca] = [(); 2].map(|()| TempCa::generate());
    let [old, new] = [&old_ca, &new_ca].map(|test_ca| Testbed::start_tls(1, test_ca, &[]));
    write_secret(secret.path(), &old, &old_ca, "client");
    let client = Client::connect(ClientConfig::from_secret(secret.path())).await.unwrap();
    client.put("k", "").await.unwrap();
    write_secret(secret.path(), &new, &new_ca, "client");
    drop(old);
    assert_eq!(version(&client, "k").await, 0);
    client.put("k", "").await.unwrap();
}

#[tokio::test]
async fn connection_errors_name_their_cause() {
    let (test_ca, other) = (TempCa::generate(), TempCa::generate());
    let (secure, plain) = (Testbed::start_tls(1, &test_ca, &[]), Testbed::start(1, &[]));
    let (own, foreign) = (test_ca.issue("client"), other.issue("client"));
    let file = |path: &Path| Some(Pem::File(path.to_owned()));
    let good = || ClientConfig {
        ca: file(&test_ca.ca()),
        cert: file(&own.cert),
        key: file(&own.key),
        ..ClientConfig::new(secure.endpoints())
    };
    let at = |url: String| ClientConfig { endpoints: vec![url], ..good() };
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let refusing = tokio::net::TcpSocket::new_v4().unwrap();
    refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let dial_timeout = Duration::from_millis(200);
    for (config, cause) in [
        (at(refusing.local_addr().unwrap().to_string()), "refused"),
        (ClientConfig { dial_timeout, ..at(format!("http://{}", silent.local_addr().unwrap())) }, "no response within"),
        (at(secure.endpoints()[0].replace("https", "http")), "use https://"),
        (at(plain.endpoints()[0].replace("http", "https")), "use http://"),
        (ClientConfig { ca: file(&other.ca()), ..good() }, "check the CA certificate"),
        (ClientConfig { ca: file(&own.key), ..good() }, "client.key: expected"),
        (ClientConfig { server_name: Some("wrong.test".into()), ..good() }, "wrong.test"),
        (ClientConfig { cert: None, key: None, ..good() }, "client certificate"),
        (ClientConfig { cert: file(&foreign.cert), key: file(&foreign.key), ..good() }, "client certificate"),
        (ClientConfig { key: file(&foreign.key), ..good() }, "does not match"),
        (ClientConfig { key: None, ..good() }, "set both"),
        (ClientConfig::from_secret(plain.dir().join("absent")), "absent cannot be read"),
    ] {
        let message = Client::connect(config).await.expect_err(cause).to_string();
        assert!(message.contains(cause), "expected {cause:?} in {message:?}");
    }
    Client::connect(ClientConfig { ca: file(&other.ca()), insecure_skip_verify: true, ..good() }).await.unwrap();
}
