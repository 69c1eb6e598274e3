//! The log on its way to whoever reads it. Who says something never waits: a thread writes, and what it cannot get rid of in
//! time is lost and counted. So a reader that goes away, a full disk or a pipe that nobody empties costs lines and nothing else.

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

/// Lines that may wait, and their bytes.
const LINES_MAX: usize = 8192;
const BYTES_MAX: usize = 4 << 20;
/// How long the end of a process waits for its last lines.
const LAST_LINES: Duration = Duration::from_secs(1);
/// Between two looks at a reader that takes nothing at the moment, where writing does not wait by itself.
const FULL_PAUSE: Duration = Duration::from_millis(10);

static LOST: AtomicU64 = AtomicU64::new(0);

/// Lines that nobody will ever read, since this process began.
pub fn lost_lines() -> u64 {
    LOST.load(Ordering::Relaxed)
}

enum LogItem {
    Line(Vec<u8>),
    /// Everything before is written once this is answered.
    Flush(SyncSender<()>),
}

/// Takes the lines of a log. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Log {
    items: SyncSender<LogItem>,
    waiting_bytes: Arc<AtomicUsize>,
}

/// The log of this process, on standard error. Panics are told there as well: by themselves they would wait for its reader.
pub fn log() -> Log {
    let log = Log::on(io::stderr());
    let of_panics = log.clone();
    std::panic::set_hook(Box::new(move |panic| of_panics.tell(panic)));
    log
}

impl Log {
    /// On a standard stream. Not through the handle of the standard library, whose lock would be held while nobody reads.
    pub fn on(stream: impl AsFd) -> Log {
        match stream.as_fd().try_clone_to_owned() {
            Ok(stream) => Log::to(File::from(stream)),
            Err(_) => Log::to(io::sink()),
        }
    }

    /// A log that `out` gets, from a thread of its own.
    pub fn to(out: impl Write + Send + 'static) -> Log {
        let (items, taken) = sync_channel(LINES_MAX);
        let log = Log { items, waiting_bytes: Arc::default() };
        let waiting_bytes = log.waiting_bytes.clone();
        let thread = std::thread::Builder::new().name("log-lines".to_owned());
        // Without the thread every line counts as lost.
        let _ = thread.spawn(move || Pen { out, waiting_bytes, told: lost_lines(), has_reader: true }.write(&taken));
        log
    }

    /// Waits until everything said so far is written, or for as long as is worth it.
    pub fn finish(&self) {
        let (done, is_done) = sync_channel(1);
        if self.items.try_send(LogItem::Flush(done)).is_ok() {
            // Late or never: the end does not depend on a reader.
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

    /// Why a program ends, which is said even where the log is to be silent.
    pub fn last_word(&self, program: &str, why: &str) {
        if tracing::enabled!(tracing::Level::ERROR) {
            tracing::error!("{why}");
        } else {
            self.say(&format!("{program}: {why}"));
        }
    }

    /// A line as it is, whatever the log's level and format.
    pub fn say(&self, line: &str) {
        self.write_text(&format!("{line}\n"));
    }

    /// Text as it is, without an end of its own.
    pub fn write_text(&self, text: &str) {
        self.take(text.as_bytes());
    }

    fn tell(&self, panic: &PanicHookInfo<'_>) {
        let thread = std::thread::current();
        let trace = Backtrace::capture();
        let trace = if trace.status() == BacktraceStatus::Captured { format!("\n{trace}") } else { String::new() };
        let what = panic.to_string().replace('\n', " ");
        self.last_word("panic", &format!("thread {:?} {what}{trace}", thread.name().unwrap_or("unnamed")));
        // What follows may be the end of the process.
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

/// The only one that waits for a reader.
struct Pen<W> {
    out: W,
    waiting_bytes: Arc<AtomicUsize>,
    /// Lost lines that were told of.
    told: u64,
    /// The last line was written.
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
                // Who asked may have gone on.
                LogItem::Flush(done) => drop(done.try_send(())),
            }
        }
    }

    /// In the log itself, as soon as somebody reads it again.
    fn tell_of_lost(&mut self) {
        let lost = lost_lines();
        if self.has_reader && lost > self.told {
            tracing::warn!("{} lines of this log are lost: nobody took them in time", lost - self.told);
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

    /// A reader that takes a line whenever it is told how, and says what it took.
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
    fn who_says_something_waits_for_no_reader_and_what_is_lost_is_counted_and_told() {
        let (answer, answers) = std::sync::mpsc::channel();
        let (sender, taken) = std::sync::mpsc::channel();
        let log = Log::to(Reader { answers, taken: sender });
        let subscriber = tracing_subscriber::fmt().with_writer(log.clone()).finish();
        tracing::subscriber::set_global_default(subscriber).expect("the only test with one");
        // Nobody reads. Were one of these to wait, the test would not end.
        for n in 0..2 * LINES_MAX {
            tracing::info!("line {n}");
        }
        assert!(lost_lines() >= LINES_MAX as u64 - 1, "{} are lost", lost_lines());
        log.finish();
        // The first reader fails, the next one takes what is left, and hears of the rest.
        answer.send(Err(ErrorKind::StorageFull.into())).expect("the log lives");
        for _ in 0..LINES_MAX + 1 {
            answer.send(Ok(())).expect("the log lives");
        }
        let lines: Vec<String> = taken.iter().take_while(|line| !line.contains("are lost")).collect();
        assert!(lines.len() >= LINES_MAX - 1, "{} lines came", lines.len());
        assert!(lines[0].contains("line 1"), "{}", lines[0]);
    }
}
