//! Runs `migrate` against a real etcd that identifies its users by their certificates.

use std::process::{Command, Stdio};

use quorate_testbed::{OwnedProcess, TempCa, Testbed, free_port, tool, wait_for};

use super::{check, shell};

#[test]
#[ignore = "needs etcd: `cargo xtask test tools`"]
fn the_certificate_for_quorate_must_name_a_root_user_of_etcd() {
    // etcd does not trust the CA of Quorate, so it cannot judge Quorate's certificates by itself.
    let (etcd_ca, quorate_ca) = (TempCa::generate(), TempCa::generate());
    let (cluster, server) = (Testbed::start_tls(1, &quorate_ca, &[]), etcd_ca.issue("etcd"));
    let (client, peer) = (format!("https://127.0.0.1:{}", free_port()), format!("http://127.0.0.1:{}", free_port()));
    let mut etcd = Command::new(tool("etcd"));
    etcd.args(["--listen-client-urls", &client, "--advertise-client-urls", &client, "--listen-peer-urls", &peer]);
    etcd.arg("--cert-file").arg(server.cert).arg("--key-file").arg(server.key);
    etcd.arg("--client-cert-auth").arg("--trusted-ca-file").arg(etcd_ca.ca());
    let _etcd = OwnedProcess::spawn(etcd.current_dir(cluster.dir()).stderr(Stdio::null())).expect("etcd starts");
    let flags = |prefix: &str, test_ca: &TempCa, name: &str| {
        let files = test_ca.issue(name);
        let [ca, cert, key] = [test_ca.ca(), files.cert, files.key].map(|path| path.display().to_string());
        format!("--{prefix}cacert {ca} --{prefix}cert {cert} --{prefix}key {key}")
    };
    let old = format!("quoratectl --endpoints {client} {}", flags("", &etcd_ca, "root"));
    wait_for("etcd", || (shell(&cluster, &format!("{old} put k v")).0 == 0).then_some(()));
    let source = format!("--source-endpoints {client} {}", flags("source-", &etcd_ca, "root"));
    let [admin, app, root] =
        ["admin", "app", "root"].map(|name| format!("quoratectl {}", flags("", &quorate_ca, name)));
    let switch = "--switch-command true --drain-timeout 1s";
    let steps = [
        (
            &*format!("{old} user add root --no-password && {old} user add app --no-password && {old} auth enable"),
            0,
            "enabled",
        ),
        (&format!("{admin} migrate check {source}"), 1, "the common name \"admin\", and etcd has no such user"),
        (&format!("{app} migrate {source} {switch}"), 1, "the user \"app\", who does not have that role"),
        (&format!("{root} migrate check {source} 2>&1 | grep -c warning"), 1, "0\n"),
        (&format!("{root} migrate {source} {switch} && {root} migrate back {source} {switch} && echo done"), 0, "done"),
        (&format!("{root} status"), 1, "no follower is keeping it current"),
    ];
    check(&cluster, &steps);
}

#[test]
#[ignore = "needs etcd: `cargo xtask test tools`"]
fn a_write_is_refused_if_etcd_would_ignore_its_guarantee() {
    let cluster = Testbed::start(1, &[]);
    let client = format!("http://127.0.0.1:{}", free_port());
    let peer = format!("http://127.0.0.1:{}", free_port());
    let mut etcd = Command::new(tool("etcd"));
    etcd.args(["--listen-client-urls", &client, "--advertise-client-urls", &client, "--listen-peer-urls", &peer]);
    let _etcd = OwnedProcess::spawn(etcd.current_dir(cluster.dir()).stderr(Stdio::null())).expect("etcd starts");
    let old = format!("quoratectl --endpoints {client}");
    wait_for("etcd", || (shell(&cluster, &format!("{old} put k plain")).0 == 0).then_some(()));
    let refused = [
        format!("{old} put k v --fence l/1@1.2"),
        format!("{old} del k --ack ALL"),
        format!("{old} txn put k=v --request-id 1f.1"),
        format!("quoratectl lock l -- {old} put k v"),
    ];
    for script in &refused {
        check(&cluster, &[(script, 1, "is not a Quorate member")]);
    }
    check(&cluster, &[(&format!("{old} get k --print-value-only"), 0, "plain\n")]);
}
