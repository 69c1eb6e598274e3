//! Code shared by the repository commands: flags, signals, progress, the result file and exit codes.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_process::{note, size};
use quorate_repository::{FailureReason, RepositoryOptions};
use tokio::signal::unix::{SignalKind, signal};

use super::report::CommandReport;
use crate::OutputFormat;

const EXIT_NO_BACKUP: i32 = 3;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(clap::Args, Debug)]
pub struct BackupJobArgs {
    #[command(flatten)]
    pub repository: RepositoryOptions,
    /// Directory for temporary, unencrypted copies of the data [default: TMPDIR]
    #[arg(long, value_name = "DIRECTORY")]
    scratch_dir: Option<PathBuf>,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
    /// Also write the result or the failure to this file, as JSON that is shortened to fit a container's termination
    /// message
    #[arg(long, value_name = "FILE")]
    result_file: Option<PathBuf>,
}

impl BackupJobArgs {
    pub fn scratch_dir(&self) -> PathBuf {
        self.scratch_dir.clone().unwrap_or_else(std::env::temp_dir)
    }

    /// Runs a command until it ends or is interrupted, and reports the result. A failure exits the process.
    pub async fn run(&self, format: OutputFormat, command: impl Future<Output = Result<CommandReport>>) -> Result<()> {
        // Clear the result file, so that an earlier result does not remain if this run is killed.
        self.write_result("")?;
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let interrupted = |name| Err(FailureReason::Interrupted.error(format!("interrupted by {name}")).into());
        let result = tokio::select! {
            result = Box::pin(command) => result,
            _ = terminate.recv() => interrupted("SIGTERM"),
            _ = interrupt.recv() => interrupted("SIGINT"),
        };
        let report = result.unwrap_or_else(|error| CommandReport::of_failure(&error));
        let format = if self.json { OutputFormat::Json } else { format };
        let written = self.write_result(&report.compact());
        warn(&report.warnings);
        let Some(failure) = &report.failure else { return written.and(format.print(&report.text, &report.json())) };
        note(&format!("{}: {failure}", program_name()));
        if matches!(format, OutputFormat::Json) {
            // A closed pipe must not change the exit code.
            let _ = std::io::Write::write_all(&mut std::io::stdout(), format!("{}\n", report.json()).as_bytes());
        }
        // Exit directly, because returning would wait for threads that may be blocked on a hung volume.
        std::process::exit(if failure.reason == FailureReason::NoBackup { EXIT_NO_BACKUP } else { 1 })
    }

    fn write_result(&self, text: &str) -> Result<()> {
        let Some(path) = &self.result_file else { return Ok(()) };
        std::fs::write(path, text).with_context(|| format!("--result-file {}", path.display()))
    }
}

fn program_name() -> String {
    let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    path.file_name().unwrap_or_default().display().to_string()
}

pub fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
}

/// Returns a callback that prints the bytes transferred and the total to standard error. It prints on the first call,
/// then periodically, and at the end.
pub fn progress(activity: &'static str) -> impl FnMut(u64, u64) {
    let mut due = Some(Instant::now());
    move |done, total| {
        if due.is_some_and(|due| done == total || Instant::now() >= due) {
            due = (done < total).then(|| Instant::now() + PROGRESS_INTERVAL);
            note(&format!("{activity}: {} of {}", size(done), size(total)));
        }
    }
}
