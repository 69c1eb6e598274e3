//! Non-blocking logging. Callers queue lines for a writer thread, and lines that do not fit in the queue are dropped
//! and counted. A closed reader, a full disk or a blocked pipe therefore loses log lines but never stalls the process.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::panic::PanicHookInfo;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::time::Duration;

use tracing_subscriber::fmt::MakeWriter;

/// Limits on the number and total size of queued lines.
const LINES_MAX: usize = 8192;
const BYTES_MAX: usize = 4 << 20;
/// How long an exiting process waits for queued lines to be written.
const LAST_LINES: Duration = Duration::from_secs(1);
/// The delay before retrying a write to a full non-blocking stream.
const FULL_PAUSE: Duration = Duration::from_millis(10);

static LOST: AtomicU64 = AtomicU64::new(0);

/// The number of log lines dropped since the process started.
pub fn lost_lines() -> u64 {
    LOST.load(Ordering::Relaxed)
}

enum LogItem {
    Line(Vec<u8>),
    /// Acknowledged once all earlier lines are written.
    Flush(SyncSender<()>),
}

/// A handle for queuing log lines. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Log {
    items: SyncSender<LogItem>,
    waiting_bytes: Arc<AtomicUsize>,
}

/// Creates the process's log on standard error and routes panics through it, because the default panic hook could block.
pub fn log() -> Log {
    let log = Log::on(io::stderr());
    let of_panics = log.clone();
    std::panic::set_hook(Box::new(move |panic| of_panics.tell(panic)));
    log
}

impl Log {
    /// Logs to a standard stream. Duplicates the descriptor, because a blocked write would hold the standard library's lock.
    pub fn on(stream: impl AsFd) -> Log {
        match stream.as_fd().try_clone_to_owned() {
            Ok(stream) => Log::to(File::from(stream)),
            Err(_) => Log::to(io::sink()),
        }
    }

    /// Logs to `out` from a dedicated thread.
    pub fn to(out: impl Write + Send + 'static) -> Log {
        let (items, taken) = sync_channel(LINES_MAX);
        let log = Log { items, waiting_bytes: Arc::default() };
        let waiting_bytes = log.waiting_bytes.clone();
        let thread = std::thread::Builder::new().name("log-lines".to_owned());
        // If the thread cannot start, every line is counted as dropped.
        let _ = thread.spawn(move || Pen { out, waiting_bytes, told: lost_lines(), has_reader: true }.write(&taken));
        log
    }

    /// Waits until the queued lines are written, for at most `LAST_LINES`.
    pub fn finish(&self) {
        let (done, is_done) = sync_channel(1);
        if self.items.try_send(LogItem::Flush(done)).is_ok() {
            // A blocked reader must not prevent the process from exiting.
            let _ = is_done.recv_timeout(LAST_LINES);
        }
    }

