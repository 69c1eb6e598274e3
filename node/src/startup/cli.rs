//! The entry point: parses flags, sets up logging and returns the exit code.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use quorate_datadir::checkpoints::NoMemoryToLoad;

use super::logging::MemberLogs;
use super::termination_log;
use crate::Args;

/// Runs a member that is configured by the command line and the environment.
pub fn main() -> ExitCode {
    quorate_process::prepare();
    let args = Args::of_this_process().unwrap_or_else(|error| {
        if error.use_stderr() {
            termination_log::record_failure(&error.to_string());
        }
        error.exit()
    });
    let logs = match MemberLogs::start(&args) {
        Ok(logs) => logs,
        Err(error) => {
            termination_log::record_failure(&format!("{error:#}"));
            quorate_process::note(&format!("quorate-node: {error:#}"));
            return ExitCode::FAILURE;
        }
    };
    termination_log::record_panics();
    for remark in &args.remarks {
        tracing::warn!("{remark}");
    }
    let code = match crate::run(args, logs.requests.clone()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<NoMemoryToLoad>() && !super::shutdown::was_signaled() => {
            tracing::warn!("{error}: this member starts again and loads only the snapshot; no data is lost");
            logs.finish();
            let failure = start_again();
            logs.report_failure(&format!("{error}, and this member cannot restart itself ({failure}): restart it"));
            ExitCode::FAILURE
        }
        Err(error) => {
            logs.report_failure(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    };
    logs.finish();
    code
}

/// Replaces this process with a new run of the same program, so that a supervisor sees no failure. Returns only if that
/// fails.
fn start_again() -> std::io::Error {
    let mut words = std::env::args_os();
    match std::env::current_exe() {
        Ok(program) => Command::new(program).arg0(words.next().unwrap_or_default()).args(words).exec(),
        Err(error) => error,
    }
}
