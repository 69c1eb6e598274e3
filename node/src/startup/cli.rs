//! The entry point: parses flags, sets up logging and returns the exit code.

use std::process::ExitCode;

use super::logging::MemberLogs;
use crate::Args;

/// Runs a member that is configured by the command line and the environment.
pub fn main() -> ExitCode {
    quorate_process::prepare();
    let args = Args::of_this_process();
    let logs = match MemberLogs::start(&args) {
        Ok(logs) => logs,
        Err(error) => {
            quorate_process::note(&format!("quorate-node: {error:#}"));
            return ExitCode::FAILURE;
        }
    };
    for remark in &args.remarks {
        tracing::warn!("{remark}");
    }
    let code = match crate::run(args, logs.requests.clone()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            logs.report_failure(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    };
    logs.finish();
    code
}
