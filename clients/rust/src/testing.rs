//! A real member for an application's tests.
//!
//! ```no_run
//! # async fn example() -> std::io::Result<()> {
//! let member = quorate_client::testing::TestMember::start().await?;
//! let client = member.client().await?;
//! assert!(client.put("stock", "5").await.is_ok());
//! # Ok(())
//! # }
//! ```

use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_proto::etcdserverpb::MemberListRequest;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use tokio::time::{Instant, sleep, timeout};

use crate::{Client, ClientConfig};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// The number of attempts to start the member. A start can fail because another process takes a chosen port before the
/// member listens on it.
const START_ATTEMPTS: usize = 3;
const LOG_LINES: usize = 20;

/// A cluster of one `quorate-node` process on loopback. Dropping it kills the process and deletes its data.
#[derive(Debug)]
pub struct TestMember {
    program: PathBuf,
    flags: Vec<String>,
    /// The member name. It is unique, so that a probe can distinguish this member from another process on the same
    /// port.
    name: String,
    directory: PathBuf,
    /// The client, peer and admin URLs.
    urls: [String; 3],
    process: Option<Child>,
}

impl TestMember {
    /// Starts the program that `QUORATE_NODE` names, or else `quorate-node` from `PATH`, and waits until it serves
    /// requests.
    pub async fn start() -> io::Result<TestMember> {
        let program = std::env::var_os("QUORATE_NODE").filter(|path| !path.is_empty());
        TestMember::start_with(program.unwrap_or_else(|| "quorate-node".into()), &[]).await
    }

    /// Like [`TestMember::start`], but runs `program` and passes `flags` as additional arguments.
    pub async fn start_with(program: impl Into<PathBuf>, flags: &[&str]) -> io::Result<TestMember> {
        let (program, mut attempts) = (program.into(), 1);
        loop {
            let name = format!("quorate-test-{}", uuid::Uuid::now_v7().simple());
            let (urls, directory) = (free_urls()?, std::env::temp_dir().join(&name));
            fs::create_dir(&directory)?;
            let flags = flags.iter().map(ToString::to_string).collect();
            let mut member = TestMember { program: program.clone(), flags, name, directory, urls, process: None };
            match member.restart().await {
                Err(error) if error.kind() == io::ErrorKind::Other && attempts < START_ATTEMPTS => attempts += 1,
                result => return result.map(|()| member),
            }
        }
    }

    pub fn endpoint(&self) -> &str {
        &self.urls[0]
    }

    /// The URL for administrative calls, such as changing a cluster setting.
    pub fn admin_endpoint(&self) -> &str {
        &self.urls[2]
    }

    pub fn config(&self) -> ClientConfig {
        ClientConfig::new([self.endpoint()])
    }

    pub async fn client(&self) -> io::Result<Client> {
        Client::connect(self.config()).await.map_err(io::Error::other)
    }

    /// Kills the process, as a crash would. The data is kept for [`TestMember::restart`].
    pub fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            // These calls fail only if the process has already exited.
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Stops the member if it is running, starts it with the same ports and data, and waits until it serves requests.
    pub async fn restart(&mut self) -> io::Result<()> {
        self.stop();
        self.process = Some(self.spawn()?);
        let deadline = Instant::now() + START_TIMEOUT;
        while timeout(PROBE_TIMEOUT, self.is_serving()).await != Ok(Some(true)) {
            if let Some(status) = self.process.as_mut().map(Child::try_wait).transpose()?.flatten() {
                return Err(self.failure(io::ErrorKind::Other, &format!("exited with {status}")));
            }
            if Instant::now() >= deadline {
                return Err(self.failure(io::ErrorKind::TimedOut, &format!("did not serve within {START_TIMEOUT:?}")));
            }
            sleep(PROBE_INTERVAL).await;
        }
        Ok(())
    }

    /// Everything that the member has logged.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.directory.join("log")).unwrap_or_default()).into_owned()
    }

    fn spawn(&self) -> io::Result<Child> {
        let log = File::options().create(true).append(true).open(self.directory.join("log"))?;
        let [client, peer, admin] = &self.urls;
        let mut command = Command::new(&self.program);
        command.args(["--name", &self.name, "--data-dir"]).arg(self.directory.join("data"));
        command.args(["--listen-client-urls", client, "--listen-peer-urls", peer, "--listen-admin-urls", admin]);
        // Use small log segments. With the default size, each start would write 128 MiB.
        if !self.flags.iter().any(|flag| flag.starts_with("--log-segment-bytes")) {
            command.arg("--log-segment-bytes=8388608");
        }
        // Remove the `ETCD_*` and `QUORATE_*` environment variables, because the member would read them as flags.
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("ETCD_") || name.starts_with("QUORATE_")) {
                command.env_remove(name);
            }
        }
        command.args(&self.flags).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn().map_err(|error| {
            let message = format!(
                "cannot run {}: {error}; add quorate-node to PATH, or set QUORATE_NODE",
                self.program.display()
            );
            io::Error::new(error.kind(), message)
        })
    }

    async fn is_serving(&self) -> Option<bool> {
        let client = self.client().await.ok()?;
        let listed =
            ClusterClient::new(client.connection()).member_list(MemberListRequest { linearizable: true }).await.ok()?;
        Some(listed.get_ref().members.iter().any(|member| member.name == self.name))
    }

    fn failure(&self, kind: io::ErrorKind, what: &str) -> io::Error {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
        io::Error::new(kind, format!("{} {what}. Its log ends with:\n{tail}", self.program.display()))
    }
}

impl Drop for TestMember {
    fn drop(&mut self) {
        self.stop();
        let _ = fs::remove_dir_all(&self.directory);
    }
}

fn free_urls() -> io::Result<[String; 3]> {
    let bind = || TcpListener::bind("127.0.0.1:0");
    let url = |listener: &TcpListener| io::Result::Ok(format!("http://{}", listener.local_addr()?));
    let (client, peer, admin) = (bind()?, bind()?, bind()?);
    Ok([url(&client)?, url(&peer)?, url(&admin)?])
}
