//! The entry point: parses flags, sets up logging and returns the exit code.

use std::io::IsTerminal;
use std::process::ExitCode;

use tracing_subscriber::EnvFilter;

use crate::Args;
use crate::config::args::LogFormat;

/// Runs a member that is configured by the command line and the environment.
pub fn main() -> ExitCode {
    quorate_process::prepare();
    let args = Args::of_this_process();
    let filter = match EnvFilter::try_new(&args.log_level) {
        // The WebSocket library logs whole messages, which can contain passwords.
        Ok(filter) => filter.add_directive("tungstenite=off".parse().expect("a valid directive")),
        Err(error) => {
            eprintln!(
                "quorate-node: --log-level {:?}: {error}; give trace, debug, info, warn or error",
                args.log_level
            );
            return ExitCode::FAILURE;
        }
    };
    let log = quorate_process::log();
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(log.clone())
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal());
    match args.log_format {
        LogFormat::Text => subscriber.init(),
        LogFormat::Json => subscriber.json().init(),
    }
    for remark in &args.remarks {
        tracing::warn!("{remark}");
    }
    let code = match crate::run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log.last_word("quorate-node", &format!("{error:#}"));
            ExitCode::FAILURE
        }
    };
    log.finish();
    code
}
