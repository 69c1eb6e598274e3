//! Clusters with separate CAs can run transactions with each other, but have no other access to each other.

use std::collections::HashMap;
use std::path::PathBuf;

use crate::common::{Cluster, until};
use quorate_proto::admin::v1::ConfigureRequest;
use quorate_proto::etcdserverpb as etcd;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::participant_client::ParticipantClient;
use quorate_proto::quorate::v1::transactions_client::TransactionsClient;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType, date_time_ymd};
use tempfile::TempDir;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};

const VALID: i32 = 2099;
const EXPIRED: i32 = 2020;

type CaIssuer = CertifiedIssuer<'static, KeyPair>;

fn test_ca(name: &str) -> CaIssuer {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("an authority")
}

/// A certificate and its key, as PEM.
struct Credentials {
    cert: String,
    key: String,
}

fn issue(by: &CaIssuer, roles: &[&str], last_year: i32) -> Credentials {
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("a name");
    (params.not_before, params.not_after) = (date_time_ymd(2019, 1, 1), date_time_ymd(last_year, 1, 1));
    for role in roles {
        params.subject_alt_names.push(SanType::URI(format!("quorate://{role}").try_into().expect("ASCII")));
    }
    let key = KeyPair::generate().expect("a key");
    let cert = params.signed_by(&key, by).expect("a certificate");
    Credentials { cert: cert.pem(), key: key.serialize_pem() }
}

/// A single-member cluster that trusts only its own CAs.
struct TlsCluster {
    name: &'static str,
    test_ca: CaIssuer,
    cluster: Cluster,
    files: TempDir,
}

impl TlsCluster {
    fn new(name: &'static str) -> TlsCluster {
        let (test_ca, files) = (test_ca(name), tempfile::tempdir().expect("a temporary directory"));
        write_leaves(&files, name, &test_ca);
        std::fs::write(files.path().join("ca.crt"), test_ca.pem()).expect("writable");
        let file = |name: &str| files.path().join(name).display().to_string();
        let mut flags = vec!["--tls-cluster".to_owned(), name.to_owned()];
        for (listener_role, leaf) in [("", "server"), ("peer-", "peer")] {
            flags.extend([format!("--{listener_role}cert-file"), file(&format!("{leaf}.crt"))]);
            flags.extend([format!("--{listener_role}key-file"), file(&format!("{leaf}.key"))]);
            flags.extend([format!("--{listener_role}trusted-ca-file"), file("ca.crt")]);
        }
        flags.extend(["--client-tls-mode=required".to_owned(), "--peer-tls-mode=required".to_owned()]);
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        TlsCluster { name, test_ca, cluster: Cluster::start(1, &flags), files }
    }

    fn url(&self) -> String {
        format!("https://{}", self.cluster.members[0].client_address())
    }

    async fn configure(&self, settings: &HashMap<String, String>) {
        until("the settings are taken", || async {
            let request = ConfigureRequest { settings: settings.clone() };
            self.cluster.members[self.cluster.leader().await].admin().configure(request).await.ok()
        })
        .await;
    }

    /// Connects over TLS with these credentials.
    async fn channel(&self, shown: &Credentials) -> Result<Channel, tonic::transport::Error> {
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(self.test_ca.pem()));
        let tls = tls.identity(Identity::from_pem(&shown.cert, &shown.key));
        Endpoint::from_shared(self.url()).expect("a valid address").tls_config(tls)?.connect().await
    }

    /// Calls `Identify`, which is the first call that a member of another cluster makes.
    async fn identify(&self, shown: &Credentials) -> Result<u64, Status> {
        let channel = self.channel(shown).await.map_err(|error| Status::unauthenticated(error.to_string()))?;
        Ok(ParticipantClient::new(channel).identify(pb::IdentifyRequest {}).await?.into_inner().cluster_id)
    }
}

fn write_leaves(files: &TempDir, name: &str, by: &CaIssuer) {
    for role in ["server", "peer"] {
        let leaf = issue(by, &[&format!("{name}/{role}")], VALID);
        let path = |end: &str| -> PathBuf { files.path().join(format!("{role}.{end}")) };
        std::fs::write(path("crt"), leaf.cert).expect("writable");
        std::fs::write(path("key"), leaf.key).expect("writable");
    }
}

/// Returns the cluster settings that make these clusters each other's transaction participants.
fn known(tls_clusters: &[&TlsCluster]) -> HashMap<String, String> {
    let of = |tls_cluster: &&TlsCluster| {
        let (name, pem) = (tls_cluster.name, tls_cluster.test_ca.pem());
        [
            (format!("participant/{name}"), tls_cluster.url()),
            (format!("participant-tls/{name}"), format!("{name} {pem}")),
        ]
    };
    tls_clusters.iter().flat_map(of).collect()
}

fn put(key: &str) -> etcd::RequestOp {
    let put = etcd::PutRequest { key: key.to_owned().into(), value: "1".into(), ..Default::default() };
    etcd::RequestOp { request: Some(Request::RequestPut(put)) }
}

async fn execute(tls_cluster: &TlsCluster, participants: &[&str]) -> Result<pb::TransactionState, Status> {
    let client = issue(&tls_cluster.test_ca, &[&format!("{}/client", tls_cluster.name)], VALID);
    let share =
        |name: &&str| pb::Share { participant: (*name).to_owned(), compare: vec![], operations: vec![put("x")] };
    let request = pb::ExecuteRequest { shares: participants.iter().map(share).collect(), ..Default::default() };
    let channel = tls_cluster.channel(&client).await.map_err(|error| Status::unauthenticated(error.to_string()))?;
    Ok(TransactionsClient::new(channel).execute(request).await?.into_inner().state())
}

