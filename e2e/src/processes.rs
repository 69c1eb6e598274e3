//! Finds processes that a test started indirectly, and for which it therefore has no handle.

use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};

/// Returns the ID and the command line of each process that has `path` in an argument.
pub fn that_mention(path: &Path) -> Vec<(Pid, Vec<String>)> {
    let path = path.display().to_string();
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = entries.filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let line = std::fs::read(entry.path().join("cmdline")).ok()?;
        let words: Vec<String> = String::from_utf8_lossy(&line).split('\0').map(str::to_owned).collect();
        words.iter().any(|word| word.contains(&path)).then_some((pid, words))
    });
    processes.collect()
}

/// Kills every process that has `path` in an argument. Migration tests need this because a guard process outlives its
/// command and retries until it has recovered the clusters. It would later connect to the servers of other runs that
/// reuse their ports.
pub fn kill_all_that_mention(path: &Path) {
    for (pid, _) in that_mention(path) {
        // The process may have exited meanwhile.
        let _ = kill_process(pid, Signal::KILL);
    }
}
