//! Reads the past changes of a key or prefix as one sequence, from the cluster and from its log archive.

use std::ops::RangeInclusive;

use anyhow::{Context, Result, bail, ensure};
use quorate_archive::{ChangePage, ChangeQuery};
use quorate_client::{Client, Keys, Reason};
use quorate_process::note;
use quorate_proto::quorate::v1::history_client::HistoryClient;
use quorate_proto::quorate::v1::{ChangesRequest, ChangesResponse, LogHistory, RevisionAtTime, RevisionChanges};
use quorate_repository::HistoryId;
use tokio::sync::mpsc;

use crate::archive::ArchiveAccess;

/// The revision of the first possible change. An empty store is at revision 1.
pub const FIRST_CHANGE: i64 = 2;
/// If the earliest and latest possible time of a write are further apart than this, its time is treated as unknown. A point-in-time
/// restore uses the same limit.
pub const UNCERTAINTY_MAX_US: u64 = 10_000_000;
/// The number of members to try before concluding that the History service is unsupported. During an upgrade, only some members have
/// it.
const MEMBERS_TRIED_MAX: usize = 7;

/// The state of one pass over a span of revisions.
#[derive(Debug)]
pub struct Scan<F> {
    /// The first revision that has been neither delivered nor recorded as missing.
    next: i64,
    with_values: bool,
    /// A callback that receives each complete revision exactly once, in ascending order.
    deliver: F,
    /// The ranges of revisions that neither the cluster nor the archive has, in ascending order.
    pub gaps: Vec<RangeInclusive<i64>>,
}

impl<F: FnMut(RevisionChanges)> Scan<F> {
    pub fn new(first: i64, with_values: bool, deliver: F) -> Scan<F> {
        Scan { next: first.max(FIRST_CHANGE), with_values, deliver, gaps: Vec::new() }
    }

    fn skip_to(&mut self, last: i64) {
        if self.next <= last {
            let adjacent = self.gaps.pop_if(|gap| *gap.end() + 1 == self.next);
            self.gaps.push(adjacent.map_or(self.next, |gap| *gap.start())..=last);
            self.next = last + 1;
        }
    }
}

/// Reads the changes that the cluster has not yet compacted.
#[derive(Debug)]
pub struct LiveChanges {
    pub client: Client,
    pub keys: Keys,
    /// The cluster's position at the last [`LiveChanges::refresh`]. Its compact revision is updated from later responses too.
    pub head: ChangesResponse,
}

impl LiveChanges {
    async fn call(&self, request: ChangesRequest) -> Result<ChangesResponse> {
        let request = ChangesRequest { key: self.keys.key.clone(), range_end: self.keys.range_end.clone(), ..request };
        let stub = |connection| HistoryClient::new(connection).max_decoding_message_size(usize::MAX);
        let mut tried = 0;
        let response = loop {
            tried += 1;
            match self.client.call_read(|via| async { stub(via).changes(request.clone()).await }).await {
                Err(error) if error.reason() != Reason::Unsupported => return Err(error.into()),
                Err(_) if tried < MEMBERS_TRIED_MAX => self.client.connection().fail_over(),
                result => {
                    break result.context(
                        "the `history` and `undo` commands need a member of release 0.4 or later: upgrade the cluster",
                    )?;
                }
            }
        };
        // Do not compare the dataset ID. It can change while the command runs, because the cluster's first backup assigns it.
        let identity = |response: &ChangesResponse| response.history.map(|id| (id.cluster_id, id.incarnation));
        ensure!(
            identity(&self.head).is_none_or(|known| Some(known) == identity(&response)),
            "the cluster was restored or replaced while this command ran: run `quoratectl history` again to check the revisions"
        );
        Ok(response)
    }

    pub async fn refresh(&mut self) -> Result<()> {
        self.head = self.call(ChangesRequest::default()).await?;
        Ok(())
    }

