//! Reads the past changes of keys or prefixes as one sequence, from the cluster and from its log archive.
//!
//! If a compacted revision is not archived yet, the commands wait up to 12 seconds. An undo refuses
//! a mistake in revisions that neither source has. If only later revisions are missing, it warns,
//! and finds conflicts by reading the current keys.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::SystemTime;

use anyhow::{Context, Result, bail, ensure};
use quorate_archive::{ChangePage, ChangeQuery, add_candidate, ambiguity, timestamp};
use quorate_client::{Client, ClientConfig, Reason};
use quorate_process::note;
use quorate_proto::quorate::v1::{ChangesRequest, ChangesResponse, LogHistory, RevisionAtTime, RevisionChanges};
use quorate_repository::HistoryId;
use quorate_state::KeyRange;
use tokio::sync::mpsc;

use crate::archive::ArchiveAccess;
use crate::key_set::KeySet;
use crate::members::{OtherMembers, UNCERTAINTY_WARNING_US, WriteDetail, call_history, is_same_history};

/// The revision of the first possible change. An empty store is at revision 1.
pub const FIRST_CHANGE: i64 = 2;
/// If the earliest and latest possible time of a write are further apart than this, its time is treated as unknown. A
/// point-in-time restore uses the same limit.
pub const UNCERTAINTY_MAX_US: u64 = 10_000_000;

/// The state of one pass over a span of revisions.
#[derive(Debug)]
pub struct Scan<F> {
    /// The first revision that has been neither delivered nor recorded as missing.
    next: i64,
    with_values: bool,
    detail: WriteDetail,
    /// A callback that receives each complete revision exactly once, in ascending order.
    deliver: F,
    /// The ranges of revisions that neither the cluster nor the archive has, in ascending order.
    pub gaps: Vec<RangeInclusive<i64>>,
}

impl<F: FnMut(RevisionChanges)> Scan<F> {
    pub fn new(first: i64, with_values: bool, detail: WriteDetail, deliver: F) -> Scan<F> {
        Scan { next: first.max(FIRST_CHANGE), with_values, detail, deliver, gaps: Vec::new() }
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
    pub keys: KeySet,
    others: OtherMembers,
    is_on_replica: bool,
    /// The cluster's position at the last [`LiveChanges::refresh`]. Its compact revision is updated from later
    /// responses too.
    pub head: ChangesResponse,
}

fn request_for(range: &KeyRange) -> ChangesRequest {
    ChangesRequest { key: range.key.clone(), range_end: range.range_end.clone(), ..ChangesRequest::default() }
}

fn now_us() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_micros() as u64)
}

/// How far a member's clock is ahead of this machine's, or 0 if the duration of the call can explain the difference.
fn skew_us(response: &ChangesResponse, asked_us: u64) -> i64 {
    let skew_us = response.now_us.cast_signed() - response.now_us.max(asked_us).min(now_us()).cast_signed();
    if skew_us.unsigned_abs() > UNCERTAINTY_WARNING_US { skew_us } else { 0 }
}

impl LiveChanges {
    async fn call(&self, request: &ChangesRequest) -> Result<ChangesResponse> {
        let response = match call_history(&self.client, request, self.is_on_replica).await {
            Err(error) if error.reason() == Reason::Unsupported => {
                return Err(error)
                    .context("the `history` and `undo` commands need a Quorate member: check --endpoints");
            }
            response => response?,
        };
        ensure!(
            self.head.history.is_none() || is_same_history(&self.head, &response),
            "the cluster was restored or replaced while this command ran: run `quoratectl history` again to check the revisions"
        );
        Ok(response)
    }

    /// Reads the cluster's position. Fails unless the caller may read all selected keys.
    pub async fn refresh(&mut self) -> Result<()> {
        let mut locked_keys = Vec::new();
        for range in self.keys.ranges() {
            self.head = self.call(&request_for(range)).await?;
            locked_keys.append(&mut self.head.locked_keys);
        }
        self.head.locked_keys = locked_keys;
        Ok(())
    }

