//! `check-history`: checks a recorded history of client calls for consistency violations.

use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use quorate_checker::report::{self, CheckFailure};
use serde_json::json;

use crate::OutputFormat;

#[derive(Args, Debug)]
#[command(after_help = "Exits with 0 if the history is valid, 1 if it has a violation, and 2 if it cannot be checked.")]
pub(crate) struct HistoryArgs {
    /// The file to check, with one JSON value per line
    file: String,
    /// Also check that the fencing tokens written to this key never decrease
    #[arg(long, value_name = "KEY")]
    fenced: Option<String>,
    /// Check that no acknowledged write in the file ACKS was lost. FILE must then list the stored keys instead of a
    /// history
    #[arg(long, conflicts_with = "fenced")]
    acks: Option<String>,
}

impl HistoryArgs {
    pub fn run(self, format: OutputFormat) -> Result<ExitCode> {
        let read =
            |path: &str| std::fs::read(path).map(|bytes| quorate_client::decode_text(&bytes).trim_end().to_owned());
        let result = match &self.acks {
            Some(acks) => report::check_acks(read, acks, &self.file),
            None => report::check_history(read, &self.file, self.fenced.as_deref()),
        };
        let (code, verdict, details) = match result {
            Ok(details) => (0, "valid", details),
            Err(CheckFailure::Broken(details)) => (1, "violation", details),
            Err(CheckFailure::CannotJudge(details)) => (2, "undecided", details),
        };
        let printed = format.print(format!("{verdict}: {details}"), &json!({"verdict": verdict, "details": details}));
        // A failure to print the report must not turn a violation into a successful exit status.
        if code == 0 { printed.map(|()| ExitCode::SUCCESS) } else { Ok(ExitCode::from(code)) }
    }
}
