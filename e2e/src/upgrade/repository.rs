//! A backup repository in a directory, used through `quoratectl backup`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::process::{Child, Command};

use super::cluster::MixedCluster;
use super::{WAIT_LIMIT, contents, eventually, output, read};

pub struct DirectoryRepository {
    programs: PathBuf,
    dir: PathBuf,
    key_file: Option<PathBuf>,
}

/// A running `quoratectl backup archive`.
pub struct RunningArchiver {
    child: Child,
    log: PathBuf,
}

impl DirectoryRepository {
    /// Creates `dir` if it does not exist. Logs and fetched files are written next to it.
    pub fn open(programs: &Path, dir: PathBuf, key_file: Option<PathBuf>) -> Result<DirectoryRepository> {
        std::fs::create_dir_all(&dir)?;
        Ok(DirectoryRepository { programs: programs.into(), dir, key_file })
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(self.programs.join("quoratectl"));
        command.arg("backup").args(args).arg("--json").arg("--repository").arg(&self.dir);
        if let Some(file) = &self.key_file {
            command.arg("--encryption-key-file").arg(file);
        }
        command
    }

    /// Runs a subcommand and returns its report.
    pub async fn run(&self, args: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&output(&mut self.command(args)).await?)?)
    }

    /// Starts an archiver and waits for its first base snapshot. The archiver uses the admin ports, which need no
    /// login.
    pub async fn archive(&self, cluster: &MixedCluster) -> Result<RunningArchiver> {
        let log = self.dir.with_extension("log");
        let mut command = self.command(&["archive", "--max-lag=3s", "--endpoints", &cluster.admin_urls().join(",")]);
        let child = command.stdout(Stdio::null()).stderr(File::create(&log)?).kill_on_drop(true).spawn()?;
        self.wait_for_revision(cluster.status(0).await?.revision.try_into()?).await?;
        Ok(RunningArchiver { child, log })
    }

    /// Returns the recovery windows, which are the ranges of the archived log that can be restored.
    pub async fn windows(&self) -> Result<Vec<Value>> {
        Ok(self.run(&["list"]).await?["windows"].as_array().cloned().unwrap_or_default())
    }

    /// Waits until `revision` is archived, and returns the restore window that contains it.
    pub async fn wait_for_revision(&self, revision: i64) -> Result<Value> {
        eventually(&format!("revision {revision} to be archived"), async || {
            let found =
                self.windows().await?.into_iter().find(|window| window["toRevision"].as_i64() >= Some(revision));
            found.with_context(|| read(&self.dir.with_extension("log")).unwrap_or_default())
        })
        .await
    }

    /// Runs `backup fetch` with the flags in `selector`, and returns the path of the resulting backup file. If the
    /// command replays the log, it also verifies the recorded state hashes.
    pub async fn fetch(&self, selector: &[&str]) -> Result<PathBuf> {
        let file = self.dir.with_extension("db");
        output(self.command(&["fetch"]).arg(&file).args(selector)).await?;
        Ok(file)
    }

    /// Starts a member from the backup that `backup fetch` produces with the flags in `selector`, and returns the
    /// member's contents.
    pub async fn restore(&self, selector: &[&str]) -> Result<Vec<String>> {
        let dir = self.dir.with_extension(uuid::Uuid::now_v7().to_string());
        contents::after_start_from(&self.programs, &self.fetch(selector).await?, dir).await
    }
}

impl RunningArchiver {
    /// Stops the archiver. Returns once it has uploaded every acknowledged write.
    pub async fn stop(mut self) -> Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        kill_process(pid.context("the archiver has exited")?, Signal::TERM)?;
        let exit = tokio::time::timeout(WAIT_LIMIT, self.child.wait()).await.context("the archiver did not stop")??;
        ensure!(exit.success(), "the archiver ended with {exit}: {}", read(&self.log)?);
        Ok(())
    }
}