    /// The revision that was current at a time, from the member that knows it most precisely.
    async fn revision_at(&mut self, time_us: u64) -> Result<Option<RevisionAtTime>> {
        let request = ChangesRequest { time_us, ..request_for(&self.keys.ranges()[0]) };
        let asked_us = now_us();
        let response = self.call(&request).await?;
        let known = match skew_us(&response, asked_us) {
            0 => response.at_time,
            skew_us => self.by_both_clocks(&request, response.at_time, skew_us).await?,
        };
        if known.is_some_and(|at| at.uncertainty_us <= UNCERTAINTY_WARNING_US || at.latest_revision > 0) {
            return Ok(known);
        }
        let others = self.others.ask(&request, &self.head).await.into_iter();
        let others = others.filter(|other| skew_us(other, asked_us) == 0).filter_map(|other| other.at_time);
        Ok(known.into_iter().chain(others).min_by_key(|at| at.uncertainty_us))
    }

    /// Resolves the time of `request` by this machine's clock too, because the user may have read it from either clock.
    async fn by_both_clocks(
        &self,
        request: &ChangesRequest,
        by_member: Option<RevisionAtTime>,
        skew_us: i64,
    ) -> Result<Option<RevisionAtTime>> {
        let time_us = request.time_us.saturating_add_signed(skew_us).max(1);
        let by_own = self.call(&ChangesRequest { time_us, ..request.clone() }).await?.at_time;
        let seconds = (skew_us.unsigned_abs() + 500_000) / 1_000_000;
        let warning = format!("warning: the clocks of the member and this machine differ by {seconds}s");
        let Some(mut at) = by_own.or(by_member) else {
            note(&format!("{warning}; the archive resolves the time by the archiver's clock"));
            return Ok(None);
        };
        if let Some(other) = by_member {
            add_candidate(&mut at, other.revision, skew_us.unsigned_abs());
        }
        note(&format!(
            "{warning}; by {} clock, {} is revision {}",
            if by_own.is_some() { "this machine's" } else { "the member's" },
            timestamp(request.time_us),
            at.revision
        ));
        Ok(Some(at))
    }

