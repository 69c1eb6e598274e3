//! Runs external programs with a time limit, and captures their output for error messages.
//!
//! When an external program fails, it typically hangs or reports the cause only in a long log. Every run therefore has
//! a stated purpose and a timeout, and an error includes the last lines of output. This module does not interpret the
//! output.

use std::ffi::OsStr;
use std::io::{Read, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

/// Interval for checking whether the child has exited. The delay that this adds is negligible compared with the child's
/// run time.
const POLL: Duration = Duration::from_millis(20);
/// How long to keep reading after the child exits, since a surviving grandchild can hold the pipes open indefinitely.
const DRAIN_LIMIT: Duration = Duration::from_secs(2);
/// Number of output lines shown when a program fails.
const SHOWN_LINES: usize = 30;
/// The default time limit, which suits client calls to local services.
const DEFAULT_LIMIT: Duration = Duration::from_secs(60);

/// A command with its purpose and time limit.
#[derive(Debug)]
pub struct Run {
    command: Command,
    purpose: String,
    limit: Duration,
    input: Option<Vec<u8>>,
}

/// A program's exit status and output.
#[derive(Debug)]
pub struct Ended {
    /// `None` if the program was killed at its time limit.
    pub status: Option<ExitStatus>,
    pub stdout: String,
    pub stderr: String,
}

impl Ended {
    pub fn success(&self) -> bool {
        self.status.is_some_and(|status| status.success())
    }
}

impl Run {
    pub fn new(program: impl AsRef<OsStr>, purpose: impl Into<String>) -> Run {
        Run { command: Command::new(program), purpose: purpose.into(), limit: DEFAULT_LIMIT, input: None }
    }

    pub fn arg(mut self, arg: impl AsRef<OsStr>) -> Run {
        self.command.arg(arg);
        self
    }

    pub fn args<S: AsRef<OsStr>>(mut self, args: impl IntoIterator<Item = S>) -> Run {
        self.command.args(args);
        self
    }

    pub fn env(mut self, key: &str, value: impl AsRef<OsStr>) -> Run {
        self.command.env(key, value);
        self
    }

    pub fn dir(mut self, dir: impl AsRef<std::path::Path>) -> Run {
        self.command.current_dir(dir);
        self
    }

    pub fn limit(mut self, seconds: u64) -> Run {
        self.limit = Duration::from_secs(seconds);
        self
    }

    /// Sets the program's standard input, which is empty by default.
    pub fn input(mut self, input: impl Into<Vec<u8>>) -> Run {
        self.input = Some(input.into());
        self
    }

    /// Runs the program to completion, and returns its result regardless of the exit status. Fails if the program could
    /// not be started.
    pub fn end(mut self) -> Result<Ended> {
        let program = self.command.get_program().to_string_lossy().into_owned();
        self.command.stdout(Stdio::piped()).stderr(Stdio::piped());
        self.command.stdin(if self.input.is_some() { Stdio::piped() } else { Stdio::null() });
        let mut child = self
            .command
            .spawn()
            .with_context(|| format!("cannot start `{program}` ({}): is it installed?", self.purpose))?;
        if let (Some(input), Some(mut pipe)) = (self.input.take(), child.stdin.take()) {
            // Ignore write errors: a program that exits early closes the pipe, and its exit status reports any failure.
            thread::spawn(move || pipe.write_all(&input));
        }
        let stdout = child.stdout.take().map(collect);
        let stderr = child.stderr.take().map(collect);
        let status = wait(&mut child, self.limit)?;
        let text = |collected: Option<Collected>| collected.map(Collected::text).unwrap_or_default();
        Ok(Ended { status, stdout: text(stdout), stderr: text(stderr) })
    }

    /// Runs the program and returns its stdout. If it fails, the error includes the last lines of output.
    pub fn output(self) -> Result<String> {
        let (purpose, limit) = (self.purpose.clone(), self.limit);
        let ended = self.end()?;
        match ended.status {
            Some(status) if status.success() => Ok(ended.stdout),
            Some(status) => bail!("{purpose}: {status}\n{}", last_lines(&ended.stdout, &ended.stderr)),
            None => {
                bail!("{purpose}: no end after {} s\n{}", limit.as_secs(), last_lines(&ended.stdout, &ended.stderr))
            }
        }
    }

    /// Like `output`, but discards stdout.
    pub fn run(self) -> Result<()> {
        self.output().map(drop)
    }
}

/// Waits for the child to exit. At the time limit, kills it and returns `None`.
fn wait(child: &mut Child, limit: Duration) -> Result<Option<ExitStatus>> {
    let started = Instant::now();
    loop {
        if let Some(status) = child.try_wait().context("cannot wait for a child process")? {
            return Ok(Some(status));
        }
        if started.elapsed() >= limit {
            child.kill().context("cannot kill a child process that exceeded its time limit")?;
            child.wait().context("cannot wait for a killed child process")?;
            return Ok(None);
        }
        thread::sleep(POLL);
    }
}

/// The output that a background thread has read from a pipe so far.
struct Collected {
    bytes: Arc<Mutex<Vec<u8>>>,
    reader: thread::JoinHandle<()>,
}

fn collect(mut pipe: impl Read + Send + 'static) -> Collected {
    let bytes = Arc::new(Mutex::new(Vec::new()));
    let into = Arc::clone(&bytes);
    let reader = thread::spawn(move || {
        let mut buffer = [0; 8192];
        while let Ok(count) = pipe.read(&mut buffer) {
            if count == 0 {
                return;
            }
            into.lock().expect("the lock is not poisoned").extend_from_slice(&buffer[..count]);
        }
    });
    Collected { bytes, reader }
}

impl Collected {
    fn text(self) -> String {
        let started = Instant::now();
        while !self.reader.is_finished() && started.elapsed() < DRAIN_LIMIT {
            thread::sleep(POLL);
        }
        String::from_utf8_lossy(&self.bytes.lock().expect("the lock is not poisoned")).into_owned()
    }
}

pub fn last_lines(stdout: &str, stderr: &str) -> String {
    let lines: Vec<&str> = stdout.lines().chain(stderr.lines()).filter(|line| !line.trim().is_empty()).collect();
    let from = lines.len().saturating_sub(SHOWN_LINES);
    lines[from..].iter().map(|line| format!("    {line}")).collect::<Vec<_>>().join("\n")
}

/// Runs `body`, and prints its description and duration.
pub fn step<T>(area: &str, what: &str, body: impl FnOnce() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    // Print only whole lines, because several threads may run steps at the same time.
    eprintln!("[{area}] {what} …");
    let result = body();
    let outcome = if result.is_ok() { "done in" } else { "FAILED after" };
    eprintln!("[{area}] {what}: {outcome} {:.1} s", started.elapsed().as_secs_f64());
    result
}

/// Calls `ask` repeatedly until it succeeds. After `limit`, returns an error that names `what` and includes the last
/// failure.
pub fn wait_for<T>(what: &str, limit: Duration, mut ask: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match ask() {
            Ok(answer) => return Ok(answer),
            Err(error) if started.elapsed() >= limit => {
                return Err(error.context(format!("waited {} s for {what}", limit.as_secs())));
            }
            Err(_) => thread::sleep(Duration::from_millis(500)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_kills_the_program_and_the_error_names_the_programs_purpose() {
        let run = Run::new("sh", "sleeping").args(["-c", "echo begun; exec sleep 60"]).limit(5);
        let error = run.output().unwrap_err().to_string();
        assert!(error.starts_with("sleeping: no end after 5 s"), "{error}");
        assert!(error.contains("begun"), "{error}");
    }

    #[test]
    fn a_failure_shows_the_last_lines_of_both_streams() {
        let error =
            Run::new("sh", "failing").args(["-c", "echo out; echo err >&2; exit 3"]).output().unwrap_err().to_string();
        assert!(error.contains("exit status: 3") && error.contains("out") && error.contains("err"), "{error}");
    }

    #[test]
    fn input_larger_than_the_pipe_buffer_is_delivered() {
        let input = vec![b'x'; 1 << 20];
        let output = Run::new("cat", "echoing").input(input.clone()).output().unwrap();
        assert_eq!(output.len(), input.len());
    }
}
