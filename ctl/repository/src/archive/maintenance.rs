//! The periodic work on a timeline: bases, copies of the registers, and retention.

use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use quorate_archive::{ArchiveName, ArchiveObjectKind, BaseManifest, BasePart};
use quorate_proto::quorate::v1::ReadRegistersResponse;
use tokio::time::timeout;

use super::archiver::RETRY_PAUSE;
use super::shipping::TimelineWriter;
use super::source::BaseDownload;
use super::status::ArchiverActivity;
use crate::error::FailureReason::Corrupt;
use crate::error::Result;
use crate::store::CONCURRENCY;

const PART_BYTES: usize = 8 << 20;
/// How often the repository is listed, to notice missing objects and to apply retention.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl TimelineWriter<'_> {
    pub async fn maintain(&self) {
        let (archiver, mut copied) = (self.archiver, None);
        // A window needs a copy of the registers from before its first base.
        let mut is_copied =
            archiver.report(ArchiverActivity::Registers, self.copy_registers(&mut copied).await).is_some();
        let registers = async {
            let every = archiver.options.registers_every;
            while self.pause(if is_copied { every } else { every.min(5 * RETRY_PAUSE) }).await {
                is_copied =
                    archiver.report(ArchiverActivity::Registers, self.copy_registers(&mut copied).await).is_some();
            }
        };
        tokio::join!(registers, self.maintain_bases());
    }

    async fn maintain_bases(&self) {
        let (archiver, mut backoff) = (self.archiver, RETRY_PAUSE);
        let interval = CHECK_INTERVAL.min(archiver.options.base_every / 4);
        loop {
            let succeeded = archiver.report(ArchiverActivity::Base, self.ensure_base().await).is_some();
            // Also after a failure, which may be for lack of space.
            archiver.report(ArchiverActivity::Retention, self.prune().await);
            backoff = if succeeded { RETRY_PAUSE } else { interval.min(2 * backoff) };
            if !self.pause(if succeeded { interval } else { backoff }).await {
                return;
            }
        }
    }

    /// Returns false as soon as the timeline has ended.
    async fn pause(&self, duration: Duration) -> bool {
        timeout(duration, self.shipped.subscribe().wait_for(|shipped| shipped.is_final)).await.is_err()
    }

    async fn copy_registers(&self, previous: &mut Option<(ArchiveName, ReadRegistersResponse)>) -> Result<()> {
        let copy = self.archiver.source.registers(self.folder.history).await?;
        let is_stored = previous.as_ref().is_some_and(|(name, stored)| {
            (&stored.registers, &stored.warnings) == (&copy.registers, &copy.warnings)
                && copy.time_us.saturating_sub(name.time_us) < micros(self.archiver.options.base_every)
                && self.is_intact(name)
        });
        if !is_stored {
            let name = ArchiveName::registers(self.timeline, copy.time_us);
            self.folder.put(name, &copy).await?;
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

    async fn ensure_base(&self) -> Result<()> {
        let known = self.archiver.state().listing.names.clone();
        let mut listing = self.folder.list().await?;
        let is_due = {
            let mut state = self.archiver.state();
            listing.names.extend(state.listing.names.difference(&known));
            let current = listing
                .intact()
                .current_plan(self.timeline)
                .filter(|plan| plan.end.index >= self.shipped.borrow().index);
            if current.is_none() && !state.needs_base {
                (self.archiver.log)("objects of the archive are missing or damaged: beginning a new window");
                (state.gaps, state.archived_at) = (state.gaps + 1, None);
            }
            (state.listing, state.needs_base) = (listing, current.is_none());
            current.is_none_or(|plan| plan.is_base_due(micros(self.archiver.options.base_every)))
        };
        if is_due { self.store_base().await } else { Ok(()) }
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
        self.folder.put(name, &manifest).await?;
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
            self.folder.put(name, &part).await?;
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
