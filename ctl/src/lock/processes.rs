//! Lists processes, and finds those that descend from a command.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ListedProcess {
    pub id: i32,
    pub parent: i32,
    pub group: i32,
}

/// Lists the processes that have not exited.
pub(super) fn list() -> Vec<ListedProcess> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return list_with_ps().unwrap_or_default() };
    let read = |entry: std::fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        // The program's name precedes the fields, and can contain any byte.
        parse(id, String::from_utf8_lossy(&stat).rsplit_once(')')?.1)
    };
    entries.flatten().filter_map(read).collect()
}

/// macOS has no procfs.
fn list_with_ps() -> Option<Vec<ListedProcess>> {
    let mut command = Command::new("/bin/ps");
    command.args(["-A", "-o", "pid=", "-o", "state=", "-o", "ppid=", "-o", "pgid="]).stdout(Stdio::piped());
    let ps = command.spawn().ok()?;
    let own = ps.id().cast_signed();
    let output = String::from_utf8(ps.wait_with_output().ok()?.stdout).ok()?;
    let rows = output.lines().filter_map(|line| line.trim_start().split_once(' '));
    Some(rows.filter_map(|(id, fields)| parse(id.parse().ok()?, fields)).filter(|process| process.id != own).collect())
}

/// Parses the state, the parent and the group of a process.
fn parse(id: i32, fields: &str) -> Option<ListedProcess> {
    let mut fields = fields.split_whitespace();
    fields.next().filter(|state| !state.starts_with(['Z', 'X']))?;
    Some(ListedProcess { id, parent: fields.next()?.parse().ok()?, group: fields.next()?.parse().ok()? })
}

/// Returns the processes for which `is_root` is true, and their descendants.
pub(super) fn trees(all: &[ListedProcess], is_root: impl Fn(&ListedProcess) -> bool) -> Vec<ListedProcess> {
    let mut found = BTreeSet::new();
    let mut unvisited: Vec<_> = all.iter().filter(|process| is_root(process)).collect();
    while let Some(next) = unvisited.pop() {
        if found.insert(next.id) {
            unvisited.extend(all.iter().filter(|process| process.parent == next.id));
        }
    }
    all.iter().filter(|process| found.contains(&process.id)).copied().collect()
}
