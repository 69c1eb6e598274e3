//! The command line of a kube-apiserver that runs on loopback without a Kubernetes cluster.

use std::path::Path;
use std::process::Command;

use quorate_testbed::TestIdentity;

/// Builds the kube-apiserver command. `identity` provides the serving certificate, and its key also signs service account tokens.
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
