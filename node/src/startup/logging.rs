//! Opens the outputs of the member's log, the audit log and the slow-request log.

use std::io::{self, IsTerminal};

use anyhow::{Context, Result};
use quorate_process::Log;
use tracing_subscriber::EnvFilter;

use crate::api::RequestLogs;
use crate::config::args::{Args, LogFormat};
use crate::config::logging::LogOutput;
use crate::system::log_file::LogFile;

pub(super) struct MemberLogs {
    messages: Log,
    pub requests: RequestLogs,
    /// All outputs of the member's log, the audit log and the slow-request log.
    all: Log,
    has_stderr: bool,
}

impl MemberLogs {
    /// Opens the outputs, and routes the messages and panics of this process to them.
    pub(super) fn start(args: &Args) -> Result<MemberLogs> {
        let flags = &args.logging;
        let filter = EnvFilter::try_new(&args.log_level)
            .with_context(|| format!("--log-level {:?}: give trace, debug, info, warn or error", args.log_level))?;
        // The HTTP library would warn of the answer to each ping that the member sends during a slow upload.
        let filter = filter.add_directive("h2::proto::ping_pong=error".parse()?);
        // Logs that name the same output share its writer, so that their lines do not interleave and a file is rotated
        // once.
        let mut opened: Vec<(LogOutput, Log)> = Vec::new();
        let mut open = |flag: &str, outputs: &[LogOutput]| -> Result<Log> {
            let mut logs = Vec::new();
            for output in if outputs.is_empty() { &flags.log_outputs[..] } else { outputs } {
                let output = match output {
                    LogOutput::File(path) => LogOutput::File(std::path::absolute(path)?),
                    stream => stream.clone(),
                };
                let known = opened.iter().position(|(known, _)| *known == output);
                if known.is_none() {
                    let log = match &output {
                        LogOutput::Stderr => Log::on(io::stderr()),
                        LogOutput::Stdout => Log::on(io::stdout()),
                        LogOutput::File(path) => Log::to(LogFile::open(path, flags.rotation()).with_context(|| {
                            format!(
                                "{flag}: cannot open {}; name a file in an existing, writable directory",
                                path.display()
                            )
                        })?),
                    };
                    opened.push((output, log));
                }
                logs.push(known.unwrap_or(opened.len() - 1));
            }
            logs.sort_unstable();
            logs.dedup();
            Ok(Log::join(&logs.into_iter().map(|at| opened[at].1.clone()).collect::<Vec<_>>()))
        };
        let messages = open("--log-outputs", &flags.log_outputs)?;
        let audit = open("--audit-log-outputs", &flags.audit_log_outputs)?;
        let slow = open("--slow-log-outputs", &flags.slow_log_outputs)?;
        messages.report_panics();
        let subscriber = tracing_subscriber::fmt()
            // Turn off the WebSocket library's logging. It logs whole messages, which can contain passwords.
            .with_env_filter(filter.add_directive("tungstenite=off".parse()?))
            .with_writer(messages.clone())
            .log_internal_errors(false)
            .with_ansi(flags.log_outputs == [LogOutput::Stderr] && io::stderr().is_terminal());
        match args.log_format {
            LogFormat::Text => subscriber.init(),
            LogFormat::Json => subscriber.json().init(),
        }
        Ok(MemberLogs {
            messages,
            requests: RequestLogs::new(&args.name, flags, &audit, &slow),
            all: Log::join(&opened.into_iter().map(|(_, log)| log).collect::<Vec<_>>()),
            has_stderr: flags.log_outputs.contains(&LogOutput::Stderr),
        })
    }

    /// Logs why the member exits. The reason is always written to standard error as well, where the user who started
    /// the member expects it.
    pub(super) fn report_failure(&self, why: &str) {
        super::termination_log::record_failure(why);
        self.messages.report_exit("quorate-node", why);
        if !self.has_stderr {
            let stderr = Log::on(io::stderr());
            stderr.say(&format!("quorate-node: {why}"));
            stderr.finish();
        }
    }

    /// Waits briefly until the queued lines are written.
    pub(super) fn finish(&self) {
        self.all.finish();
    }
}
