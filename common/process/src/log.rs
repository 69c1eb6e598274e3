//! Non-blocking logging. Callers queue lines for a writer thread, and lines that do not fit in the queue are dropped
//! and counted. A closed reader, a full disk or a blocked pipe therefore loses log lines but never stalls the process.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::panic::PanicHookInfo;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::time::Duration;

use tracing_subscriber::fmt::MakeWriter;

/// The capacity of the queue for the process's diagnostic messages. Lines logged through [`Log::for_records`] have a
/// separate queue.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Every line counts as at least this many bytes, which also limits the number of queued lines.
const LINE_BYTES_MIN: usize = 512;
/// Queued lines are joined into writes of about this size.
const BATCH_BYTES: usize = 64 << 10;
/// How long the writer thread lets the lines of a [`Log::for_records`] queue accumulate. Waking the thread for each
/// line would cost more than producing the line.
const BATCH_PAUSE: Duration = Duration::from_millis(10);
/// How long an exiting process waits for queued lines to be written.
const LAST_LINES: Duration = Duration::from_secs(1);
/// The delay before retrying a write to a full non-blocking stream.
const FULL_PAUSE: Duration = Duration::from_millis(10);

static LOST: AtomicU64 = AtomicU64::new(0);

/// The number of diagnostic messages dropped since the process started. Lines logged through [`Log::for_records`] are
/// not counted.
pub fn lost_lines() -> u64 {
    LOST.load(Ordering::Relaxed)
}

enum LogItem {
    Line(Vec<u8>, Arc<LineQueue>),
    /// A flush request, which the writer thread acknowledges once all earlier lines are written.
    Flush(SyncSender<()>),
}

/// The capacity and counters of one queue of one output. All queues of an output send through the same channel, which
/// keeps the lines in order.
#[derive(Debug)]
struct LineQueue {
    bytes_max: usize,
    /// Whether this queue was created by [`Log::for_records`].
    has_records: bool,
    waiting_bytes: AtomicUsize,
    lost: AtomicU64,
}

impl LineQueue {
    fn new(bytes_max: usize, has_records: bool) -> Arc<LineQueue> {
        Arc::new(LineQueue { bytes_max, has_records, waiting_bytes: AtomicUsize::new(0), lost: AtomicU64::new(0) })
    }

    /// Reserves space for a line, and returns whether the line fits. The caller must call [`LineQueue::release`] even
    /// if the line does not fit.
    fn reserve(&self, line_bytes: usize) -> bool {
        let bytes = line_bytes.max(LINE_BYTES_MIN);
        self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= self.bytes_max
    }

    fn release(&self, line_bytes: usize, is_written: bool) {
        self.waiting_bytes.fetch_sub(line_bytes.max(LINE_BYTES_MIN), Ordering::Relaxed);
        if !is_written {
            self.lost.fetch_add(1, Ordering::Relaxed);
            LOST.fetch_add(u64::from(!self.has_records), Ordering::Relaxed);
        }
    }
}

/// A handle for queuing lines for one or more outputs. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Log {
    outputs: Arc<[(Sender<LogItem>, Arc<LineQueue>)]>,
}

/// Creates the process's log on standard error and routes panics through it.
pub fn log() -> Log {
    let log = Log::on(io::stderr());
    log.report_panics();
    log
}

impl Log {
    /// Logs to a standard stream through a duplicate of its descriptor. A blocked write through the stream itself would
    /// hold the standard library's lock on it.
    pub fn on(stream: impl AsFd) -> Log {
        match stream.as_fd().try_clone_to_owned() {
            Ok(stream) => Log::to(File::from(stream)),
            Err(_) => Log::to(io::sink()),
        }
    }

    /// Logs to `out` from a dedicated thread.
    pub fn to(out: impl Write + Send + 'static) -> Log {
        let ((items, taken), messages) = (channel(), LineQueue::new(MESSAGE_BYTES_MAX, false));
        let writer = LineWriter { out: Box::new(out), messages: messages.clone(), reported: 0, is_inside_line: false };
        // If the thread cannot start, every line is counted as dropped.
        let _ = std::thread::Builder::new().name("log-lines".to_owned()).spawn(move || writer.run(&taken));
        Log { outputs: Arc::new([(items, messages)]) }
    }

