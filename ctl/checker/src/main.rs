//! `quorate-audit FILE` checks a recorded history. With `--fenced KEY`, it also checks that no former lock holder wrote
//! to that key. `quorate-audit --acks ACKS STORED` checks a writer's acknowledgements against the final keys (one JSON
//! object per line). The exit code is 0 if all checks pass, 1 on a violation, and 2 if the input cannot be checked.

use std::process::ExitCode;

use quorate_checker::report::{CheckFailure, check_acks, check_history};

const USAGE: &str = "usage: quorate-audit [--fenced KEY] FILE\n       quorate-audit --acks ACKS STORED";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let read = |path: &str| std::fs::read_to_string(path);
    let result = match args[..] {
        ["--acks", acks, stored] => check_acks(read, acks, stored),
        [file] if !file.starts_with('-') => check_history(read, file, None),
        ["--fenced", key, file] => check_history(read, file, Some(key)),
        _ => Err(CheckFailure::CannotJudge(USAGE.to_owned())),
    };
    match result {
        Ok(report) => {
            println!("{report}");
            ExitCode::SUCCESS
        }
        Err(CheckFailure::Broken(problem)) => {
            eprintln!("{problem}");
            ExitCode::from(1)
        }
        Err(CheckFailure::CannotJudge(problem)) => {
            eprintln!("{problem}");
            ExitCode::from(2)
        }
    }
}
