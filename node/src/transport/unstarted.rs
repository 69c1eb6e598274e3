//! Serves the peer port of a member that has not started: one that is restoring its data, or whose data is damaged.

use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::select_all;
use futures::{StreamExt, stream};
use quorate_datadir::layout::LOG;
use quorate_log::{DiskDirectory, DiskPath, salvage_log};
use quorate_raft::types::{Entry, Index, LogPosition};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, watch};

use super::dial::{read_small_frame, write_frame};
use super::frame::{ConnectionPurpose, Frame, Hello};
use super::listener::greeted;
use super::repairs::fitting_answer;
use crate::system::connections::{ConnectionSlot, ConnectionSlots};
use crate::system::memory::budget::ClientBudgets;
use crate::system::port::PortKind;
use crate::tls::{ListenerGroup, Stream};

/// The number of connections that such a member serves at once.
const CONNECTIONS_MAX: usize = 32;
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The beginning of the refusal with which a damaged member tells its peers why it cannot start.
pub(crate) const CANNOT_START: &str = "it cannot start: ";

/// Passes each connection and its hello to `serve`, until the future is dropped.
pub(super) async fn accept_all(
    sockets: &[TcpListener],
    peer_tls: &ListenerGroup,
    serve: impl AsyncFn(Stream, Box<Hello>) -> Result<()>,
) -> Infallible {
    let (slots, budgets) = (ConnectionSlots::new(CONNECTIONS_MAX), ClientBudgets::of(PortKind::Peer));
    let accept = async |()| {
        while !sockets.is_empty() {
            match select_all(sockets.iter().map(|socket| Box::pin(socket.accept()))).await.0 {
                Ok((stream, address)) => {
                    if let Some(slot) = slots.admit(&budgets, Some(address.ip()), true).await {
                        return Some((((stream, address), slot), ()));
                    }
                }
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
        None
    };
    let serve = async |(stream, address)| {
        let (stream, hello) = greeted(stream, address, peer_tls).await?;
        serve(stream, hello).await
    };
    let handle = async |(connection, slot): (_, ConnectionSlot)| {
        let ended = tokio::select! { ended = serve(connection) => ended, () = slot.account().evicted() => Ok(()) };
        if let Err(error) = ended {
            tracing::debug!("peer connection ended: {error:#}");
        }
    };
    stream::unfold((), &accept).for_each_concurrent(None, &handle).await;
    std::future::pending().await
}

/// A member whose data directory is damaged. It gives its readable entries to other damaged members, and tells running
/// members why it cannot start.
pub(crate) struct DamagedMember<'a> {
    data_dir: DiskPath,
    peer_tls: &'a ListenerGroup,
    /// Empty while a repair is still likely to succeed.
    fault_text: watch::Receiver<String>,
    /// Held while the log is read, so that only one copy of it is in memory.
    reading: Mutex<()>,
}

impl<'a> DamagedMember<'a> {
    pub(crate) fn new(
        data_dir: DiskPath,
        peer_tls: &'a ListenerGroup,
        fault_text: watch::Receiver<String>,
    ) -> DamagedMember<'a> {
        DamagedMember { data_dir, peer_tls, fault_text, reading: Mutex::new(()) }
    }

    /// Serves the peer port until `work` ends.
    pub(crate) async fn serve_during<T>(&self, sockets: &[TcpListener], work: impl Future<Output = T>) -> T {
        tokio::select! {
            done = work => done,
            never = accept_all(sockets, self.peer_tls, async |stream, hello| self.answer(stream, &hello).await) => match never {},
        }
    }

    async fn answer(&self, mut stream: Stream, hello: &Hello) -> Result<()> {
        if hello.purpose != ConnectionPurpose::Repair {
            let why = self.fault_text.borrow().clone();
            ensure!(!why.is_empty(), "this member is still repairing its data");
            return write_frame(&mut stream, &Frame::Welcome { refusal: Some(format!("{CANNOT_START}{why}").into()) })
                .await;
        }
        write_frame(&mut stream, &Frame::Welcome { refusal: None }).await?;
        loop {
            let Frame::EntriesRequest { first, last } = read_small_frame(&mut stream).await? else {
                bail!("a damaged member can give only log entries")
            };
            let (reading, dir, hello) = (self.reading.lock().await, self.data_dir.join(LOG), hello.clone());
            let entries = tokio::task::spawn_blocking(move || read_entries(&dir, &hello, first..=last)).await??;
            drop(reading);
            write_frame(&mut stream, &Frame::Entries(entries)).await?;
        }
    }
}

/// Reads what is left of a range of entries in a damaged log.
fn read_entries(dir: &DiskPath, caller: &Hello, range: RangeInclusive<Index>) -> Result<Vec<Entry>> {
    let read = salvage_log(&mut DiskDirectory::read_only(dir)?, LogPosition::default())?;
    let is_peer = (caller.cluster_id, caller.incarnation) == (read.owner.cluster_id, read.owner.incarnation);
    ensure!(is_peer, "the caller belongs to another cluster");
    let entries = read.log.entries.iter().chain(read.loss.iter().flat_map(|loss| &loss.readable));
    Ok(fitting_answer(entries.filter(|entry| range.contains(&entry.index))))
}