    /// Continues `scan` up to `last`, and stops early if its next revision is compacted.
    async fn read_retained(&mut self, scan: &mut Scan<impl FnMut(RevisionChanges)>, last: i64) -> Result<()> {
        // The events of a revision that continues on the next page.
        let mut partial: Option<RevisionChanges> = None;
        while scan.next <= last && scan.next > self.head.compact_revision {
            let request = ChangesRequest {
                start_revision: scan.next,
                skip: partial.as_ref().map_or(0, |changes| changes.events.len() as u64),
                end_revision: last,
                with_values: scan.with_values,
                ..ChangesRequest::default()
            };
            let page = self.call(request).await?;
            self.head.compact_revision = page.compact_revision;
            if scan.next <= page.compact_revision {
                break;
            }
            ensure!(page.revision >= last, "the cluster's revision fell from {last} to {}", page.revision);
            for mut changes in page.revisions {
                if let Some(mut begun) = partial.take() {
                    begun.events.append(&mut changes.events);
                    changes = begun;
                }
                if changes.revision < page.next_revision {
                    (scan.deliver)(changes);
                } else {
                    partial = Some(changes);
                }
            }
            scan.next = page.next_revision.min(last + 1);
        }
        Ok(())
    }

    /// Continues `scan` up to `last`, and records compacted revisions as gaps.
    pub async fn read(&mut self, scan: &mut Scan<impl FnMut(RevisionChanges)>, last: i64) -> Result<()> {
        while scan.next <= last {
            scan.skip_to(self.head.compact_revision.min(last));
            self.read_retained(scan, last).await?;
        }
        Ok(())
    }
}

#[derive(Debug)]
pub struct ChangeReader<'a> {
    pub live: LiveChanges,
    archive: Option<ArchiveAccess<'a>>,
    pub history: HistoryId,
    /// Whether `history` is a backup history from before a restore. Its changes are available only from the archive.
    pub is_earlier_history: bool,
    /// The last revision of `history` when the command began.
    pub last_revision: i64,
}