    /// Logs to the outputs of all `logs`. A blocked output does not delay the others.
    pub fn join(logs: &[Log]) -> Log {
        Log { outputs: logs.iter().flat_map(|log| log.outputs.iter().cloned()).collect() }
    }

    /// Returns a handle that logs to the same outputs through a separate queue of `bytes_max` bytes. Other log lines
    /// therefore cannot displace the lines of this handle. The lines in this queue are written in batches.
    pub fn for_records(&self, bytes_max: usize) -> Log {
        Log {
            outputs: self.outputs.iter().map(|(items, _)| (items.clone(), LineQueue::new(bytes_max, true))).collect(),
        }
    }

    /// The number of lines that this handle's queue has dropped. A line is counted once for each output that it did not
    /// reach.
    pub fn dropped(&self) -> u64 {
        self.outputs.iter().map(|(_, queue)| queue.lost.load(Ordering::Relaxed)).sum()
    }

    /// Routes panics through this log, because the default panic hook could block.
    pub fn report_panics(&self) {
        let log = self.clone();
        std::panic::set_hook(Box::new(move |panic| log.report_panic(panic)));
    }

    /// Waits until the queued lines are written, for at most `LAST_LINES` per blocked output.
    pub fn finish(&self) {
        for (items, _) in self.outputs.iter() {
            let (done, is_done) = sync_channel(1);
            if items.send(LogItem::Flush(done)).is_ok() {
                // A blocked reader must not prevent the process from exiting.
                let _ = is_done.recv_timeout(LAST_LINES);
            }
        }
    }

    /// Queues whole lines verbatim.
    pub fn write_bytes(&self, line: &[u8]) {
        for (items, queue) in self.outputs.iter() {
            if !queue.reserve(line.len()) || items.send(LogItem::Line(line.to_vec(), queue.clone())).is_err() {
                queue.release(line.len(), false);
            }
        }
    }

    /// Logs the reason for exiting, even if the log level disables errors.
    pub fn report_exit(&self, program: &str, why: &str) {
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
        self.write_bytes(text.as_bytes());
    }

    fn report_panic(&self, panic: &PanicHookInfo<'_>) {
        let thread = std::thread::current();
        let trace = Backtrace::capture();
        let trace = if trace.status() == BacktraceStatus::Captured { format!("\n{trace}") } else { String::new() };
        let what = panic.to_string().replace('\n', " ");
        self.report_exit("panic", &format!("thread {:?} {what}{trace}", thread.name().unwrap_or("unnamed")));
        // Flush now, because the process may abort after the panic hook returns.
        self.finish();
    }
}

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.write_bytes(line);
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
struct LineWriter {
    out: Box<dyn Write + Send>,
    /// The queue for the process's diagnostic messages.
    messages: Arc<LineQueue>,
    /// The number of dropped messages that have already been reported.
    reported: u64,
    /// Whether a failed write has left an incomplete line in the output.
    is_inside_line: bool,
}

impl LineWriter {
    fn run(mut self, items: &Receiver<LogItem>) {
        while let Ok(first) = items.recv() {
            let mut batch = if self.is_inside_line { vec![b'\n'] } else { Vec::new() };
            let (mut lines, mut flush) = (Vec::new(), None);
            for item in std::iter::once(first).chain(items.try_iter()) {
                match item {
                    LogItem::Line(line, queue) => {
                        batch.extend_from_slice(&line);
                        lines.push((line.len(), batch.len(), queue));
                    }
                    LogItem::Flush(done) => flush = Some(done),
                }
                if flush.is_some() || batch.len() >= BATCH_BYTES {
                    break;
                }
            }
            let written = self.write(&batch);
            for (line_bytes, end, queue) in &lines {
                queue.release(*line_bytes, *end <= written);
            }
            if let Some(done) = flush {
                // The caller may have stopped waiting.
                let _ = done.try_send(());
            } else if batch.len() < BATCH_BYTES {
                if written == batch.len() {
                    self.report_dropped();
                }
                if lines.iter().any(|(_, _, queue)| queue.has_records) {
                    std::thread::sleep(BATCH_PAUSE);
                }
            }
        }
    }

