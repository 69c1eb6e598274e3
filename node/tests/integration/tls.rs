//! TLS between real processes: access by role, certificate rotation under load, and rolling changes of the TLS mode.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::{STEADY_ELECTION_MS, until};
use quorate_proto::admin::v1::admin_client::AdminClient;
use quorate_proto::admin::v1::{StatusRequest, StatusResponse};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_testbed::{TempCa, Testbed, initial_cluster};
use quorate_trust::{ServerCheck, ServerVerifier, TrustStore};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, SanType,
    date_time_ymd,
};
use rustix::process::Signal;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::{HandshakeKind, NamedGroup};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

const CLUSTER: &str = "u-1";
/// The timeout for connections and requests.
/// A timeout that is reached only if a test hangs.
const REQUEST_LIMIT: Duration = Duration::from_secs(60);

// ---- certificates ----------------------------------------------------------------------------------------------

struct CaIssuer(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its key, as PEM.
#[derive(Clone, Default)]
struct Pair {
    cert: String,
    key: String,
}

/// Expiry years for valid and expired certificates.
const VALID: i32 = 2099;
const EXPIRED: i32 = 2020;

impl CaIssuer {
    fn new(name: &str) -> CaIssuer {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CaIssuer(CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA"))
    }

    fn pem(&self) -> String {
        self.0.pem()
    }

    fn issue(&self, role: &str, last_year: i32) -> Pair {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, role);
        params.not_before = date_time_ymd(2019, 1, 1);
        params.not_after = date_time_ymd(last_year, 1, 1);
        params.subject_alt_names.push(SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST)));
        if !role.is_empty() {
            let uri = format!("quorate://{CLUSTER}/{role}");
            params.subject_alt_names.push(SanType::URI(uri.try_into().expect("ASCII")));
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().expect("a key");
        let cert = params.signed_by(&key, &self.0).expect("a certificate");
        Pair { cert: cert.pem(), key: key.serialize_pem() }
    }
}

