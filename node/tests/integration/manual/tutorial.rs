//! Runs the tutorial's `sh` code blocks in one shell. Each `text` block must match the output of the preceding `sh`
//! block exactly.
//!
//! The test uses the built programs instead of the tutorial's installation step, and free ports instead of its fixed
//! ports.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use super::{read, root};
use quorate_testbed::{free_port, program};

const HOST: &str = "127.0.0.1:";
/// Shell commands that make the script stop at the first failure and kill all members on exit.
const PRELUDE: &str = "set -eu\ntrap 'kill -9 $(jobs -p) 2> /dev/null || true' EXIT\nhash quoratectl\n";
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
            ("sh", commands) => script.push_str(&format!("exec > {number}.out\n{commands}")),
            ("text", output) => expected.push((format!("{}.out", number - 1), output)),
            (language, _) => assert_eq!((number, language), (0, "console"), "only the installation is skipped"),
        }
    }
    assert!(expected.len() >= 5, "found only {} outputs", expected.len());

    let dir = tempfile::tempdir().expect("a temporary directory");
    let programs = program("quoratectl").with_file_name("");
    let run = Command::new("timeout")
        .args([LIMIT, "bash", "-xc", script.as_str()])
        .current_dir(dir.path())
        .env_clear()
        .env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").expect("PATH is set")))
        // Use a long election timeout, because tests share few cores and a leader that is starved of CPU must not be
        // deposed.
        .env("QUORATE_ELECTION_TIMEOUT", "1000")
        .stdin(Stdio::null())
        .output()
        .expect("bash runs");
    let trace = String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success(), "the tutorial failed ({}):\n{trace}", run.status);
    for (file, output) in expected {
        assert_eq!(read(&dir.path().join(file)), output, "{trace}");
    }
}
