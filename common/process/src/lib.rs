//! What every program here settles with the machine around it before anything else: whom its files belong to, how many it may
//! open, and where its log goes.

mod log;

pub use log::{Log, log, lost_lines};

use std::io::{self, ErrorKind, Write};

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};

const MACOS_OPEN_MAX: u64 = 10_240;

/// Files of this process are readable by its user alone, whatever it was started under. Limits that it may raise by itself are
/// raised: service managers and shells keep the one on open files at 1024 for the sake of old programs.
pub fn prepare() {
    umask(Mode::RWXG | Mode::RWXO);
    for resource in [Resource::Nofile, Resource::Fsize] {
        let limit = getrlimit(resource);
        // Without the right to do so it goes on under the limit it has.
        let _ = setrlimit(resource, Rlimit { current: limit.maximum, maximum: limit.maximum });
    }
    // macOS starts at 256 open files, and may refuse its own unlimited maximum.
    let limit = getrlimit(Resource::Nofile);
    if cfg!(target_os = "macos") && limit.current.is_some_and(|current| current < MACOS_OPEN_MAX) {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(MACOS_OPEN_MAX), ..limit });
    }
}

/// Lowers the CPU priority of this thread, and of the threads and processes that it starts. On a busy core it keeps
/// about a tenth of the time. Only Linux has priorities per thread; elsewhere this does nothing.
pub fn lower_thread_priority() {
    if cfg!(target_os = "linux") {
        // A sandbox may forbid it.
        let _ = rustix::process::nice(10);
    }
}

/// How many files and connections this process may have open. None: as many as the machine.
pub fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Writes to standard output, for commands whose output is what they are for.
///
/// # Errors
/// It cannot be written, as on a full disk. A reader that has seen enough, such as `head`, ends the command well instead.
pub fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => Err(io::Error::new(error.kind(), format!("cannot write to standard output: {error}"))),
        Ok(()) => Ok(()),
    }
}

/// Writes a line to standard error that is of no use without a reader.
pub fn note(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}
