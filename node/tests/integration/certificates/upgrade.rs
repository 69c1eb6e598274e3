//! `quoratectl check-certificates`, and the check that stops a rolling update.

use std::process::Command;

use quorate_testbed::{ManualExample, Testbed, program, wait_for};

use super::draft::{Draft, UTF8, common_name, pem};
use crate::manual::output_of;

/// Writes `NAME.crt`.
fn write(bed: &Testbed, name: &str, certificates: &[Vec<u8>]) {
    std::fs::write(bed.dir().join(format!("{name}.crt")), pem(certificates)).unwrap();
}

/// Starts three members. Only the last has a peer certificate from the CA `old`, which has expired in `expired.crt`.
/// `renewed.crt` has both copies of that CA. The members trust the latter, as older releases trust the former.
fn start(flags: &[&str]) -> Testbed {
    let (mut bed, ca, old) = (Testbed::configure(3, "http", flags), Draft::ca("ca"), Draft::ca("old"));
    let cas = [&ca, &Draft { years: [2019, 2020], ..old.clone() }, &old].map(|ca| ca.signed_by(ca));
    write(&bed, "expired", &cas[..2]);
    write(&bed, "renewed", &cas);
    let mut two = Draft::leaf("alice");
    two.subject.push(common_name(UTF8, b"root"));
    write(&bed, "two", &[two.signed_by(&ca)]);
    for (at, issuer) in [&ca, &ca, &old].into_iter().enumerate() {
        let (leaf, dir) = (Draft::leaf("peer"), bed.dir().display().to_string());
        write(&bed, &at.to_string(), &[leaf.signed_by(issuer)]);
        std::fs::write(format!("{dir}/{at}.key"), leaf.key.serialize_pem()).unwrap();
        bed.members[at].flags.extend([
            "--peer-tls-mode=required".to_owned(),
            format!("--peer-cert-file={dir}/{at}.crt"),
            format!("--peer-key-file={dir}/{at}.key"),
            format!("--peer-trusted-ca-file={dir}/renewed.crt"),
        ]);
    }
    bed.launch()
}

fn restart(bed: &mut Testbed, at: usize, trusted: &str) {
    let flag = format!("--peer-trusted-ca-file={}", bed.dir().join(trusted).display());
    let member = &mut bed.members[at];
    member.kill();
    *member.flags.last_mut().unwrap() = flag;
    member.start();
}

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn the_command_finds_each_certificate_that_stops_working() {
    let mut bed = start(&[]);
    let (dir, endpoint) = (bed.dir().to_owned(), bed.endpoints().remove(0));
    let peer = bed.members[2].peer_url.replacen("http", "https", 1);
    let check = |arguments: &str, status: i32, expected: &str| {
        let mut command = Command::new(program("quoratectl"));
        command.current_dir(&dir).args(["check-certificates", "--dial-timeout=60s", "--endpoints", &endpoint]);
        let output = command.args(arguments.split(' ')).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(status) && text.contains(expected), "{arguments}: {text}");
    };
    check("--peer-cacert renewed.crt", 0, &format!("ok         peer    {peer}"));
    check("--peer-cacert expired.crt", 1, &format!("{peer}\n  the certificate \"CN=old\" expired"));
    check("--offline --cacert expired.crt --peer-cert 0.crt 2.crt", 1, "2 of 4 checks");
    check("--offline --cacert renewed.crt --client-cert two.crt", 1, "is \"root\", but \"alice\"");
    check("--offline --cacert 0.crt --server-cert 0.crt -w json", 0, "only for its holder");
    check("--offline --cacert renewed.crt --peer-cert 2.crt", 0, "same name: remove this certificate");
    check("--offline --cacert 0.key", 2, "0.key: expected");
    check("--offline", 2, "nothing to check");
    std::fs::copy(dir.join("expired.crt"), dir.join("peer-ca.crt")).unwrap();
    let example = ManualExample::new("operate/upgrades.md", "--peer-cacert peer-ca.crt");
    example.check(&output_of(&example, &bed));
    bed.members[2].kill();
    check("--peer-cacert renewed.crt", 1, &format!("unchecked  peer    {peer}"));
}

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn an_upgraded_member_does_not_start_if_it_would_cut_off_a_peer_or_itself() {
    let mut bed = start(&["--max-cluster-version=0.5"]);
    for (at, culprit) in [(0, "Member \"m2\""), (2, "--peer-cert-file")] {
        restart(&mut bed, at, "expired.crt");
        assert!(!wait_for("the member to exit", || bed.members[at].try_ended().unwrap()).success());
        let log = bed.members[at].log_tail(3).replace('\\', "");
        assert!(log.contains(culprit) && log.contains("\"CN=old\" expired"), "{log}");
        restart(&mut bed, at, "renewed.crt");
        bed.members[at].wait_ready();
    }
    bed.members[2].kill();
    restart(&mut bed, 0, "expired.crt");
    bed.members[0].wait_ready();
}

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn a_refused_peer_does_not_keep_a_member_from_starting_after_the_upgrade() {
    let mut bed = start(&[]);
    restart(&mut bed, 0, "expired.crt");
    wait_for("the member to serve", || bed.members[0].get("/version"));
}