impl<'a> ChangeReader<'a> {
    /// Opens the reader. It queries the cluster first, so that the archive is read only if the caller has permission to read the keys.
    pub async fn open(
        client: Client,
        keys: Keys,
        archive: Option<ArchiveAccess<'a>>,
        history: Option<HistoryId>,
    ) -> Result<ChangeReader<'a>> {
        let mut live = LiveChanges { client, keys, head: ChangesResponse::default() };
        live.refresh().await?;
        let LogHistory { cluster_id, incarnation, dataset_id } = live.head.history.unwrap_or_default();
        let current = HistoryId { dataset_id, incarnation, cluster_id };
        let (history, last_revision) = (history.unwrap_or(current), live.head.revision);
        let mut reader = ChangeReader { live, archive, history, is_earlier_history: history != current, last_revision };
        if history.dataset_id != current.dataset_id {
            note(&format!("warning: --history {history} selects the data of an unrelated cluster"));
        }
        if reader.is_earlier_history {
            reader.last_revision = reader.describe_archive(0).await?.last_revision;
            if reader.last_revision == 0 {
                bail!("--history {history} has no log archive: see `quoratectl backup list`");
            }
        }
        Ok(reader)
    }

    /// Returns a query for the selected keys and history, with no revision range.
    pub fn query(&self) -> ChangeQuery {
        let Keys { key, range_end } = self.live.keys.clone();
        ChangeQuery { history: self.history.to_string(), key, range_end, ..ChangeQuery::default() }
    }

    async fn describe_archive(&self, time_us: u64) -> Result<ChangePage> {
        let Some(archive) = &self.archive else { return Ok(ChangePage::default()) };
        let (sender, mut pages) = mpsc::channel(1);
        archive.read(&ChangeQuery { time_us, ..self.query() }, sender).await?;
        Ok(pages.recv().await.unwrap_or_default())
    }

    /// The revision that was current at a time, if the member or the archive knows it.
    pub async fn revision_at(&self, time_us: u64) -> Result<Option<RevisionAtTime>> {
        let mut known = None;
        if !self.is_earlier_history {
            known = self.live.call(ChangesRequest { time_us, ..ChangesRequest::default() }).await?.at_time;
        }
        if known.is_none_or(|at| at.uncertainty_us > UNCERTAINTY_MAX_US) {
            known = self.describe_archive(time_us).await?.at_time.or(known);
        }
        Ok(known.map(|at| RevisionAtTime { revision: at.revision.min(self.last_revision), ..at }))
    }

    /// Returns the last revision that must be read from the log archive instead of the cluster. If `needs_times` is set, the archive is
    /// also used for revisions whose time and user the member no longer retains.
    pub fn archived_until(&self, needs_times: bool) -> i64 {
        let head = &self.live.head;
        match self.archive {
            _ if self.is_earlier_history => self.last_revision,
            Some(_) if needs_times => head.compact_revision.max(head.timed_revision - 1),
            _ => head.compact_revision,
        }
    }

    /// Continues `scan` up to `last`. It uses the archive up to [`ChangeReader::archived_until`], and the cluster for the rest.
    pub async fn read(
        &mut self,
        scan: &mut Scan<impl FnMut(RevisionChanges)>,
        last: i64,
        needs_times: bool,
    ) -> Result<()> {
        // Recompute the boundary between the archive and the cluster in each iteration, because a compaction can overtake the scan.
        while scan.next <= last {
            let until = self.archived_until(needs_times).min(last);
            if scan.next <= until {
                self.read_archive(scan, until).await?;
            } else {
                self.live.read_retained(scan, last).await?;
            }
        }
        Ok(())
    }

    /// Continues `scan` up to `last` from the archive, and fills the archive's gaps from the cluster where it can.
    async fn read_archive(&mut self, scan: &mut Scan<impl FnMut(RevisionChanges)>, last: i64) -> Result<()> {
        let is_earlier_history = self.is_earlier_history;
        let query = ChangeQuery {
            first_revision: scan.next,
            last_revision: last,
            with_values: scan.with_values,
            awaited_revision: if is_earlier_history { 0 } else { self.live.head.compact_revision.min(last) },
            ..self.query()
        };
        if let Some(archive) = &self.archive {
            let (live, (sender, mut pages)) = (&mut self.live, mpsc::channel::<ChangePage>(1));
            let delivering = async {
                while let Some(page) = pages.recv().await {
                    page.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
                    if page.first_revision > 0 {
                        fill(live, is_earlier_history, scan, page.first_revision - 1).await?;
                        page.revisions.into_iter().for_each(&mut scan.deliver);
                        scan.next = page.last_revision + 1;
                    }
                }
                anyhow::Ok(())
            };
            let (exists, ()) = tokio::try_join!(archive.read(&query, sender), delivering)?;
            self.archive.take_if(|_| !exists);
        }
        fill(&mut self.live, is_earlier_history, scan, last).await
    }

    /// Returns a message that explains why the revisions in `gap` are missing, and how to get them.
    pub async fn explain(&self, gap: &RangeInclusive<i64>) -> Result<String> {
        let missing = format!("the changes of {} are not available", named_revisions(gap));
        let was_restored = self.history.incarnation > 1;
        if self.archive.is_none() {
            let cause =
                if was_restored { "was restored or has compacted those revisions" } else { "has compacted them" };
            return Ok(format!(
                "{missing}: the cluster {cause}; if the cluster has a log archive, specify its location with --repository"
            ));
        }
        let earlier = if was_restored { self.describe_archive(0).await?.earlier_histories } else { Vec::new() };
        let remedy = if earlier.is_empty() {
            "`quoratectl backup list` shows the archived revisions".to_owned()
        } else {
            format!("for revisions from before a restore, add --history {}", earlier.join(" or --history "))
        };
        Ok(format!("{missing} in the cluster or in the log archive with history ID {}: {remedy}", self.history))
    }
}

/// Continues `scan` up to `last` from the cluster alone. The cluster cannot supply changes that predate a restore.
async fn fill(
    live: &mut LiveChanges,
    is_earlier_history: bool,
    scan: &mut Scan<impl FnMut(RevisionChanges)>,
    last: i64,
) -> Result<()> {
    if is_earlier_history {
        scan.skip_to(last);
    }
    live.read(scan, last).await
}

/// Formats a range of revisions as `REVISION` or `FIRST-LAST`.
pub fn revisions(range: &RangeInclusive<i64>) -> String {
    if range.start() == range.end() { range.start().to_string() } else { format!("{}-{}", range.start(), range.end()) }
}

/// For example `revision 7` or `revisions 7-9`.
pub fn named_revisions(range: &RangeInclusive<i64>) -> String {
    format!("{} {}", if range.start() == range.end() { "revision" } else { "revisions" }, revisions(range))
}
