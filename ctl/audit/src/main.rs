//! `quorate-audit FILE` judges a recorded history, with `--fenced KEY` also whether a former holder of a lock wrote to that key;
//! `quorate-audit --acks ACKS STORED` judges a writer's file against the final keys (one JSON key a line). Exits with 0 if all promises
//! hold, 1 if one is broken, 2 if it cannot judge.

use std::process::ExitCode;

use quorate_audit::report::{CheckFailure, check_acks, check_history};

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
