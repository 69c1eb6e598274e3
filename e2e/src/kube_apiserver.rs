//! The command line of a kube-apiserver that runs on loopback without a Kubernetes cluster.

use std::path::Path;
use std::process::Command;

use quorate_testbed::{TempCa, TestIdentity};

/// Builds the kube-apiserver command. `identity` provides the serving certificate, and its key also signs service
/// account tokens.
pub fn command(program: &Path, etcd_servers: &str, port: u16, identity: &TestIdentity) -> Command {
    let mut command = Command::new(program);
    command.args([format!("--etcd-servers={etcd_servers}"), format!("--secure-port={port}")]);
    command.args(["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"]);
    command.args(["--service-cluster-ip-range=10.0.0.0/24", "--service-account-issuer=https://localhost"]);
    command.arg("--tls-cert-file").arg(&identity.cert).arg("--tls-private-key-file").arg(&identity.key);
    command.arg("--service-account-key-file").arg(&identity.cert);
    command.arg("--service-account-signing-key-file").arg(&identity.key);
    command
}

/// Makes the server present `client` to its store, and accept that certificate from its own clients. API Priority and
/// Fairness is turned off, because it would limit the concurrency of this single user.
pub fn use_mutual_tls(command: &mut Command, ca: &TempCa, client: &TestIdentity) {
    command.arg("--etcd-certfile").arg(&client.cert).arg("--etcd-keyfile").arg(&client.key);
    command.arg("--etcd-cafile").arg(ca.ca()).arg("--client-ca-file").arg(ca.ca());
    command.arg("--enable-priority-and-fairness=false");
}
