//! The flags with which `history` and `undo` select keys and find the log archive.

pub(crate) mod text;

use std::ffi::OsString;

use anyhow::{Context, Result};
use bytes::Bytes;
use clap::Args;
use quorate_archive::ChangeQuery;
use quorate_repository::{HistoryId, RepositoryOptions};
use quorate_undo::{ArchiveAccess, ChangeReader, KeySet, RemoteArchive, decode_line, encode_line};
use serde_json::Value;
use tokio::sync::mpsc;

use crate::OutputFormat;
use crate::invocation::Invocation;
use crate::usage::UsageError;

const HEADING: &str = "Repository";

#[derive(Args, Clone, Debug)]
pub(crate) struct KeySelection {
    /// The keys, or with --prefix the beginnings of the keys
    #[arg(value_name = "KEY", required = true)]
    names: Vec<OsString>,
    /// Select all keys that begin with a KEY
    #[arg(long = "prefix")]
    pub is_prefix: bool,
}

impl KeySelection {
    fn keys(&self) -> Result<KeySet> {
        // An empty argument is often an unset shell variable, which must not silently widen a list of prefixes to all
        // keys.
        if self.names.iter().any(|name| name.is_empty()) && (!self.is_prefix || self.names.len() > 1) {
            let remedy = if self.is_prefix { "remove it, or give it alone" } else { "name a key, or add --prefix" };
            return Err(UsageError::new(format!("KEY is empty: {remedy} to select all keys")).into());
        }
        let names = self.names.iter().map(|name| Bytes::copy_from_slice(name.as_encoded_bytes()));
        KeySet::new(names.collect(), self.is_prefix).context("no KEY is given")
    }

    /// Returns a hint about `--prefix`, because omitting that flag is the most likely reason why no change was found.
    pub fn prefix_hint(&self) -> &'static str {
        if self.is_prefix { "" } else { "; add --prefix to select all keys that begin with KEY" }
    }
}

// In the commands that use these flags, `--prefix` selects keys. The repository's `--prefix` flag is therefore renamed
// to `--repository-prefix`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("prefix", |arg| arg.long("repository-prefix")))]
pub(crate) struct ArchiveArgs {
    #[command(flatten)]
    repository: RepositoryOptions,
    /// Read the archive of this history, to see changes from before a restore. `quoratectl backup list` shows the
    /// histories
    #[arg(long, value_name = "HISTORY", conflicts_with = "no_archive", help_heading = HEADING)]
    pub history: Option<HistoryId>,
    /// Read only the revisions that the cluster has not compacted
    #[arg(long, help_heading = HEADING)]
    no_archive: bool,
}

impl ArchiveArgs {
    pub async fn reader<'a>(
        &self,
        invocation: &Invocation,
        selection: &KeySelection,
        remote: Option<&'a dyn RemoteArchive>,
        accepts_replica: bool,
    ) -> Result<ChangeReader<'a>> {
        let (keys, archive) = (selection.keys()?, self.open(remote)?);
        ChangeReader::open(
            invocation.client().await?.clone(),
            invocation.connection.config()?,
            keys,
            archive,
            self.history,
            accepts_replica,
        )
        .await
    }

    /// Chooses where to read the archive. A repository that is set on the command line or in the environment takes
    /// precedence over `remote`.
    fn open<'a>(&self, remote: Option<&'a dyn RemoteArchive>) -> Result<Option<ArchiveAccess<'a>>> {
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
