//! The periodic work on a timeline: scans, bases, copies of the registers, and retention.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use quorate_archive::{ArchiveListing, ArchiveName, ArchiveObjectKind, BaseManifest, BasePart};
use quorate_proto::quorate::v1::ReadRegistersResponse;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::archiver::RETRY_PAUSE;
use super::locked;
use super::scan::LogScanner;
use super::shipping::TimelineWriter;
use super::source::BaseDownload;
use super::status::{ArchiverActivity, BackupScan};
use crate::error::FailureReason::Corrupt;
use crate::error::Result;
use crate::scan::{BackupScanner, BackupState};
use crate::store::{CONCURRENCY, StoredObject};

const PART_BYTES: usize = 8 << 20;
/// Object stores return this many names for one request.
const LISTING_PAGE: usize = 1_000;
/// The longest time between two listings of a large archive.
const LOG_SCAN_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// The last copy of the registers that was stored.
type RegisterCopy = Mutex<Option<(ArchiveName, ReadRegistersResponse)>>;

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// The log is listed in one of this many scans, so that it costs about one request for each scan.
fn scans_per_log_listing(objects: usize, interval: Duration, longest: Duration) -> u32 {
    let limit = longest.as_millis() / interval.as_millis().max(1);
    u32::try_from(limit.min(objects.div_ceil(LISTING_PAGE) as u128)).unwrap_or(u32::MAX).max(1)
}

/// Whether a timeline's window has lost points that retention keeps. Another archiver may have applied retention.
fn has_lost_points(before: &ArchiveListing, after: &ArchiveListing, timeline: u64, keep_us: u64) -> bool {
    let newest = |listing: &ArchiveListing| {
        let mut own = listing.intact();
        own.names.retain(|name| name.timeline == timeline);
        own.windows().pop()
    };
    newest(before).zip(newest(after)).is_some_and(|(before, after)| {
        after.from_us > before.from_us && after.from_us > after.to_us.saturating_sub(keep_us)
    })
}