impl CaIssuer {
    /// A revocation list in PEM format.
    fn revoke(&self, pairs: &[&Pair]) -> String {
        let revoked = |pair: &&Pair| {
            let (_, pem) = x509_parser::pem::parse_x509_pem(pair.cert.as_bytes()).expect("PEM");
            rcgen::RevokedCertParams {
                serial_number: pem.parse_x509().expect("a certificate").raw_serial().to_vec().into(),
                revocation_time: date_time_ymd(2019, 1, 1),
                reason_code: None,
                invalidity_date: None,
            }
        };
        let list = rcgen::CertificateRevocationListParams {
            this_update: date_time_ymd(2019, 1, 1),
            next_update: date_time_ymd(EXPIRED, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: pairs.iter().map(revoked).collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        list.signed_by(&self.0).expect("a list").pem().expect("PEM")
    }
}

// ---- callers ---------------------------------------------------------------------------------------------------

/// Opens a new connection. If `pair` is `None`, the client presents no certificate. If `ca` is `None`, the connection
/// does not use TLS.
async fn channel(port: u16, ca: Option<&str>, pair: Option<&Pair>) -> Result<Channel, tonic::transport::Error> {
    let scheme = if ca.is_some() { "https" } else { "http" };
    let mut endpoint = Endpoint::from_shared(format!("{scheme}://127.0.0.1:{port}")).expect("a valid address");
    if let Some(ca) = ca {
        let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
        if let Some(pair) = pair {
            tls = tls.identity(Identity::from_pem(&pair.cert, &pair.key));
        }
        endpoint = endpoint.tls_config(tls)?;
    }
    endpoint.connect_timeout(REQUEST_LIMIT).connect().await
}

async fn put(port: u16, ca: Option<&str>, pair: Option<&Pair>) -> Result<(), String> {
    let channel = channel(port, ca, pair).await.map_err(|error| format!("{error:?}"))?;
    let request = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
    let answer = tokio::time::timeout(REQUEST_LIMIT, KvClient::new(channel).put(request)).await;
    answer.map_err(|_| "no answer".to_owned())?.map(drop).map_err(|status| format!("{status:?}"))
}

async fn status(port: u16, ca: Option<&str>, pair: Option<&Pair>) -> Result<StatusResponse, String> {
    let channel = channel(port, ca, pair).await.map_err(|error| format!("{error:?}"))?;
    let answer = AdminClient::new(channel).status(StatusRequest {}).await;
    answer.map(tonic::Response::into_inner).map_err(|status| format!("{status:?}"))
}

/// Whether etcdctl can write a key through this endpoint.
fn etcdctl(port: u16, scheme: &str, files: &[(&str, &PathBuf)], limit: &str) -> bool {
    let mut command = Command::new(quorate_testbed::tool("etcdctl"));
    command
        .arg(format!("--endpoints={scheme}://127.0.0.1:{port}"))
        .arg(format!("--dial-timeout={limit}"))
        .arg(format!("--command-timeout={limit}"));
    command.args(files.iter().map(|(flag, file)| format!("--{flag}={}", file.display())));
    command.args(["put", "k", "v"]).stdin(Stdio::null()).output().expect("etcdctl runs").status.success()
}

// ---- members ---------------------------------------------------------------------------------------------------

struct Cluster(Testbed);

impl Cluster {
    /// Configures members with certificates from `test_ca`, without starting them.
    fn new(count: usize, test_ca: &CaIssuer) -> Cluster {
        let cluster = Cluster(Testbed::configure(count, "http", &[]));
        cluster.trust(&test_ca.pem());
        cluster.give_leaves(test_ca);
        cluster
    }

    /// The path of one of a member's PEM files.
    fn file(&self, at: usize, name: &str) -> PathBuf {
        self.0.dir().join(format!("m{at}-{name}"))
    }

    fn give_leaves(&self, test_ca: &CaIssuer) {
        for at in 0..self.0.members.len() {
            for role in ["peer", "server"] {
                let pair = test_ca.issue(role, VALID);
                std::fs::write(self.file(at, &format!("{role}.crt")), pair.cert).expect("writable");
                std::fs::write(self.file(at, &format!("{role}.key")), pair.key).expect("writable");
            }
        }
    }

    fn trust(&self, ca_bundle: &str) {
        (0..self.0.members.len()).for_each(|at| std::fs::write(self.file(at, "ca.crt"), ca_bundle).expect("writable"));
    }

    fn run(&mut self, at: usize, mode: &str) {
        let file = |name: &str| self.file(at, name).display().to_string();
        // Use a long election timeout, so that waiting for a CPU on a busy machine does not start an election.
        let mut flags = vec![format!("--election-timeout={STEADY_ELECTION_MS}"), "--heartbeat-interval=100".to_owned()];
        if mode != "disabled" {
            for (prefix, pair) in [("", "server"), ("peer-", "peer"), ("admin-", "server")] {
                flags.push(format!("--{prefix}cert-file={}", file(&format!("{pair}.crt"))));
                flags.push(format!("--{prefix}key-file={}", file(&format!("{pair}.key"))));
                flags.push(format!("--{prefix}trusted-ca-file={}", file("ca.crt")));
            }
            flags.extend(["client", "peer", "admin"].map(|listener_role| format!("--{listener_role}-tls-mode={mode}")));
            flags.push(format!("--tls-cluster={CLUSTER}"));
            if self.file(at, "additional.crt").exists() {
                flags.push(format!("--additional-client-ca-file={}", file("additional.crt")));
            }
            if self.file(at, "ca.crl").exists() {
                flags.extend(
                    ["client", "peer"].map(|listener_role| format!("--{listener_role}-crl-file={}", file("ca.crl"))),
                );
            }
        }
        let initial = initial_cluster(&self.0.members);
        let member = &mut self.0.members[at];
        member.set_scheme(if mode == "required" { "https" } else { "http" });
        member.set_flags(&initial, flags);
        member.start();
    }

    /// Stops a member gracefully, so that it transfers leadership.
    async fn stop(&mut self, at: usize) {
        let member = &mut self.0.members[at];
        member.signal(Signal::TERM).expect("the member is running");
        let status = until("the member exits", || std::future::ready(member.try_ended().expect("its status"))).await;
        assert!(status.success(), "the member exited with {status}");
    }

    fn log(&self, at: usize) -> String {
        self.0.members[at].log()
    }

    async fn await_ready(&self, at: usize, ca: Option<&str>, admin: &Pair) -> StatusResponse {
        let port = self.0.members[at].ports.admin;
        until("a member is ready", || async {
            status(port, ca, ca.is_some().then_some(admin)).await.ok().filter(|status| status.ready)
        })
        .await
    }

    /// Asserts that no log contains any part of a private key.
    fn assert_no_key_was_logged(&self) {
        for at in 0..self.0.members.len() {
            let log = self.log(at);
            for name in ["peer.key", "server.key"] {
                let key = std::fs::read_to_string(self.file(at, name)).expect("a key");
                let lines: Vec<&str> = key.lines().filter(|line| !line.starts_with("-----")).collect();
                assert!(!lines.is_empty());
                assert!(lines.iter().all(|line| !log.contains(&line[..line.len().min(24)])), "m{at} logged {name}");
            }
            assert!(!log.contains("PRIVATE KEY"), "m{at}");
        }
    }
}

/// The writer's connection settings, which tests change while it runs.
#[derive(Clone, Default)]
struct Access {
    /// Client ports, each with the CA to trust, or `None` for plain text.
    ports: Vec<(u16, Option<String>)>,
    pair: Pair,
}

/// Sends puts sequentially, each on a new connection. If one member fails a put, the next member is tried.
struct Writer {
    access: Arc<Mutex<Access>>,
    is_done: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    task: tokio::task::JoinHandle<Vec<String>>,
}

impl Writer {
    fn start(access: Access) -> Writer {
        let access = Arc::new(Mutex::new(access));
        let (is_done, written): (Arc<AtomicBool>, Arc<AtomicU64>) = Default::default();
        let task = {
            let (access, is_done, written) = (access.clone(), is_done.clone(), written.clone());
            tokio::spawn(async move {
                let mut failures = Vec::new();
                while !is_done.load(Ordering::Relaxed) {
                    let Access { ports, pair } = access.lock().expect("no panic").clone();
                    let mut why = String::new();
                    let mut is_written = false;
                    for (port, ca) in &ports {
                        match put(*port, ca.as_deref(), ca.is_some().then_some(&pair)).await {
                            Ok(()) => is_written = true,
                            Err(error) => why = format!("{why} {port}: {error};"),
                        }
                        if is_written {
                            break;
                        }
                    }
                    if is_written {
                        written.fetch_add(1, Ordering::Relaxed);
                    } else {
                        failures.push(why);
                    }
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                failures
            })
        };
        Writer { access, is_done, written, task }
    }

    fn change(&self, change: impl FnOnce(&mut Access)) {
        change(&mut self.access.lock().expect("no panic"));
    }

    /// Waits until ten more puts have succeeded.
    async fn await_progress(&self) {
        let before = self.written.load(Ordering::Relaxed);
        until("the writer writes", || async { (self.written.load(Ordering::Relaxed) >= before + 10).then_some(()) })
            .await;
    }

    async fn finish(self) -> u64 {
        self.is_done.store(true, Ordering::Relaxed);
        let failures = self.task.await.expect("no panic");
        assert!(failures.is_empty(), "requests failed: {failures:#?}");
        self.written.load(Ordering::Relaxed)
    }
}

#[tokio::test]
async fn each_port_accepts_only_certificates_for_its_role() {
    let (test_ca, other) = (CaIssuer::new("ours"), CaIssuer::new("theirs"));
    let mut cluster = Cluster::new(1, &test_ca);
    cluster.run(0, "required");
    let ca = test_ca.pem();
    let ca = Some(ca.as_str());
    let admin = test_ca.issue("admin", VALID);
    cluster.await_ready(0, ca, &admin).await;
    let (client_port, admin_port, peer_port) =
        (cluster.0.members[0].ports.client, cluster.0.members[0].ports.admin, cluster.0.members[0].ports.peer);

    let client = test_ca.issue("client", VALID);
    put(client_port, ca, Some(&client)).await.expect("a client is served");
    for (what, pair) in [
        ("no certificate", None),
        ("a certificate from another CA", Some(other.issue("client", VALID))),
        ("an expired certificate", Some(test_ca.issue("client", EXPIRED))),
        ("a peer certificate", Some(test_ca.issue("peer", VALID))),
        ("an admin certificate", Some(admin.clone())),
        ("a server certificate", Some(test_ca.issue("server", VALID))),
        ("a certificate without a role", Some(test_ca.issue("", VALID))),
    ] {
        let refused = put(client_port, ca, pair.as_ref()).await;
        assert!(refused.is_err(), "the client port accepted {what}");
    }
    assert!(put(client_port, None, None).await.is_err(), "the client port accepted plain text");
    assert!(
        put(client_port, Some(&other.pem()), Some(&client)).await.is_err(),
        "the client accepted an untrusted server"
    );
    assert!(status(admin_port, ca, Some(&client)).await.is_err(), "the admin port accepted a client certificate");
    assert!(status(admin_port, ca, None).await.is_err(), "the admin port accepted a caller without a certificate");
    // The peer port does not serve gRPC, so a put fails with any certificate. Only the log shows that the role was
    // rejected.
    for (role, pair) in [("client", &client), ("admin", &admin)] {
        assert!(put(peer_port, ca, Some(pair)).await.is_err(), "the peer port accepted the {role} certificate");
        let (found, wanted) = (format!("quorate://{CLUSTER}/{role}"), format!("quorate://{CLUSTER}/peer"));
        until("the rejection is logged", || async {
            cluster.log(0).lines().any(|line| line.contains(&found) && line.contains(&wanted)).then_some(())
        })
        .await;
    }
    assert!(cluster.log(0).contains("plain text, but this port requires TLS"), "{}", cluster.log(0));
    put(client_port, ca, Some(&client)).await.expect("still served");
    cluster.assert_no_key_was_logged();
}

#[tokio::test]
#[ignore = "needs etcdctl: `cargo xtask test tools`"]
async fn etcdctl_is_served_only_with_mutual_tls() {
    let (test_ca, other) = (CaIssuer::new("ours"), CaIssuer::new("theirs"));
    let mut cluster = Cluster::new(1, &test_ca);
    cluster.run(0, "required");
    let (ca, client, client_port) = (test_ca.pem(), test_ca.issue("client", VALID), cluster.0.members[0].ports.client);
    let ca = Some(ca.as_str());
    cluster.await_ready(0, ca, &test_ca.issue("admin", VALID)).await;
    let dir = cluster.0.dir();
    let file = |name: &str, text: &str| {
        std::fs::write(dir.join(name), text).expect("writable");
        dir.join(name)
    };
    let (cert, key) = (file("c.crt", &client.cert), file("c.key", &client.key));
    let (ca_file, wrong) = (file("ca", &test_ca.pem()), file("wrong", &other.pem()));
    let mutual = [("cacert", &ca_file), ("cert", &cert), ("key", &key)];
    assert!(etcdctl(client_port, "https", &mutual, "30s"), "etcdctl is served");
    assert!(!etcdctl(client_port, "https", &mutual[..1], "3s"), "no certificate");
    assert!(!etcdctl(client_port, "https", &[("cacert", &wrong), mutual[1], mutual[2]], "3s"));
    assert!(!etcdctl(client_port, "http", &[], "3s"), "plain text");
    put(client_port, ca, Some(&client)).await.expect("still served");
    cluster.assert_no_key_was_logged();
}

#[tokio::test]
async fn an_additional_ca_admits_clients_without_a_role_to_the_client_port_only() {
    let (test_ca, tenants) = (CaIssuer::new("ours"), CaIssuer::new("tenants"));
    let (ca, mut cluster) = (test_ca.pem(), Cluster::new(1, &test_ca));
    std::fs::write(cluster.file(0, "additional.crt"), tenants.pem()).expect("writable");
    cluster.run(0, "required");
    cluster.await_ready(0, Some(&ca), &test_ca.issue("admin", VALID)).await;
    let ports = &cluster.0.members[0].ports;
    put(ports.client, Some(&ca), Some(&tenants.issue("", VALID))).await.expect("it needs no role");
    put(ports.client, Some(&ca), Some(&test_ca.issue("client", VALID))).await.expect("the cluster's CA still counts");
    for refused in [test_ca.issue("", VALID), tenants.issue("", EXPIRED), CaIssuer::new("tenants").issue("", VALID)] {
        put(ports.client, Some(&ca), Some(&refused)).await.expect_err("the certificate is refused");
    }
    for role in ["", "admin"] {
        status(ports.admin, Some(&ca), Some(&tenants.issue(role, VALID)))
            .await
            .expect_err("the CA is not trusted here");
    }
}

#[tokio::test]
#[ignore = "needs openssl and etcdctl: `cargo xtask test tools`"]
async fn members_and_clients_can_use_p521_keys() {
    serves_with_key_and_sha512("P-521");
}

#[tokio::test]
#[ignore = "needs openssl and etcdctl: `cargo xtask test tools`"]
async fn certificates_on_the_smaller_curves_can_be_signed_with_sha512() {
    serves_with_key_and_sha512("P-256");
    serves_with_key_and_sha512("P-384");
}

fn serves_with_key_and_sha512(curve: &str) {
    let mut cluster = Cluster::new(1, &CaIssuer::new("unused"));
    let [cert, key, client_cert, client_key] =
        ["ca.crt", "ca.key", "user.crt", "user.key"].map(|name| cluster.file(0, &format!("{curve}-{name}")));
    let request = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:{curve} -sha512 -nodes -addext subjectAltName=IP:127.0.0.1"
    );
    let make = |cert: &Path, key: &Path, more: &str| {
        let mut openssl = Command::new("openssl");
        let made =
            openssl.args(request.split(' ').chain(more.split(' '))).arg("-out").arg(cert).arg("-keyout").arg(key);
        assert!(made.output().expect("openssl runs").status.success());
    };
    make(&cert, &key, "-subj /CN=a");
    let issuer = format!("-CA {} -CAkey {}", cert.display(), key.display());
    make(&client_cert, &client_key, &format!("-subj /CN=b -addext basicConstraints=critical,CA:FALSE {issuer}"));
    let flags = [("cert-file", &cert), ("key-file", &key), ("trusted-ca-file", &cert)];
    let initial = initial_cluster(&cluster.0.members);
    let member = &mut cluster.0.members[0];
    member.client_url = member.client_url.replacen("http", "https", 1);
    member.set_flags(&initial, flags.map(|(flag, path)| format!("--{flag}={}", path.display())));
    member.start();
    member.wait_ready();
    for (own_cert, own_key) in [(&cert, &key), (&client_cert, &client_key)] {
        assert!(etcdctl(
            member.ports.client,
            "https",
            &[("cacert", &cert), ("cert", own_cert), ("key", own_key)],
            "30s"
        ));
    }
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn leaf_and_ca_rotation_causes_no_failed_requests() {
    let (old, new) = (CaIssuer::new("old"), CaIssuer::new("new"));
    let mut cluster = Cluster::new(3, &old);
    (0..3).for_each(|at| cluster.run(at, "required"));
    let mut admin = old.issue("admin", VALID);
    let (old_ca, new_ca) = (old.pem(), new.pem());
    let both = format!("{old_ca}{new_ca}");
    for at in 0..3 {
        cluster.await_ready(at, Some(&old_ca), &admin).await;
    }
    let ports = |ca: &str| cluster.0.members.iter().map(|m| (m.ports.client, Some(ca.to_owned()))).collect::<Vec<_>>();
    let writer = Writer::start(Access { ports: ports(&old_ca), pair: old.issue("client", VALID) });
    writer.await_progress().await;

    let mut reported = Vec::new();
    for at in 0..3 {
        reported.push(cluster.await_ready(at, Some(&old_ca), &admin).await.tls);
    }
    // Waits until `is_new` returns true for every listener of every member. `is_new` receives the listener's current
    // TLS status and its previous TLS status.
    async fn await_reload(
        cluster: &Cluster,
        ca: &str,
        admin: &Pair,
        reported: &mut [Vec<quorate_proto::admin::v1::TlsPlane>],
        is_new: impl Fn(&quorate_proto::admin::v1::TlsPlane, &quorate_proto::admin::v1::TlsPlane) -> bool,
    ) {
        for (member, reported) in cluster.0.members.iter().zip(reported) {
            *reported = until("new files are in use", || async {
                let now = status(member.ports.admin, Some(ca), Some(admin)).await.ok()?.tls;
                now.iter().zip(reported.iter()).all(|(now, was)| is_new(now, was)).then_some(now)
            })
            .await;
        }
    }
    let leaf = |now: &quorate_proto::admin::v1::TlsPlane, was: &quorate_proto::admin::v1::TlsPlane| {
        now.leaf_sha256 != was.leaf_sha256
    };
    let trust = |now: &quorate_proto::admin::v1::TlsPlane, was: &quorate_proto::admin::v1::TlsPlane| {
        now.trust_sha256 != was.trust_sha256
    };

    cluster.give_leaves(&old);
    await_reload(&cluster, &old_ca, &admin, &mut reported, leaf).await;
    writer.await_progress().await;

    // A key that does not match the certificate is ignored, and the current certificate stays in use.
    let good = cluster.file(0, "server.key");
    let key = std::fs::read_to_string(&good).expect("a key");
    std::fs::write(&good, old.issue("server", VALID).key).expect("writable");
    until("a warning", || async { cluster.log(0).contains("keeping the certificate in use").then_some(()) }).await;
    writer.await_progress().await;
    std::fs::write(&good, key).expect("writable");

    cluster.trust(&both);
    await_reload(&cluster, &old_ca, &admin, &mut reported, trust).await;
    writer.change(|access| access.ports.iter_mut().for_each(|(_, ca)| *ca = Some(both.clone())));
    writer.await_progress().await;
    cluster.give_leaves(&new);
    await_reload(&cluster, &both, &admin, &mut reported, leaf).await;
    writer.change(|access| access.pair = new.issue("client", VALID));
    admin = new.issue("admin", VALID);
    writer.await_progress().await;
    cluster.trust(&new_ca);
    await_reload(&cluster, &new_ca, &admin, &mut reported, trust).await;
    writer.change(|access| access.ports.iter_mut().for_each(|(_, ca)| *ca = Some(new_ca.clone())));
    writer.await_progress().await;
    assert!(put(cluster.0.members[1].ports.client, Some(&new_ca), Some(&old.issue("client", VALID))).await.is_err());

    // Restart each member, so that all peer connections are reestablished with only the new CA.
    for at in 0..3 {
        cluster.stop(at).await;
        cluster.run(at, "required");
        cluster.await_ready(at, Some(&new_ca), &admin).await;
        writer.await_progress().await;
    }
    assert!(writer.finish().await > 50);
    cluster.assert_no_key_was_logged();
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn enabling_and_disabling_tls_member_by_member_causes_no_failed_requests() {
    let test_ca = CaIssuer::new("ours");
    let ca = test_ca.pem();
    let admin = test_ca.issue("admin", VALID);
    let mut cluster = Cluster::new(3, &test_ca);
    (0..3).for_each(|at| cluster.run(at, "disabled"));
    for at in 0..3 {
        cluster.await_ready(at, None, &admin).await;
    }
    let ports = cluster.0.members.iter().map(|member| (member.ports.client, None)).collect();
    let writer = Writer::start(Access { ports, pair: test_ca.issue("client", VALID) });
    for mode in ["preferred", "required", "preferred", "disabled"] {
        for at in 0..3 {
            // Make the clients use TLS or plain text, whichever the member accepts both before and after its restart.
            let by = (mode == "required" || cluster.log(at).contains("tls=\"required\"")).then_some(ca.as_str());
            let by = if mode == "disabled" { None } else { by };
            writer.change(|access| access.ports[at].1 = by.map(str::to_owned));
            cluster.stop(at).await;
            cluster.run(at, mode);
            cluster.await_ready(at, by, &admin).await;
            writer.await_progress().await;
        }
    }
    assert!(writer.finish().await > 100);
    for at in 0..3 {
        let log = cluster.log(at);
        assert!(log.contains("serving clients"), "{log}");
    }
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_revoked_certificate_is_refused_and_its_open_connections_are_closed() {
    let test_ca = CaIssuer::new("ca");
    let (ca, mut cluster) = (test_ca.pem(), Cluster::new(2, &test_ca));
    let [good, early, late, admin] = ["client", "client", "client", "admin"].map(|role| test_ca.issue(role, VALID));
    for at in 0..2 {
        std::fs::write(cluster.file(at, "ca.crl"), test_ca.revoke(&[&early])).expect("writable");
        cluster.run(at, "required");
    }
    cluster.await_ready(0, Some(&ca), &admin).await;
    let (port, list) = (cluster.0.members[0].ports.client, cluster.file(0, "ca.crl"));
    let logged = async |words: &str| until(words, || async { cluster.log(0).contains(words).then_some(()) }).await;
    put(port, Some(&ca), Some(&early)).await.expect_err("the certificate is revoked");
    logged("is revoked by --client-crl-file").await;

    let mut open = KvClient::new(channel(port, Some(&ca), Some(&late)).await.expect("the certificate is valid"));
    let request =
        quorate_proto::etcdserverpb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    open.range(request.clone()).await.expect("the certificate is valid");
    std::fs::write(&list, test_ca.revoke(&[&early]) + &test_ca.revoke(&[&late])).expect("writable");
    until("the open connection is closed", || async { open.clone().range(request.clone()).await.err() }).await;

    std::fs::write(&list, "").expect("writable");
    logged("keeping the revocation list in use").await;
    put(port, Some(&ca), Some(&late)).await.expect_err("an empty file does not lift a revocation");
    until("another certificate is served", || async { put(port, Some(&ca), Some(&good)).await.ok() }).await;

    let peer =
        Pair { cert: std::fs::read_to_string(cluster.file(1, "peer.crt")).expect("readable"), ..Pair::default() };
    std::fs::write(&list, test_ca.revoke(&[&peer])).expect("writable");
    logged("is revoked by --peer-crl-file").await;
}

#[tokio::test]
async fn clients_connect_to_unix_sockets_with_and_without_tls() {
    use quorate_client::{Client, ClientConfig, Pem};
    let test_ca = CaIssuer::new("ca");
    let mut cluster = Cluster::new(1, &test_ca);
    let [plain, secured, ca, cert, key] =
        ["plain.sock", "tls.sock", "ca.crt", "server.crt", "server.key"].map(|name| cluster.file(0, name));
    let urls = [format!("unix://{}", plain.display()), format!("unixs://{}", secured.display())];
    let flags = [
        format!("--listen-client-urls={}", urls.join(",")),
        format!("--cert-file={}", cert.display()),
        format!("--key-file={}", key.display()),
        "--audit-log-level=writes".to_owned(),
    ];
    let initial = initial_cluster(&cluster.0.members);
    cluster.0.members[0].set_flags(&initial, flags);
    cluster.0.members[0].start();
    for url in urls {
        let mut config = ClientConfig::new([url]);
        (config.ca, config.server_name) = (Some(Pem::File(ca.clone())), Some("127.0.0.1".to_owned()));
        until("a put succeeds", || async { Client::connect(config.clone()).await.ok()?.put("k", "v").await.ok() })
            .await;
    }
    cluster.stop(0).await;
    assert!(!plain.exists() && !secured.exists(), "the member deletes its socket files");
    assert!(
        cluster.log(0).contains(&format!("pid={}\"", std::process::id())),
        "the audit log names the client process"
    );
}

/// Offers `groups` with a key share for the first. Returns the negotiated group, and whether the member asked for
/// another key share.
async fn key_exchange(port: u16, groups: &[&'static dyn SupportedKxGroup]) -> (Option<NamedGroup>, bool) {
    let provider = CryptoProvider { kx_groups: groups.to_vec(), ..quorate_trust::provider() };
    let config = rustls::ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .expect("the provider supports them")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier::new(TrustStore::default(), ServerCheck::None)))
        .with_no_client_auth();
    let socket = tokio::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.expect("connects");
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let stream = connector.connect(Ipv4Addr::LOCALHOST.into(), socket).await.expect("a handshake");
    let connection = stream.get_ref().1;
    let group = connection.negotiated_key_exchange_group().map(SupportedKxGroup::name);
    (group, connection.handshake_kind() == Some(HandshakeKind::FullWithHelloRetryRequest))
}

#[tokio::test]
async fn every_listener_accepts_the_first_key_share_of_a_client() {
    let test_ca = TempCa::generate();
    let (own, trusted) = (test_ca.issue("server"), test_ca.ca());
    let mut flags = Vec::new();
    for listener in ["peer", "admin"] {
        flags.push(format!("--{listener}-tls-mode=preferred"));
        for (flag, path) in [("cert-file", &own.cert), ("key-file", &own.key), ("trusted-ca-file", &trusted)] {
            flags.push(format!("--{listener}-{flag}={}", path.display()));
        }
    }
    let bed = Testbed::start_tls(1, &test_ca, &Vec::from_iter(flags.iter().map(String::as_str)));
    let ports = &bed.members[0].ports;
    for port in [ports.client, ports.peer, ports.admin] {
        for groups in [
            &[X25519, SECP256R1, SECP384R1][..],
            &[SECP384R1, X25519],
            &[SECP256R1, SECP384R1],
            &[SECP384R1],
            &[SECP256R1],
        ] {
            assert_eq!(key_exchange(port, groups).await, (Some(groups[0].name()), false), "{groups:?}");
        }
        let of_own_programs = quorate_trust::provider().kx_groups;
        assert_eq!(key_exchange(port, &of_own_programs).await, (Some(NamedGroup::X25519), false));
    }
}