    /// Logs the number of newly dropped messages.
    fn report_dropped(&mut self) {
        let lost = self.messages.lost.load(Ordering::Relaxed);
        if lost > self.reported {
            tracing::warn!("dropped {} log lines: the output was blocked or full", lost - self.reported);
            self.reported = lost;
        }
    }

    /// Returns the number of bytes that were written before the first error.
    fn write(&mut self, batch: &[u8]) -> usize {
        let mut written = 0;
        while written < batch.len() {
            match self.out.write(&batch[written..]) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(FULL_PAUSE),
                Ok(0) | Err(_) => break,
                Ok(bytes) => written += bytes,
            }
        }
        if written > 0 {
            self.is_inside_line = written < batch.len() && batch[written - 1] != b'\n';
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES_MAX: usize = MESSAGE_BYTES_MAX / LINE_BYTES_MIN;

    /// A fake output that passes the written text to the test. Each write blocks until the test sends either the number
    /// of bytes to accept or an error. After the test drops its sender, all writes succeed.
    struct ScriptedOutput {
        results: Receiver<io::Result<usize>>,
        text: Sender<String>,
    }

    impl Write for ScriptedOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let length = self.results.recv().unwrap_or(Ok(bytes.len()))?;
            let _ = self.text.send(String::from_utf8_lossy(&bytes[..length]).into_owned());
            Ok(length)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn blocked_log() -> (Log, Sender<io::Result<usize>>, Receiver<String>) {
        let ((script, results), (text, written)) = (channel(), channel());
        (Log::to(ScriptedOutput { results, text }), script, written)
    }

    fn read_until(written: &Receiver<String>, last: &str) -> String {
        let mut text = String::new();
        while !text.contains(last) {
            text += &written.recv().expect("the writer thread is running");
        }
        text
    }

    #[test]
    fn logging_never_blocks_and_dropped_lines_are_reported() {
        let (log, script, written) = blocked_log();
        let subscriber = tracing_subscriber::fmt().with_writer(log.clone()).finish();
        tracing::subscriber::set_global_default(subscriber).expect("no other test sets a subscriber");
        // The output is blocked, so the test would hang if logging waited for it.
        for n in 0..2 * LINES_MAX {
            tracing::info!("line {n}");
        }
        assert_eq!((log.dropped(), lost_lines()), (LINES_MAX as u64, LINES_MAX as u64));
        drop(script);
        let text = read_until(&written, "log lines: the output was blocked");
        assert_eq!(text.matches("line ").count(), LINES_MAX);
    }

    #[test]
    fn a_full_queue_does_not_displace_the_lines_of_another_queue_or_output() {
        let ((blocked, script, written), (free, _, also_written)) = (blocked_log(), blocked_log());
        let (flooded, quiet) =
            (blocked.for_records(2 * LINE_BYTES_MIN), Log::join(&[blocked, free]).for_records(1 << 10));
        (0..10).for_each(|_| flooded.say("data"));
        quiet.say("admin");
        assert_eq!((flooded.dropped(), quiet.dropped()), (8, 0));
        assert_eq!(read_until(&also_written, "admin"), "admin\n");
        drop(script);
        assert_eq!(read_until(&written, "admin"), "data\ndata\nadmin\n");
    }

    #[test]
    fn a_partly_written_line_counts_as_dropped_and_does_not_corrupt_the_next_line() {
        let (log, script, written) = blocked_log();
        let log = log.for_records(1 << 10);
        log.say("first");
        for result in [Ok(3), Err(ErrorKind::StorageFull.into())] {
            script.send(result).expect("the writer thread is running");
        }
        drop(script);
        let begun = read_until(&written, "fir");
        log.say("second");
        assert_eq!((begun + &read_until(&written, "second"), log.dropped()), ("fir\nsecond\n".to_owned(), 1));
    }
}
