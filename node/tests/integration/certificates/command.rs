//! `quoratectl check-certificates`.

use std::process::Command;

use quorate_testbed::{ManualExample, Testbed, program};

use super::draft::{Draft, pem};
use crate::manual::output_of;

/// Writes `NAME.crt`.
fn write(bed: &Testbed, name: &str, certificates: &[Vec<u8>]) {
    std::fs::write(bed.dir().join(format!("{name}.crt")), pem(certificates)).unwrap();
}

/// Starts three members. Only the last has a peer certificate from the CA `old`, which has expired in `expired.crt`.
/// `renewed.crt` has both copies of that CA. The members trust the latter.
fn start() -> Testbed {
    let (mut bed, ca, old) = (Testbed::configure(3, "http", &[]), Draft::ca("ca"), Draft::ca("old"));
    let cas = [&ca, &Draft { years: [2019, 2020], ..old.clone() }, &old].map(|ca| ca.signed_by(ca));
    write(&bed, "expired", &cas[..2]);
    write(&bed, "renewed", &cas);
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

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn the_command_finds_each_certificate_that_is_refused() {
    let mut bed = start();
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
    check("--offline --cacert 0.crt --server-cert 0.crt -w json", 0, "only for its holder");
    check("--offline --cacert renewed.crt --peer-cert 2.crt", 0, "same name: remove this certificate");
    check("--offline --cacert 0.key", 2, "0.key: expected");
    check("--offline", 2, "nothing to check");
    std::fs::copy(dir.join("expired.crt"), dir.join("peer-ca.crt")).unwrap();
    let example = ManualExample::new("operate/tls.md", "check-certificates --peer-cacert");
    example.check(&output_of(&example, &bed));
    bed.members[2].kill();
    check("--peer-cacert renewed.crt", 1, &format!("unchecked  peer    {peer}"));
}
