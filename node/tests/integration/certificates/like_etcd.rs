//! Presents generated chains to a member and to etcd, and compares their decisions and the users that they see.

use std::path::Path;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_testbed::{LOOPBACK, Testbed, TestbedMember, initial_cluster, tool};
use quorate_trust::{ServerCheck, ServerVerifier, TrustStore};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tonic::Code;
use tonic::transport::Endpoint;

use super::draft::{Draft, pem};
use super::variations::{Case, generate};

/// Each user may read the key with its own name. Root comes first, because it may read the others too.
const USERS: [&str; 4] = ["root", "alice", "zoë", "42"];
const REFUSED: &str = "(refused)";

/// Returns the user as which the server treats the chain.
async fn identify(port: u16, case: &Case) -> &'static str {
    let provider = quorate_trust::provider();
    let key = provider.key_provider.load_private_key(case.leaf.key.serialize_der().try_into().unwrap()).unwrap();
    let identity = CertifiedKey::new(case.presented.iter().cloned().map(Into::into).collect(), key);
    let mut config = rustls::ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier::new(TrustStore::default(), ServerCheck::None)))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    config.alpn_protocols = vec![b"h2".to_vec()];
    let tls = tokio_rustls::TlsConnector::from(Arc::new(config));
    let connector = tower::service_fn(move |_| {
        let tls = tls.clone();
        async move {
            let socket = tokio::net::TcpStream::connect((LOOPBACK, port)).await?;
            socket.set_nodelay(true)?;
            tls.connect(LOOPBACK.try_into().unwrap(), socket).await.map(TokioIo::new)
        }
    });
    let mut client = KvClient::new(Endpoint::from_static("http://127.0.0.1").connect_with_connector_lazy(connector));
    for user in USERS {
        match client.range(RangeRequest { key: user.into(), serializable: true, ..Default::default() }).await {
            Ok(_) => return user,
            Err(status) if status.code() == Code::PermissionDenied || status.message().contains("name is empty") => {}
            Err(_) => return REFUSED,
        }
    }
    "(no user)"
}

fn start(member: &mut TestbedMember, dir: &Path) {
    let files = [("cert-file", "own.crt"), ("key-file", "own.key"), ("trusted-ca-file", "trusted.crt")];
    let flags = files.map(|(flag, name)| format!("--{flag}={}", dir.join(name).display()));
    member.serves_admin = false;
    member.set_flags(&initial_cluster([&*member]), flags.into_iter().chain(["--client-cert-auth".to_owned()]));
    member.start();
    member.wait_ready();
    let commands = USERS.iter().flat_map(|user| {
        ["user add U --no-password", "role add U", "role grant-permission U read U", "user grant-role U U"]
            .map(|command| command.replace('U', user))
    });
    for command in commands.chain(["auth enable".to_owned()]) {
        let options = "--cacert=own.crt --cert=own.crt --key=own.key --dial-timeout=60s --command-timeout=60s";
        let words = format!("--endpoints={} {options} {command}", member.client_url);
        let output =
            std::process::Command::new(tool("etcdctl")).current_dir(dir).args(words.split(' ')).output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
    }
}

#[tokio::test]
#[ignore = "needs etcd and etcdctl: `cargo xtask test tools`"]
async fn generated_chains_get_the_same_decision_and_user_as_in_etcd() {
    let seed = std::env::var("QUORATE_SEED").map_or(1, |seed| seed.parse().expect("QUORATE_SEED is a number"));
    let (cases, own, mut bed) = (generate(seed), Draft::leaf("root"), Testbed::configure(2, "https", &[]));
    let (dir, certificate) = (bed.dir().to_owned(), pem(&[own.signed_by(&own)]));
    let trusted: String = cases.iter().map(|case| pem(&case.trusted)).chain([certificate.clone()]).collect();
    for (name, text) in [("own.crt", certificate), ("own.key", own.key.serialize_pem()), ("trusted.crt", trusted)] {
        std::fs::write(dir.join(name), text).unwrap();
    }
    bed.members[1].program = tool("etcd");
    bed.members.iter_mut().for_each(|member| start(member, &dir));
    let (mut differences, mut agreed) = (Vec::new(), std::collections::BTreeMap::<_, usize>::new());
    for case in &cases {
        let [ours, etcd] = [0, 1].map(|at| identify(bed.members[at].ports.client, case));
        let (ours, etcd) = tokio::join!(ours, etcd);
        if ours == etcd {
            *agreed.entry(ours).or_default() += 1;
        } else if !(ours == REFUSED && case.may_be_stricter) {
            differences.push(format!("{}: {ours}, but {etcd} in etcd", case.description));
        }
    }
    println!("{} chains, with the same result for {agreed:?}", cases.len());
    assert!(differences.is_empty(), "QUORATE_SEED={seed}: {} differences: {differences:#?}", differences.len());
    assert_eq!(agreed.len(), USERS.len() + 2, "every result must occur");
}