    /// Continues `scan` up to `last`, and stops early if its next revision is compacted.
    async fn read_retained(&mut self, scan: &mut Scan<impl FnMut(RevisionChanges)>, last: i64) -> Result<()> {
        let (start_revision, with_values) = (scan.next, scan.with_values);
        let first_page =
            |range| ChangesRequest { start_revision, end_revision: last, with_values, ..request_for(range) };
        let mut requests: Vec<_> = self.keys.ranges().iter().map(first_page).collect();
        // The revisions that some range has not been read beyond. Reading the range that is furthest behind keeps them
        // few.
        let mut incomplete = BTreeMap::<i64, RevisionChanges>::new();
        while scan.next <= last && scan.next > self.head.compact_revision {
            let request =
                requests.iter_mut().min_by_key(|request| request.start_revision).context("no key is selected")?;
            let mut page = self.call(request).await?;
            self.head.compact_revision = page.compact_revision;
            if scan.next <= page.compact_revision {
                break;
            }
            ensure!(page.revision >= last, "the cluster's revision fell from {last} to {}", page.revision);
            self.others.complete(request, &mut page, scan.detail).await;
            (request.start_revision, request.skip) = (page.next_revision, page.next_skip);
            for mut changes in page.revisions {
                let mut events = std::mem::take(&mut changes.events);
                incomplete.entry(changes.revision).or_insert(changes).events.append(&mut events);
            }
            scan.next = requests.iter().map(|request| request.start_revision).fold(last + 1, i64::min);
            let later = incomplete.split_off(&scan.next);
            std::mem::replace(&mut incomplete, later).into_values().for_each(&mut scan.deliver);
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
    /// The last revision that is read from the archive because no member has its time and user.
    undetailed_until: i64,
}

impl<'a> ChangeReader<'a> {
    /// Opens the reader. It queries the cluster first, so that the archive is read only if the caller has permission to
    /// read the keys. `config` is the configuration of `client`, which is also used for other members. With
    /// `accepts_replica`, a replica is read if no primary is reachable.
    pub async fn open(
        client: Client,
        config: ClientConfig,
        keys: KeySet,
        archive: Option<ArchiveAccess<'a>>,
        history: Option<HistoryId>,
        accepts_replica: bool,
    ) -> Result<ChangeReader<'a>> {
        let others = OtherMembers::new(config, client.clone());
        let mut live = LiveChanges { client, keys, others, is_on_replica: false, head: ChangesResponse::default() };
        if let Err(error) = live.refresh().await {
            live.is_on_replica = error.downcast_ref().map(quorate_client::Error::reason) == Some(Reason::Replica);
            live.others.exclude_all();
            if !accepts_replica || !live.is_on_replica {
                return Err(error);
            }
            live.refresh().await?;
            note(
                "warning: this cluster is a replica: it may lack recent changes, and shows the times at which it applied them",
            );
        }
        let LogHistory { cluster_id, incarnation, dataset_id } = live.head.history.unwrap_or_default();
        let current = HistoryId { dataset_id, incarnation, cluster_id };
        let (history, last_revision) = (history.unwrap_or(current), live.head.revision);
        let mut reader = ChangeReader {
            live,
            archive,
            history,
            is_earlier_history: history != current,
            last_revision,
            undetailed_until: 0,
        };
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

    /// Returns a query for the selected history, with no revision range. Its one key range spans all selected keys, so
    /// that the archive is replayed only once.
    fn query(&self) -> ChangeQuery {
        let KeyRange { key, range_end } = self.live.keys.span();
        ChangeQuery { history: self.history.to_string(), key, range_end, ..ChangeQuery::default() }
    }

    async fn describe_archive(&self, time_us: u64) -> Result<ChangePage> {
        let Some(archive) = &self.archive else { return Ok(ChangePage::default()) };
        let (sender, mut pages) = mpsc::channel(1);
        archive.read(&ChangeQuery { time_us, ..self.query() }, sender).await?;
        Ok(pages.recv().await.unwrap_or_default())
    }

    /// The revision that was current at a time, if a member or the archive knows it. Prints a warning if a clock makes
    /// the time ambiguous.
    pub async fn revision_at(&mut self, time_us: u64) -> Result<Option<RevisionAtTime>> {
        let mut known = None;
        if !self.is_earlier_history {
            known = self.live.revision_at(time_us).await?;
        }
        if known.is_none_or(|at| at.uncertainty_us > UNCERTAINTY_MAX_US && at.latest_revision == 0) {
            let page = self.describe_archive(time_us).await?;
            page.warnings.iter().for_each(|why| note(&format!("warning: {}: {why}", timestamp(time_us))));
            known = page.at_time.or(known);
        }
        if let Some(why) = known.as_ref().and_then(ambiguity) {
            note(&format!("warning: {}: {why}", timestamp(time_us)));
        }
        Ok(known.map(|at| RevisionAtTime { revision: at.revision.min(self.last_revision), ..at }))
    }

    /// Makes later reads use the log archive also for the revisions from `first` on whose times and users no member
    /// retains. Returns whether there are such revisions.
    pub async fn use_archive_for_details(&mut self, first: i64) -> bool {
        let first = first.max(FIRST_CHANGE).max(self.archived_until() + 1);
        let LiveChanges { keys, others, head, .. } = &mut self.live;
        if self.archive.is_none() || self.is_earlier_history || head.timed_revision <= first {
            return false;
        }
        let answers = others.ask(&request_for(&keys.ranges()[0]), head).await;
        self.undetailed_until =
            answers.iter().map(|other| other.timed_revision).fold(head.timed_revision, i64::min) - 1;
        self.undetailed_until >= first
    }

    /// Returns the last revision that is read from the log archive instead of the cluster.
    pub fn archived_until(&self) -> i64 {
        if self.is_earlier_history {
            self.last_revision
        } else {
            self.live.head.compact_revision.max(self.undetailed_until)
        }
    }

    /// Continues `scan` up to `last`. It uses the archive up to [`ChangeReader::archived_until`], and the cluster for
    /// the rest.
    pub async fn read(&mut self, scan: &mut Scan<impl FnMut(RevisionChanges)>, last: i64) -> Result<()> {
        // Recompute the boundary between the archive and the cluster in each iteration, because a compaction can
        // overtake the scan.
        while scan.next <= last {
            let until = self.archived_until().min(last);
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
                        for mut changes in page.revisions {
                            changes
                                .events
                                .retain(|event| event.kv.as_ref().is_some_and(|kv| live.keys.contains(&kv.key)));
                            if !changes.events.is_empty() {
                                (scan.deliver)(changes);
                            }
                        }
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
