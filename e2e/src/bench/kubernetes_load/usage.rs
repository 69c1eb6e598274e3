//! Reads the CPU time of threads and the writes of a disk from the kernel.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};

use crate::bench::cluster::process_cpu_us;

/// The name for the time that threads used between their last sample and their exit.
const EXITED: &str = "(exited)";

/// The CPU time that the threads of a process use after the meter is started.
#[derive(Debug)]
pub struct ThreadMeter {
    pid: u32,
    process_before_us: f64,
    latest_us: BTreeMap<OsString, f64>,
    by_name_us: BTreeMap<String, f64>,
}

impl ThreadMeter {
    pub fn start(pid: u32) -> Result<ThreadMeter> {
        let process_before_us = process_cpu_us(pid)?;
        let mut meter = ThreadMeter { pid, process_before_us, latest_us: BTreeMap::new(), by_name_us: BTreeMap::new() };
        meter.sample()?;
        meter.by_name_us.clear();
        Ok(meter)
    }

    /// Must be called regularly, because the kernel forgets a thread when it exits.
    pub fn sample(&mut self) -> Result<()> {
        for thread in std::fs::read_dir(format!("/proc/{}/task", self.pid))?.flatten() {
            let read = |file: &str| std::fs::read_to_string(thread.path().join(file));
            let (Ok(name), Ok(times)) = (read("comm"), read("schedstat")) else { continue };
            let now_us = times.split(' ').next().unwrap_or_default().parse::<f64>()? / 1e3;
            let before_us = self.latest_us.insert(thread.file_name(), now_us).unwrap_or(0.0);
            *self.by_name_us.entry(name.trim().to_owned()).or_default() += (now_us - before_us).max(0.0);
        }
        Ok(())
    }

    /// Returns the microseconds per operation, by thread name.
    pub fn finish(mut self, operations: f64) -> Result<BTreeMap<String, f64>> {
        self.sample()?;
        let rest = process_cpu_us(self.pid)? - self.process_before_us - self.by_name_us.values().sum::<f64>();
        self.by_name_us.insert(EXITED.to_owned(), rest.max(0.0));
        Ok(self.by_name_us.into_iter().map(|(name, us)| (name, us / operations)).collect())
    }
}

/// Flushes the file system of `dir`, and returns the bytes that all processes have written to its device, or NaN if it
/// has no device. The counter of a process is unsuitable, because it can greatly overstate small writes.
pub fn device_written_bytes(dir: &Path) -> Result<f64> {
    const SECTOR_BYTES: f64 = 512.0;
    rustix::fs::syncfs(std::fs::File::open(dir)?)?;
    let device = dir.metadata()?.dev();
    let path = format!("/sys/dev/block/{}:{}/stat", rustix::fs::major(device), rustix::fs::minor(device));
    let Ok(counters) = std::fs::read_to_string(&path) else { return Ok(f64::NAN) };
    let sectors = counters.split_whitespace().nth(6).with_context(|| format!("{path} has no written sectors"))?;
    Ok(sectors.parse::<f64>()? * SECTOR_BYTES)
}
