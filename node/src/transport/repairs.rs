//! Fetches log entries from a peer to repair a corrupt log. The request is read-only, so any member of the cluster may
//! send it.

use anyhow::{Context, Result, bail};
use quorate_log::MissingEntries;
use quorate_raft::types::Entry;
use tokio::sync::oneshot;

use super::Local;
use super::frame::{Frame, Hello};
use super::link::{connect, read_frame, write_frame};
use crate::mailbox::channels::DriverInput;
use crate::tls::{ListenerGroup, Stream};

/// Maximum bytes of entries per response. A single entry may exceed it.
pub(crate) const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Timeout for one response.
const ANSWER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Fetches consecutive log entries from the member at `url`, beginning at the start of `range`.
pub(crate) async fn ask_entries(
    url: &str,
    peer_tls: &ListenerGroup,
    hello: &Hello,
    range: MissingEntries,
) -> Result<Vec<Entry>> {
    let mut stream = connect(&[url.to_owned()], peer_tls, hello).await?;
    let mut entries: Vec<Entry> = Vec::new();
    let mut first = range.first;
    while first <= range.last {
        write_frame(&mut stream, &Frame::EntriesRequest { first, last: range.last }).await?;
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, read_frame(&mut stream)).await.context("no answer")??;
        let Frame::Entries(given) = answer else { bail!("unexpected response frame") };
        let Some(last) = given.last() else { break };
        if last.index < first || given.iter().any(|entry| entry.index < range.first || entry.index > range.last) {
            bail!("the peer sent entries outside the requested range");
        }
        first = last.index + 1;
        entries.extend(given);
    }
    Ok(entries)
}

/// Serves requests for entries until the peer closes the connection.
pub(super) async fn answer(stream: &mut Stream, local: &Local) -> Result<()> {
    loop {
        let Frame::EntriesRequest { first, last } = read_frame(stream).await? else {
            bail!("unexpected request frame")
        };
        let (sender, entries) = oneshot::channel();
        local.inbox.send(DriverInput::Entries { range: MissingEntries { first, last }, sender })?;
        let entries = tokio::time::timeout(ANSWER_TIMEOUT, entries)
            .await
            .context("timed out waiting for log entries from the Raft driver")??;
        write_frame(stream, &Frame::Entries(entries)).await?;
    }
}
