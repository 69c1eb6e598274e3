//! A private PostgreSQL server.
#![expect(clippy::unwrap_used, reason = "test support panics on failure")]

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::LazyLock;

use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;

use crate::{free_port, wait_for};

/// The user ID that PostgreSQL runs as when the tests run as root, because PostgreSQL refuses to run as root.
const UNPRIVILEGED_UID: u32 = 65534;

/// The directory of PostgreSQL's programs: the newest in Debian's layout, or else the one in `PATH`.
static PROGRAMS: LazyLock<PathBuf> = LazyLock::new(|| {
    let has_server = |dir: &PathBuf| dir.join("initdb").exists();
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let debian = versions.map(|version| version.path().join("bin")).filter(has_server).max();
    let in_path = || std::env::split_paths(&std::env::var_os("PATH")?).find(has_server);
    debian.or_else(in_path).expect("PostgreSQL is installed; `cargo xtask test --install postgres` installs it")
});

/// Runs a command. Returns its standard output on success, and its standard error on failure.
pub fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Returns a command that runs in `dir` as a user that PostgreSQL accepts, with PostgreSQL's programs in `PATH`.
pub fn as_server(program: &Path, dir: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(dir).env_clear().env("PATH", format!("{}:/usr/bin:/bin", PROGRAMS.display()));
    if geteuid().is_root() {
        command.uid(UNPRIVILEGED_UID).gid(UNPRIVILEGED_UID);
    }
    command
}

pub fn give_to_server(path: &Path) {
    if geteuid().is_root() {
        chown(path, Some(UNPRIVILEGED_UID), Some(UNPRIVILEGED_UID)).unwrap();
    }
}

#[derive(Debug)]
pub struct Postgres {
    pub port: u16,
    dir: TempDir,
    server: Option<Child>,
}

impl Postgres {
    pub fn create() -> Postgres {
        let mut postgres = Postgres { port: free_port(), dir: tempfile::tempdir_in("/tmp").unwrap(), server: None };
        give_to_server(postgres.dir.path());
        let flags = ["-D", "data", "-U", "admin", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"];
        output(postgres.command("initdb").args(flags)).unwrap();
        // Disabling fsync is safe here: the tests kill processes, not the machine, so the page cache survives.
        let settings = "max_prepared_transactions = 32\nshared_buffers = 8MB\nfsync = off\n\
            listen_addresses = '127.0.0.1'\ndynamic_shared_memory_type = mmap\n";
        postgres.write("postgresql.conf", settings);
        postgres.start();
        postgres
    }

    fn command(&self, program: &str) -> Command {
        let mut command = as_server(&PROGRAMS.join(program), self.dir.path());
        command.env("PGPORT", self.port.to_string());
        command
    }

    /// Writes a file in the data directory.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.dir.path().join("data").join(name);
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        give_to_server(&path);
    }

    fn start(&mut self) {
        wait_for("PostgreSQL to start", || {
            // Start the server again if it has exited. PostgreSQL exits at startup if a killed backend is still
            // attached to its shared memory.
            if self.server.as_mut().is_none_or(|server| server.try_wait().unwrap().is_some()) {
                let mut command = self.command("postgres");
                command.args(["-D", "data", "-k"]).arg(self.dir.path());
                self.server = Some(command.stderr(File::create(self.dir.path().join("log")).unwrap()).spawn().unwrap());
            }
            self.try_sql("postgres", "SELECT 1").ok()
        });
    }

    /// Sends SIGKILL to the server and its backends, and starts it again.
    pub fn crash(&mut self) {
        let backends = self.sql("SELECT pid FROM pg_stat_activity WHERE pid <> pg_backend_pid()");
        let mut server = self.server.take().unwrap();
        // Suspend the server with SIGSTOP first. It then cannot reap its children, so their process IDs cannot be
        // reused.
        kill_process(Pid::from_child(&server), Signal::STOP).unwrap();
        for pid in backends.lines() {
            let _ = kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL);
        }
        server.kill().unwrap();
        server.wait().unwrap();
        self.start();
    }

    pub fn try_sql(&self, database: &str, sql: &str) -> Result<String, String> {
        output(
            self.command("psql").args(["-XAtq", "-U", "admin", "-d", database, "-c", sql, "-h"]).arg(self.dir.path()),
        )
    }

    pub fn sql(&self, sql: &str) -> String {
        self.try_sql("postgres", sql).unwrap()
    }

    /// The database `postgres` as SQL statements.
    pub fn dump(&self) -> Result<String, String> {
        let flags = ["--inserts", "--no-owner", "-U", "admin", "-d", "postgres", "-h"];
        output(self.command("pg_dump").args(flags).arg(self.dir.path()))
    }

    pub fn prepared(&self) -> usize {
        self.sql("SELECT count(*) FROM pg_prepared_xacts").parse().unwrap()
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if let Some(mut server) = self.server.take() {
            let _ = kill_process(Pid::from_child(&server), Signal::QUIT);
            let _ = server.wait();
        }
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.dir.path().join("log")).unwrap_or_default());
        }
    }
}
