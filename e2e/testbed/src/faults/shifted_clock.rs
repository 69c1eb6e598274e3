//! Shifts the wall clock of a running process, without changing the clock of the machine.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The wall clock of the processes that are started with [`ShiftedClock::env`]. Their monotonic clocks and the times
/// of their files do not change. It needs Linux, `cc`, and a dynamically linked program. Every function panics on
/// failure.
#[derive(Debug)]
pub struct ShiftedClock {
    library: PathBuf,
    offset: PathBuf,
}

impl ShiftedClock {
    /// Creates a clock with no offset. `dir` is created if necessary, and must not be used by another clock.
    pub fn new(dir: &Path) -> ShiftedClock {
        std::fs::create_dir_all(dir).expect("the directory of the clock");
        let dir = dir.canonicalize().expect("an absolute path");
        let [source, library, offset] = ["clock.c", "clock.so", "offset"].map(|name| dir.join(name));
        std::fs::write(&source, include_str!("shifted_clock.c")).expect("the source is written");
        std::fs::write(&offset, [0; 24]).expect("the offset is written");
        let status = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).arg("-ldl").status();
        assert!(status.expect("cc is installed").success(), "cannot compile {}", source.display());
        ShiftedClock { library, offset }
    }

    /// The environment variables that make a process use this clock.
    pub fn env(&self) -> Vec<(String, String)> {
        let variables = [("LD_PRELOAD", &self.library), ("SHIFTED_CLOCK_FILE", &self.offset)];
        variables.map(|(name, path)| (name.to_owned(), path.display().to_string())).into()
    }

    /// Steps the clock to `ms` milliseconds ahead of the machine's clock.
    pub fn set_offset_ms(&self, ms: i64) {
        let file = File::options().read(true).write(true).open(&self.offset).expect("the offset file");
        let mut current = [0];
        file.read_exact_at(&mut current, 0).expect("the current slot");
        let next = 1 - current[0];
        file.write_all_at(&ms.to_ne_bytes(), 8 + 8 * u64::from(next)).expect("the offset is written");
        file.write_all_at(&[next], 0).expect("the slot is selected");
    }
}