    fn take(&self, line: &[u8]) {
        let waiting = self.waiting_bytes.fetch_add(line.len(), Ordering::Relaxed);
        let is_taken = waiting + line.len() <= BYTES_MAX && self.items.try_send(LogItem::Line(line.to_vec())).is_ok();
        if !is_taken {
            self.waiting_bytes.fetch_sub(line.len(), Ordering::Relaxed);
            LOST.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Logs the reason for exiting, even if the log level disables errors.
    pub fn last_word(&self, program: &str, why: &str) {
        if tracing::enabled!(tracing::Level::ERROR) {
            tracing::error!("{why}");
        } else {
            self.say(&format!("{program}: {why}"));
        }
    }

    /// Writes a line verbatim, regardless of the log level and format.
    pub fn say(&self, line: &str) {
        self.write_text(&format!("{line}\n"));
    }

    /// Writes text verbatim, without appending a newline.
    pub fn write_text(&self, text: &str) {
        self.take(text.as_bytes());
    }

    fn tell(&self, panic: &PanicHookInfo<'_>) {
        let thread = std::thread::current();
        let trace = Backtrace::capture();
        let trace = if trace.status() == BacktraceStatus::Captured { format!("\n{trace}") } else { String::new() };
        let what = panic.to_string().replace('\n', " ");
        self.last_word("panic", &format!("thread {:?} {what}{trace}", thread.name().unwrap_or("unnamed")));
        // The process may abort next.
        self.finish();
    }
}

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.take(line);
        Ok(line.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Log {
    type Writer = Log;
    fn make_writer(&'a self) -> Log {
        self.clone()
    }
}

/// The state of the writer thread, the only thread that blocks on the output.
struct Pen<W> {
    out: W,
    waiting_bytes: Arc<AtomicUsize>,
    /// The number of dropped lines that have already been reported.
    told: u64,
    /// Whether the last write succeeded.
    has_reader: bool,
}

impl<W: Write> Pen<W> {
    fn write(mut self, items: &Receiver<LogItem>) {
        loop {
            let item = match items.try_recv() {
                Ok(item) => item,
                Err(TryRecvError::Disconnected) => return,
                Err(TryRecvError::Empty) => {
                    self.tell_of_lost();
                    let Ok(item) = items.recv() else { return };
                    item
                }
            };
            match item {
                LogItem::Line(line) => {
                    self.has_reader = self.write_whole(&line).is_ok();
                    LOST.fetch_add(u64::from(!self.has_reader), Ordering::Relaxed);
                    self.waiting_bytes.fetch_sub(line.len(), Ordering::Relaxed);
                }
                // The caller may have stopped waiting.
                LogItem::Flush(done) => drop(done.try_send(())),
            }
        }
    }

    /// Logs the number of newly dropped lines, once writes succeed again.
    fn tell_of_lost(&mut self) {
        let lost = lost_lines();
        if self.has_reader && lost > self.told {
            tracing::warn!("dropped {} log lines: the output was blocked or full", lost - self.told);
            self.told = lost;
        }
    }

    fn write_whole(&mut self, mut line: &[u8]) -> io::Result<()> {
        while !line.is_empty() {
            match self.out.write(line) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => line = &line[written..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(FULL_PAUSE),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::Sender;

    use super::*;

    /// An output whose writes block until the test supplies their result, and which passes written lines to the test.
    struct Reader {
        answers: Receiver<io::Result<()>>,
        taken: Sender<String>,
    }

    impl Write for Reader {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.answers.recv().map_err(|_| io::Error::from(ErrorKind::BrokenPipe))??;
            let _ = self.taken.send(String::from_utf8_lossy(line).into_owned());
            Ok(line.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn logging_never_blocks_and_dropped_lines_are_reported() {
        let (answer, answers) = std::sync::mpsc::channel();
        let (sender, taken) = std::sync::mpsc::channel();
        let log = Log::to(Reader { answers, taken: sender });
        let subscriber = tracing_subscriber::fmt().with_writer(log.clone()).finish();
        tracing::subscriber::set_global_default(subscriber).expect("no other test sets a subscriber");
        // The output is blocked, so the test would hang if logging waited for it.
        for n in 0..2 * LINES_MAX {
            tracing::info!("line {n}");
        }
        assert!(lost_lines() >= LINES_MAX as u64 - 1, "only {} lines were dropped", lost_lines());
        log.finish();
        // The first write fails. The remaining lines are written, followed by the count of dropped lines.
        answer.send(Err(ErrorKind::StorageFull.into())).expect("the writer thread is running");
        for _ in 0..LINES_MAX + 1 {
            answer.send(Ok(())).expect("the writer thread is running");
        }
        let lines: Vec<String> = taken.iter().take_while(|line| !line.contains("dropped")).collect();
        assert!(lines.len() >= LINES_MAX - 1, "only {} lines were written", lines.len());
        assert!(lines[0].contains("line 1"), "{}", lines[0]);
    }
}