impl TimelineWriter<'_> {
    pub async fn maintain(&self) {
        let (archiver, copied) = (self.archiver, RegisterCopy::default());
        // A window needs a copy of the registers from before its first base.
        let mut is_copied = archiver.report(ArchiverActivity::Registers, self.copy_registers(&copied).await).is_some();
        let registers = async {
            let every = archiver.options.registers_every;
            while self.pause(if is_copied { every } else { every.min(5 * RETRY_PAUSE) }).await {
                is_copied = archiver.report(ArchiverActivity::Registers, self.copy_registers(&copied).await).is_some();
            }
        };
        tokio::join!(registers, self.maintain_bases(&copied));
    }

    async fn maintain_bases(&self, copied: &RegisterCopy) {
        let (archiver, mut backoff) = (self.archiver, RETRY_PAUSE);
        let (mut log, mut backups) = (LogScanner::default(), BackupScanner::default());
        let longest = LOG_SCAN_INTERVAL_MAX.max(archiver.options.scan_every).min(archiver.options.base_every / 4);
        let interval = archiver.options.scan_every.min(longest);
        loop {
            let ensured = self.ensure_window(&mut log, &mut backups, copied).await;
            let succeeded = archiver.report(ArchiverActivity::Base, ensured).is_some();
            // Also after a failure, which may be for lack of space.
            archiver.report(ArchiverActivity::Retention, self.prune().await);
            let scans = scans_per_log_listing(archiver.state().listing.names.len(), interval, longest);
            backoff = if succeeded { RETRY_PAUSE } else { (interval * scans).min(2 * backoff) };
            let continues = if succeeded {
                self.watch_backups(&mut backups, interval, scans).await
            } else {
                self.pause(backoff).await
            };
            if !continues {
                return;
            }
        }
    }

    /// Scans only the backups until the log is due. Returns false if the timeline has ended.
    async fn watch_backups(&self, scanner: &mut BackupScanner, interval: Duration, scans: u32) -> bool {
        for _ in 1..scans {
            if !self.pause(interval).await {
                return false;
            }
            let started = Instant::now();
            let listed = self.folder.repository.list(&self.folder.history.backups_prefix()).await;
            // Whatever removed a backup may have removed objects of the log too.
            if self.scan_backups(scanner, started, &listed).await {
                return true;
            }
        }
        self.pause(interval).await
    }

    /// Publishes the state of the backups. Returns whether one has been lost since the previous scan.
    async fn scan_backups(
        &self,
        scanner: &mut BackupScanner,
        started: Instant,
        listed: &Result<Vec<StoredObject>>,
    ) -> bool {
        let history = self.folder.history;
        let found = match listed {
            Ok(objects) => scanner.scan(&self.folder.repository, history, objects).await,
            Err(error) => Err(error.clone()),
        };
        let scan = BackupScan { history, age_seconds: 0.0, backups: found.clone().ok(), error: found.clone().err() };
        let previous = self.archiver.state().backups.replace((started, scan)).and_then(|(_, scan)| scan.backups);
        previous.zip(found.ok()).is_some_and(|(previous, found)| {
            previous.iter().any(|(name, state)| *state == BackupState::Intact && found.get(name) != Some(state))
        })
    }

    /// Returns false as soon as the timeline has ended.
    async fn pause(&self, duration: Duration) -> bool {
        timeout(duration, self.shipped.subscribe().wait_for(|shipped| shipped.is_final)).await.is_err()
    }

    async fn copy_registers(&self, copied: &RegisterCopy) -> Result<()> {
        let mut previous = copied.lock().await;
        let copy = self.archiver.source.registers(self.folder.history).await?;
        let is_stored = previous.as_ref().is_some_and(|(name, stored)| {
            (&stored.registers, &stored.warnings) == (&copy.registers, &copy.warnings)
                && copy.time_us.saturating_sub(name.time_us) < micros(self.archiver.options.base_every)
                && self.is_intact(name)
        });
        if !is_stored {
            let name = ArchiveName::registers(self.timeline, copy.time_us);
            self.put(name, &copy).await?;
            self.archiver.state().listing.names.insert(name);
            *previous = Some((name, copy));
        }
        Ok(())
    }

    /// A failed replay may have failed because of this copy of the registers.
    fn is_intact(&self, copy: &ArchiveName) -> bool {
        let state = self.archiver.state();
        state.listing.names.contains(copy) && !state.listing.has_failed_since(copy.time_us)
    }

    /// Lists the backups and the log together, and stores what a restore of the latest state would lack.
    async fn ensure_window(
        &self,
        log: &mut LogScanner,
        backups: &mut BackupScanner,
        copied: &RegisterCopy,
    ) -> Result<()> {
        let (started, known) = (Instant::now(), self.archiver.state().listing.names.clone());
        let listed = self.folder.repository.list(&self.folder.history.to_string()).await;
        self.scan_backups(backups, started, &listed).await;
        let uploads = std::mem::take(&mut *locked(&self.uploads));
        let listing = log.scan(&self.folder, &listed?, &uploads).await?;
        let is_base_due = self.adopt_listing(listing, &known);
        let recorded = log.record_failures(&self.folder).await;
        // If the lock is held, a copy is being made.
        if copied.try_lock().is_ok_and(|copy| copy.as_ref().is_some_and(|(name, _)| !self.is_intact(name))) {
            self.copy_registers(copied).await?;
        }
        if is_base_due {
            self.store_base().await?;
        }
        recorded.and(log.ensure_decryptable())
    }

    /// Replaces the listing, of which `known` is the state before the request. Returns whether a base is due.
    fn adopt_listing(&self, mut listing: ArchiveListing, known: &BTreeSet<ArchiveName>) -> bool {
        let (options, mut state) = (self.archiver.options, self.archiver.state());
        listing.names.extend(state.listing.names.difference(known));
        let current =
            listing.intact().current_plan(self.timeline).filter(|plan| plan.end.index >= self.shipped.borrow().index);
        if current.is_none() && !state.needs_base {
            (self.archiver.log)("objects of the archive are missing or damaged: beginning a new window");
            (state.gaps, state.archived_at) = (state.gaps + 1, None);
        } else if !state.needs_base
            && has_lost_points(&state.listing, &listing, self.timeline, micros(options.keep_for))
        {
            (self.archiver.log)("objects of the archive are missing or damaged: the window begins at a later base");
            state.gaps += 1;
        }
        (state.listing, state.needs_base) = (listing, current.is_none());
        current.is_none_or(|plan| plan.is_base_due(micros(options.base_every)))
    }

    async fn store_base(&self) -> Result<()> {
        let download = self.archiver.source.snapshot(self.folder.history).await?;
        let name = ArchiveName::base(self.timeline, &download.mark);
        let mut manifest = BaseManifest { mark: download.mark, parts: 0 };
        let (taken, is_first) = (Some(Instant::now()), self.archiver.state().needs_base);
        let stored = tokio::select! {
            stored = self.store_parts(name, download, &mut manifest.parts) => stored.map(|()| true),
            _ = self.pause(Duration::MAX), if !is_first => Ok(false),
        };
        // A later read of the log shows that the snapshot belongs to this timeline, and that segments lead up to it.
        let is_usable = stored == Ok(true) && (self.ship_past(taken).await || is_first);
        if !is_usable {
            // If this fails, retention removes the parts.
            let _ = self.remove((0..manifest.parts).map(|number| name.part(number)).collect()).await;
            return stored.map(drop);
        }
        self.put(name, &manifest).await?;
        self.archiver.state().listing.names.insert(name);
        self.archiver.state().needs_base = false;
        self.update_lag();
        (self.archiver.log)(&format!("stored a base at revision {}", name.revision));
        Ok(())
    }

    /// Waits until a read that began after `instant` is uploaded. Returns false if the timeline ends first.
    async fn ship_past(&self, instant: Option<Instant>) -> bool {
        let mut shipped = self.shipped.subscribe();
        let waited = shipped.wait_for(|shipped| shipped.is_final || shipped.read_at > instant).await;
        waited.is_ok_and(|shipped| shipped.read_at > instant)
    }

    /// Each part is read back, because retention will remove older bases in favor of this one.
    async fn store_parts(&self, base: ArchiveName, mut download: BaseDownload, count: &mut u64) -> Result<()> {
        loop {
            let (mut part, mut bytes) = (BasePart::default(), 0);
            while bytes < PART_BYTES
                && let Some(chunk) = download.chunk().await?
            {
                bytes += chunk.len();
                part.chunks.push(chunk);
            }
            let name = base.part(*count);
            *count += 1;
            self.put(name, &part).await?;
            if self.folder.get::<BasePart>(name).await? != part {
                return Err(Corrupt.error(format!("{name} differs from what was uploaded; check the storage")));
            }
            if bytes < PART_BYTES {
                return Ok(());
            }
        }
    }

    async fn prune(&self) -> Result<()> {
        let expired = self.archiver.state().listing.expired(micros(self.archiver.options.keep_for));
        let (bases, others) = expired.into_iter().partition(|name| name.kind == ArchiveObjectKind::Base);
        let removed = async {
            self.remove(bases).await?;
            self.remove(others).await
        };
        removed.await.map_err(|error| error.about("expired objects cannot be removed"))
    }

    async fn remove(&self, names: Vec<ArchiveName>) -> Result<()> {
        let remove = |name| async move {
            self.folder.delete(name).await?;
            self.archiver.state().listing.names.remove(&name);
            Ok(())
        };
        stream::iter(names).map(Ok).try_for_each_concurrent(CONCURRENCY, remove).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_archive_is_listed_less_often() {
        let scans = |objects| scans_per_log_listing(objects, Duration::from_secs(60), LOG_SCAN_INTERVAL_MAX);
        assert_eq!([0, 1_000, 1_001, 5_000, 200_000].map(scans), [1, 1, 2, 5, 10]);
    }

    #[test]
    fn a_shorter_window_is_a_loss_unless_retention_explains_it() {
        let name = |index, kind| ArchiveName { timeline: 1, index, time_us: index, revision: 1, kind };
        let (base, after) = (ArchiveObjectKind::Base, |after| ArchiveObjectKind::Segment { after });
        let names = [name(10, base), name(50, after(10)), name(50, base), name(90, after(50))];
        let from = |first: usize| ArchiveListing { names: names[first..].iter().copied().collect() };
        assert!(has_lost_points(&from(0), &from(1), 1, 60));
        assert!(!has_lost_points(&from(0), &from(1), 1, 40));
        assert!(!has_lost_points(&from(0), &from(0), 1, 100));
    }
}
