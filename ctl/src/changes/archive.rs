//! Access to the log archive, either directly or through a process that runs next to the archiver.

use std::fmt::Debug;

use anyhow::{Context, Result};
use base64::Engine;
use clap::Args;
use futures::future::LocalBoxFuture;
use prost::Message;
use quorate_archive::{ChangePage, ChangeQuery};
use quorate_repository::{HistoryId, Repository, RepositoryOptions};
use serde_json::Value;
use tokio::sync::mpsc::{self, Sender};

use crate::OutputFormat;
use crate::output::base64;
use crate::usage::UsageError;

const HEADING: &str = "Repository";

// In the commands that use these flags, `--prefix` selects keys. The repository's `--prefix` flag is therefore renamed to
// `--repository-prefix`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("prefix", |arg| arg.long("repository-prefix")))]
pub(crate) struct ArchiveArgs {
    #[command(flatten)]
    repository: RepositoryOptions,
    /// Read the archive of this history, to see changes from before a restore. `quoratectl backup list` shows the histories
    #[arg(long, value_name = "HISTORY", conflicts_with = "no_archive", help_heading = HEADING)]
    pub history: Option<HistoryId>,
    /// Read only the revisions that the cluster has not compacted
    #[arg(long, help_heading = HEADING)]
    no_archive: bool,
}

/// Runs `quoratectl read-archive` remotely, in an environment that has the volume, network access and credentials for the archive.
pub trait RemoteArchive: Debug {
    /// Sends each line that the command prints to `lines`. Returns false if the cluster has no archive.
    fn run<'a>(&'a self, command: &'a ArchiveCommand, lines: Sender<String>) -> LocalBoxFuture<'a, Result<bool>>;
}

/// A call of `quoratectl read-archive`.
#[derive(Debug)]
pub struct ArchiveCommand(String);

impl ArchiveCommand {
    /// Returns the command line: the program and its arguments. The repository flags are copied from the archiver's arguments, which
    /// have the form `--FLAG=VALUE`.
    pub fn words(&self, archiver_args: &[String]) -> Vec<String> {
        let flags = RepositoryOptions::augment_args(clap::Command::new("repository"));
        let is_repository_flag = |arg: &&String| {
            let name = arg.strip_prefix("--").and_then(|rest| rest.split('=').next());
            name.is_some() && flags.get_arguments().any(|flag| flag.get_long() == name)
        };
        let command = ["quoratectl", "read-archive", &self.0].map(str::to_owned);
        command.into_iter().chain(archiver_args.iter().filter(is_repository_flag).cloned()).collect()
    }
}

pub(crate) enum ArchiveAccess<'a> {
    Direct(Box<Repository>),
    Remote(&'a dyn RemoteArchive),
}

impl ArchiveArgs {
    /// Chooses where to read the archive. A repository that is set on the command line or in the environment takes precedence over
    /// `remote`.
    pub fn open<'a>(&self, remote: Option<&'a dyn RemoteArchive>) -> Result<Option<ArchiveAccess<'a>>> {
        if self.no_archive {
            return Ok(None);
        }
        if self.repository.repository.as_ref().is_some_and(|url| !url.trim().is_empty()) {
            return Ok(Some(ArchiveAccess::Direct(Box::new(self.repository.open()?))));
        }
        if let Some(history) = self.history.filter(|_| remote.is_none()) {
            return Err(
                UsageError::new(format!("--history {history} requires the log archive: add --repository")).into()
            );
        }
        Ok(remote.map(ArchiveAccess::Remote))
    }
}

impl ArchiveAccess<'_> {
    /// Sends the result of `query` to `pages`. Returns false if the cluster has no archive.
    pub async fn read(&self, query: &ChangeQuery, pages: Sender<ChangePage>) -> Result<bool> {
        let read = match self {
            ArchiveAccess::Direct(repository) => {
                repository.archived_changes(query, pages).await.map(|()| true).map_err(anyhow::Error::from)
            }
            ArchiveAccess::Remote(remote) => {
                let (command, (sender, mut lines)) = (ArchiveCommand(encode_line(query)), mpsc::channel::<String>(1));
                let decoding = async move {
                    while let Some(line) = lines.recv().await {
                        pages.send(decode_line(&line)?).await?;
                    }
                    anyhow::Ok(())
                };
                tokio::try_join!(remote.run(&command, sender), decoding).map(|(exists, ())| exists)
            }
        };
        read.context("cannot read the log archive (--no-archive skips it)")
    }
}

pub(crate) fn encode_line(message: &impl Message) -> String {
    base64(message.encode_to_vec())
}

pub(crate) fn decode_line<M: Message + Default>(line: &str) -> Result<M> {
    Ok(M::decode(&base64::engine::general_purpose::STANDARD.decode(line)?[..])?)
}

#[derive(Args, Debug)]
pub(crate) struct ReadArchiveArgs {
    /// The encoded query
    query: String,
    #[command(flatten)]
    repository: RepositoryOptions,
}

impl ReadArchiveArgs {
    /// Prints one encoded page per line.
    pub async fn run(&self) -> Result<()> {
        let query: ChangeQuery = decode_line(&self.query).context("the query is not valid")?;
        let (repository, (sender, mut pages)) = (self.repository.open()?, mpsc::channel(1));
        let reading = async { anyhow::Ok(repository.archived_changes(&query, sender).await?) };
        let printing = async {
            while let Some(page) = pages.recv().await {
                OutputFormat::Simple.print(encode_line(&page), &Value::Null)?;
            }
            anyhow::Ok(())
        };
        tokio::try_join!(reading, printing).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_repository_flags_of_the_archiver_are_passed_on() {
        let archiver = "archive --prefix=shop/orders --endpoints=https://m0:2381 --key=/secrets/tls.key --keep-for=7d \
                        --repository=s3://backups --result-file=/dev/termination-log --workload-identity";
        let words = ArchiveCommand("QQ==".into()).words(&Vec::from_iter(archiver.split(' ').map(str::to_owned)));
        assert_eq!(
            words.join(" "),
            "quoratectl read-archive QQ== --prefix=shop/orders --repository=s3://backups --workload-identity"
        );
    }
}
