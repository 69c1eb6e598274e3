//! Runs the tutorial's `sh` code blocks in one shell. Each `text` block must match the output of the preceding `sh`
//! block exactly.
//!
//! The test starts the operator in local mode as `cargo xtask up` does, but with a temporary home directory. It uses
//! free ports instead of the tutorial's fixed ports.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use super::{read, root};
use quorate_testbed::{free_port, program};

const HOST: &str = "127.0.0.1:";
/// Shell commands that start the cluster, end the script at the first failure, and stop all members on exit. The
/// function `cargo` stands in for `cargo xtask env`, which the test part `up` runs.
const PRELUDE: &str = r#"set -eu
trap 'kill $(jobs -p) 2> /dev/null || true; wait' EXIT
"$OPERATOR" local -f orders.yaml --data-dir ~/.cache/quorate/local --node-bin target/debug/quorate-node > up.log &
until grep -qs '^Ready' up.log; do kill -0 $!; sleep 0.2; done
cargo() { echo "export PATH=$PWD/target/debug:\$PATH ETCDCTL_ENDPOINTS=$(cat ~/.cache/quorate/local/endpoints)"; }
"#;
/// An addition to the example's spec. Tests share few cores, and a leader that is starved of CPU must not be deposed.
const SLOW_TIMING: &str = "  timing: {profile: WAN}\n";
/// A timeout that is reached only if the tutorial hangs.
const LIMIT: &str = "300s";

fn with_free_ports(page: &str) -> String {
    let mut ports = BTreeMap::new();
    let mut parts = page.split(HOST);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (fixed, rest) = part.split_at(part.bytes().take_while(u8::is_ascii_digit).count());
        let port = *ports.entry(fixed).or_insert_with(free_port);
        text.push_str(&format!("{HOST}{port}{rest}"));
    }
    text
}

#[test]
fn the_tutorial_commands_print_the_documented_output() {
    let page = with_free_ports(&read(&root().join("docs/tutorial.md")));
    let (mut script, mut expected) = (PRELUDE.to_owned(), Vec::new());
    for (number, block) in page.split("```").skip(1).step_by(2).enumerate() {
        match block.split_once('\n').expect("a code block has lines") {
            ("sh", commands) => script.push_str(&format!("exec > ~/{number}.out\n{commands}")),
            ("text", output) => expected.push((format!("{}.out", number - 1), output)),
            (language, _) => assert_eq!((number, language), (0, "console"), "only `cargo xtask up` is skipped"),
        }
    }
    assert!(expected.len() >= 5, "found only {} outputs", expected.len());

    let dir = tempfile::tempdir().expect("a temporary directory");
    let manifest = read(&root().join("examples/orders.yaml")) + SLOW_TIMING;
    std::fs::write(dir.path().join("orders.yaml"), manifest).expect("the directory is writable");
    std::fs::create_dir(dir.path().join("target")).expect("the directory is writable");
    let programs = program("quoratectl").with_file_name("");
    std::os::unix::fs::symlink(programs, dir.path().join("target/debug")).expect("the directory is writable");
    let run = Command::new("timeout")
        .args([LIMIT, "bash", "-xc", script.as_str()])
        .current_dir(dir.path())
        .env_clear()
        .env("PATH", std::env::var_os("PATH").expect("PATH is set"))
        .envs([("HOME", dir.path()), ("TMPDIR", dir.path()), ("OPERATOR", &program("quorate-operator"))])
        .stdin(Stdio::null())
        .output()
        .expect("bash runs");
    let trace = String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success(), "the tutorial failed ({}):\n{trace}", run.status);
    for (file, output) in expected {
        assert_eq!(read(&dir.path().join(file)), output, "{trace}");
    }
}
