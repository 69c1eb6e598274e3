//! Observes the file system calls of this process, so that an error or a hang is reported whichever thread meets it,
//! and also if that thread ignores the error.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::error::is_shortage;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskCall {
    /// What the call does, such as "flushing".
    pub operation: &'static str,
    pub path: Arc<Path>,
    /// When the call began or, for a failure, when it failed.
    pub at: Instant,
}

#[derive(Clone, Debug)]
pub struct DiskCalls {
    /// The calls that have not returned, oldest first.
    pub running: Vec<DiskCall>,
    /// The last call that failed because of the disk, with the operating system's error.
    pub last_failure: Option<(DiskCall, String)>,
}

impl DiskCalls {
    /// The current state. This never waits for the disk.
    pub fn of_process() -> DiskCalls {
        calls().clone()
    }
}

fn calls() -> MutexGuard<'static, DiskCalls> {
    static CALLS: Mutex<DiskCalls> = Mutex::new(DiskCalls { running: Vec::new(), last_failure: None });
    CALLS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether the error is a failure of the disk, as opposed to a lack of space or a fact about the files.
fn is_failure(error: &io::Error) -> bool {
    use ErrorKind::{AlreadyExists, DirectoryNotEmpty, Interrupted, NotADirectory, NotFound, UnexpectedEof};
    let is_answer = matches!(
        error.kind(),
        NotFound | NotADirectory | AlreadyExists | DirectoryNotEmpty | UnexpectedEof | Interrupted
    );
    !is_answer && !is_shortage(error)
}

pub(super) fn observe<T>(
    operation: &'static str,
    path: &Arc<Path>,
    run: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let call = DiskCall { operation, path: path.clone(), at: Instant::now() };
    calls().running.push(call.clone());
    let result = run();
    let mut calls = calls();
    if let Some(position) = calls.running.iter().position(|running| *running == call) {
        calls.running.remove(position);
    }
    if let Some(error) = result.as_ref().err().filter(|error| is_failure(error)) {
        calls.last_failure = Some((DiskCall { at: Instant::now(), ..call }, error.to_string()));
    }
    result
}
