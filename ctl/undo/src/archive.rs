//! Access to the log archive, either directly or through a process that runs next to the archiver.

use std::fmt::Debug;

use anyhow::{Context, Result};
use base64::Engine;
use clap::Args;
use futures::future::LocalBoxFuture;
use prost::Message;
use quorate_archive::{ChangePage, ChangeQuery};
use quorate_repository::{Repository, RepositoryOptions};
use tokio::sync::mpsc::{self, Sender};

/// Runs `quoratectl read-archive` remotely, in an environment that has the volume, network access and credentials for
/// the archive.
pub trait RemoteArchive: Debug {
    /// Sends each line that the command prints to `lines`. Returns false if the cluster has no archive.
    fn run<'a>(&'a self, command: &'a ArchiveCommand, lines: Sender<String>) -> LocalBoxFuture<'a, Result<bool>>;
}

/// A call of `quoratectl read-archive`.
#[derive(Debug)]
pub struct ArchiveCommand(String);

impl ArchiveCommand {
    /// Returns the command line: the program and its arguments. The repository flags are copied from the archiver's
    /// arguments, which have the form `--FLAG=VALUE`.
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

#[derive(Debug)]
pub enum ArchiveAccess<'a> {
    Direct(Box<Repository>),
    Remote(&'a dyn RemoteArchive),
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

pub fn encode_line(message: &impl Message) -> String {
    base64::engine::general_purpose::STANDARD.encode(message.encode_to_vec())
}

pub fn decode_line<M: Message + Default>(line: &str) -> Result<M> {
    Ok(M::decode(&base64::engine::general_purpose::STANDARD.decode(line)?[..])?)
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