async fn commit(tls_cluster: &TlsCluster, participants: &[&str]) {
    let is_committed =
        || async { (execute(tls_cluster, participants).await.ok()? == pb::TransactionState::Committed).then_some(()) };
    until("a transaction is committed", is_committed).await;
}

#[tokio::test]
async fn members_of_another_cluster_may_only_take_part_in_transactions() {
    let [a, b, untrusted] = ["a-1", "b-1", "c-1"].map(TlsCluster::new);
    let settings = known(&[&a, &b]);
    a.configure(&settings).await;
    b.configure(&settings).await;
    commit(&a, &["a-1", "b-1"]).await;
    commit(&b, &["a-1", "b-1"]).await;

    let member = issue(&a.test_ca, &["a-1/peer"], VALID);
    assert!(b.identify(&member).await.is_ok());
    let channel = b.channel(&member).await.expect("a member of a is let in");
    let code = |answer: Result<(), Status>| answer.expect_err("it is not for members of others").code();
    let range = etcd::RangeRequest { key: "x".into(), ..Default::default() };
    let read = KvClient::new(channel.clone()).range(range).await;
    assert_eq!(code(read.map(drop)), Code::PermissionDenied);
    let listed = TransactionsClient::new(channel.clone()).list(pb::ListTransactionsRequest::default()).await;
    assert_eq!(code(listed.map(drop)), Code::PermissionDenied);

    // Only a certificate from cluster b's own CA grants client access to b.
    let both = issue(&a.test_ca, &["a-1/peer", "b-1/client"], VALID);
    let written = KvClient::new(b.channel(&both).await.expect("a member of a")).put(etcd::PutRequest::default()).await;
    assert_eq!(code(written.map(drop)), Code::PermissionDenied);

    for (who, roles, by, last_year) in [
        ("a client of another cluster", &["a-1/client"][..], &a.test_ca, VALID),
        ("a server of another cluster", &["a-1/server"], &a.test_ca, VALID),
        ("nobody in particular", &[], &a.test_ca, VALID),
        ("a client of b by the word of another", &["b-1/client"], &a.test_ca, VALID),
        ("a member of b by the word of another", &["b-1/peer"], &a.test_ca, VALID),
        ("a member whose certificate has ended", &["a-1/peer"], &a.test_ca, EXPIRED),
        ("a member of a cluster that takes no part", &["c-1/peer"], &untrusted.test_ca, VALID),
        ("a member of a by the word of a stranger", &["a-1/peer"], &untrusted.test_ca, VALID),
    ] {
        assert!(b.identify(&issue(by, roles, last_year)).await.is_err(), "{who} is let in");
    }

    // Configure the address of an untrusted server for cluster b. Cluster a must not accept that server as cluster b.
    let mut wrong = known(&[&a, &b]);
    wrong.insert("participant/b-1".to_owned(), untrusted.url());
    a.configure(&wrong).await;
    assert!(execute(&a, &["a-1", "b-1"]).await.is_err());
    a.configure(&settings).await;
    commit(&a, &["a-1", "b-1"]).await;

    // A removed participant is rejected even on an existing connection.
    let mut heard = ParticipantClient::new(channel);
    heard.identify(pb::IdentifyRequest {}).await.expect("it still takes part");
    b.configure(&HashMap::from([("participant-tls/a-1".to_owned(), String::new())])).await;
    until("a member of a is refused", || {
        let mut heard = heard.clone();
        async move { heard.identify(pb::IdentifyRequest {}).await.err().filter(|s| s.code() == Code::PermissionDenied) }
    })
    .await;
    assert!(b.identify(&member).await.is_err());
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn rotating_one_clusters_ca_does_not_interrupt_transactions() {
    let [a, b] = ["a-1", "b-1"].map(TlsCluster::new);
    let settings = known(&[&a, &b]);
    a.configure(&settings).await;
    b.configure(&settings).await;
    commit(&a, &["a-1", "b-1"]).await;
    let next = test_ca("next");
    let trust = |pem: &str| HashMap::from([("participant-tls/b-1".to_owned(), format!("b-1 {pem}"))]);
    let both = b.test_ca.pem() + &next.pem();
    for tls_cluster in [&a, &b] {
        tls_cluster.configure(&trust(&both)).await;
    }
    // Both the client port and the peer port use this CA, so each file change is logged as two certificate reloads.
    let loads = || b.cluster.log(0).matches("took a new certificate").count();
    let before = loads();
    std::fs::write(b.files.path().join("ca.crt"), &both).expect("writable");
    until("the member trusts both", || async { (loads() >= before + 2).then_some(()) }).await;
    commit(&a, &["a-1", "b-1"]).await;
    write_leaves(&b.files, "b-1", &next);
    until("the member shows the new certificates", || async { (loads() >= before + 4).then_some(()) }).await;
    for tls_cluster in [&a, &b] {
        tls_cluster.configure(&trust(&next.pem())).await;
    }
    commit(&a, &["a-1", "b-1"]).await;
    assert!(a.identify(&issue(&b.test_ca, &["b-1/peer"], VALID)).await.is_err(), "by the old authority");
    a.identify(&issue(&next, &["b-1/peer"], VALID)).await.expect("by the new one");
}
