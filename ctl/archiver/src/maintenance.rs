//! Schedules the archiver's periodic tasks, and stores the base snapshots and the copies of the quorum registers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use prost::Message;
use quorate_archive::{ArchiveEvidence, ArchiveListing, ArchiveName, BaseManifest, BasePart, ReplayPlan};
use quorate_process::locked;
use quorate_proto::quorate::v1::ReadRegistersResponse;
use quorate_repository::FailureReason::Corrupt;
use quorate_repository::clock::{Instant, timeout};
use quorate_repository::{LISTING_PAGE, LogScanner, PART_BYTES, RefusedDeletions, Result};
use tokio::sync::Mutex;

use crate::archiver::RETRY_PAUSE;
use crate::checks::ScanMemory;
use crate::clock::{ClockGuard, micros, own_mark, unix_us};
use crate::shipping::TimelineWriter;
use crate::source::SnapshotChunks;
use crate::status::ArchiverActivity;

/// Between complete listings, the start and end of the restore window are checked once in this many scans.
const SCANS_PER_END_CHECK: u32 = 10;
/// The longest pause between two successful checks for missing confirmations.
const CONFIRMATION_PAUSE_MAX: Duration = Duration::from_hours(1);
/// An upper bound for what encoding and encryption add to a part.
const FRAMING_BYTES: usize = 128;

/// The name and contents of the most recently uploaded copy of the quorum registers.
type RegisterCopy = Mutex<Option<(ArchiveName, ReadRegistersResponse)>>;

/// Whether a new base is needed. A base that is dated in the future is replaced, because a restore to a time cannot use
/// it. While the window ends in the future, times do not count, because every new base would look old.
fn needs_new_base(plan: &ReplayPlan, interval_us: u64) -> bool {
    if ClockGuard::is_in_future(plan.end.time_us) {
        return plan.is_base_due(u64::MAX);
    }
    plan.is_base_due(interval_us) || ClockGuard::is_in_future(plan.base.time_us)
}

/// Returns the number of scans between complete listings of the log archive. It is the number of pages in the listing,
/// so that the rate of storage requests stays constant.
fn scans_per_log_listing(objects: usize, interval: Duration, longest: Duration) -> u32 {
    let limit = longest.as_millis() / interval.as_millis().max(1);
    let scans = objects.div_ceil(LISTING_PAGE);
    u32::try_from(limit.min(scans as u128)).unwrap_or(u32::MAX).max(1)
}

/// Whether the timeline's restore window starts later in `after` than in `before`, and has thereby lost points within
/// the retention period. Older points are ignored, because another archiver may have deleted them as expired.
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
        // Copy the registers first, because a restore window needs a copy that is older than its first base snapshot.
        let mut is_copied = archiver.report(ArchiverActivity::Registers, self.copy_registers(&copied).await).is_some();
        let registers = async {
            let every = archiver.options.registers_every;
            while self.pause(if is_copied { every } else { every.min(5 * RETRY_PAUSE) }).await {
                is_copied = archiver.report(ArchiverActivity::Registers, self.copy_registers(&copied).await).is_some();
            }
        };
        tokio::join!(registers, self.maintain_bases(&copied), self.maintain_confirmations());
    }

    /// Keeps writing the missing confirmations of a restored history, with growing pauses. The attempt at the start of
    /// the timeline may have failed, or may have rested on a listing that omitted a predecessor. A failure is not an
    /// error of the archiver: `check_histories` warns for as long as a confirmation is missing.
    async fn maintain_confirmations(&self) {
        let (archiver, history) = (self.archiver, self.folder.history);
        let mut pause = RETRY_PAUSE;
        while history.is_restored() && self.pause(pause).await {
            let own_since = archiver.source.own_since(history);
            let writing = archiver.repository.write_missing_confirmations(history, own_since, &archiver.succession);
            let written = tokio::select! {
                biased;
                written = writing => written,
                _ = self.pause(Duration::MAX) => return,
            };
            pause = (2 * pause).min(if written.is_ok() { CONFIRMATION_PAUSE_MAX } else { archiver.options.scan_every });
        }
    }

    async fn maintain_bases(&self, copied: &RegisterCopy) {
        let (archiver, mut backoff) = (self.archiver, RETRY_PAUSE);
        let (mut memory, longest) = (ScanMemory::default(), archiver.options.check_interval());
        let interval = archiver.options.scan_every.min(longest);
        let mut read_back = BTreeMap::new();
        loop {
            let known = archiver.state().archive.clone();
            let scanned = self.scan(&mut memory, &known).await;
            let is_base_due = scanned.clone().map(|found| self.adopt(found, &known.listing.names));
            let ensured = async { self.store_what_is_due(is_base_due?, copied).await }.await;
            let succeeded = archiver.report(ArchiverActivity::Base, ensured).is_some();
            // Delete expired objects even if an upload has failed, because the repository may be full.
            if let Some(error) = memory.comparison_failure.clone() {
                let error = error.about("nothing expires, because two timelines cannot be compared");
                archiver.report::<()>(ArchiverActivity::Retention, Err(error));
            } else if let Ok(archive) = scanned {
                self.prune_if_due(archive, &mut read_back).await;
            }
            self.check_histories(&mut memory).await;
            let scans = scans_per_log_listing(memory.objects, interval, longest);
            backoff =
                if succeeded { RETRY_PAUSE } else { (interval * scans.min(SCANS_PER_END_CHECK)).min(2 * backoff) };
            let continues = if succeeded {
                self.scan_partially(&mut memory, copied, interval, scans).await
            } else {
                self.pause(backoff).await
            };
            if !continues {
                return;
            }
        }
    }

    /// Runs partial scans until a complete listing is due. A partial scan checks only the backups and the start and end
    /// of the restore window. Returns false if the timeline has ended.
    async fn scan_partially(
        &self,
        memory: &mut ScanMemory,
        copied: &RegisterCopy,
        interval: Duration,
        scans: u32,
    ) -> bool {
        for scan in 1..scans {
            if !self.pause(interval).await {
                return false;
            }
            self.check_histories(memory).await;
            // If a backup has disappeared, objects of the log archive may have been removed too, so start a complete
            // listing now.
            if self.may_have_lost_backup(memory).await || self.has_become_readable(memory).await {
                return true;
            }
            if scan % SCANS_PER_END_CHECK == 0 && self.needs_no_repair(&mut memory.log, copied).await != Ok(true) {
                return true;
            }
        }
        self.pause(interval).await
    }

    /// Returns true if no new base snapshot is due, the first base of the restore window still exists, the latest state
    /// can still be restored, and no other timeline has begun. Only the newest base and the objects after it are
    /// listed.
    async fn needs_no_repair(&self, log: &mut LogScanner, copied: &RegisterCopy) -> Result<bool> {
        let (restorable, shipped) = (self.archiver.state().archive.assess().usable, self.shipped.borrow().index);
        let base_every_us = micros(self.archiver.options.base_every);
        let Some(plan) = restorable.current_plan(self.timeline).filter(|plan| !needs_new_base(plan, base_every_us))
        else {
            return Ok(false);
        };
        let from_us = restorable.windows().pop().map(|window| window.from_us);
        let first_base = restorable.bases().into_iter().find(|base| Some(base.time_us) == from_us);
        let copy = copied.try_lock().ok().and_then(|copy| copy.as_ref().map(|(name, _)| *name));
        for name in first_base.into_iter().chain(copy) {
            if !self.folder.contains(name).await? || self.folder.contains(name.damage_record()).await == Ok(true) {
                return Ok(false);
            }
        }
        let uploads = std::mem::take(&mut *locked(&self.uploads));
        let tail = log.scan(&self.folder, Some(plan.base), &uploads).await?.listing;
        self.check_other_segments(&restorable, &tail).await;
        let has_new_timeline =
            tail.timelines().last().map(|span| span.number()) > restorable.timelines().last().map(|span| span.number());
        Ok(!has_new_timeline
            && tail
                .intact()
                .current_plan(self.timeline)
                .is_some_and(|found| found.base == plan.base && found.end.index >= shipped))
    }

    /// Sleeps for `duration` and returns true. If the timeline ends first, returns false immediately.
    async fn pause(&self, duration: Duration) -> bool {
        timeout(duration, self.shipped.subscribe().wait_for(|shipped| shipped.is_final)).await.is_none()
    }

    async fn copy_registers(&self, copied: &RegisterCopy) -> Result<()> {
        let mut previous = copied.lock().await;
        let copy = self.archiver.source.register_copy(self.folder.history).await?;
        // After a backward step of the clock, a restore could otherwise prefer an older copy with a later time.
        let preferred = self.archiver.state().archive.listing.registers_at(copy.time_us);
        let is_stored = previous.as_ref().is_some_and(|(name, stored)| {
            (&stored.registers, &stored.warnings) == (&copy.registers, &copy.warnings)
                && copy.time_us.saturating_sub(name.time_us) < micros(self.archiver.options.base_every)
                && preferred == Some(*name)
                && self.is_intact(name)
        });
        if !is_stored {
            let name = ArchiveName::registers(self.timeline, copy.time_us);
            self.put(&self.folder, name, &copy).await?;
            self.archiver.state().archive.listing.names.insert(name);
            // Advance the end of the restore window past this copy of the registers, because a restore uses only copies
            // that were made before that end.
            self.request_upload(Some(Instant::now()));
            *previous = Some((name, copy));
        }
        Ok(())
    }

    /// Whether this copy of the registers is in the cached listing, and no damage is recorded at or after its time. The
    /// record of a failed replay from a release before 0.7 can also be about this copy.
    fn is_intact(&self, copy: &ArchiveName) -> bool {
        let state = self.archiver.state();
        state.archive.listing.names.contains(copy) && !state.archive.listing.has_failed_since(copy.time_us)
    }

    /// Uploads a copy of the registers or a base snapshot if one is due, or is needed to restore the latest state.
    async fn store_what_is_due(&self, is_base_due: bool, copied: &RegisterCopy) -> Result<()> {
        if self.is_abandoned() {
            return Ok(());
        }
        // Replace the last copy of the registers if it is missing or may be damaged. If the mutex is held, a new copy
        // is already being made.
        if copied.try_lock().is_ok_and(|copy| copy.as_ref().is_some_and(|(name, _)| !self.is_intact(name))) {
            self.copy_registers(copied).await?;
        }
        if is_base_due {
            // Copy the registers before storing the base snapshot. Otherwise the new base could depend on a much older
            // copy, which a lifecycle rule would move to cold storage earlier than the base.
            if copied.try_lock().is_ok() {
                self.archiver.report(ArchiverActivity::Registers, self.copy_registers(copied).await);
            }
            self.store_base().await?;
        }
        Ok(())
    }

    /// Replaces the cached evidence with `archive`, but keeps the names that were added to the cache during the listing
    /// request. `known` holds the cached names from before that request. Returns whether a new base snapshot is due.
    fn adopt(&self, mut archive: ArchiveEvidence, known: &BTreeSet<ArchiveName>) -> bool {
        let (options, mut state) = (self.archiver.options, self.archiver.state());
        archive.listing.names.extend(state.archive.listing.names.difference(known));
        if let Some(conflict) = archive.assess().conflict.filter(|_| state.archive.assess().conflict.is_none()) {
            (self.archiver.log)(&format!("warning: {conflict}; this archiver writes timeline {}", self.timeline));
        }
        let before = std::mem::replace(&mut state.archive, archive).listing;
        state.is_scanned = true;
        let current = state
            .archive
            .assess()
            .usable
            .current_plan(self.timeline)
            .filter(|plan| plan.end.index >= self.shipped.borrow().index);
        if current.is_none() && !state.needs_base {
            (self.archiver.log)(
                "objects of the archive are missing, damaged or unreadable: beginning a new window of restorable revisions",
            );
            (state.gaps, state.archived_at) = (state.gaps + 1, None);
        } else if !state.needs_base
            && has_lost_points(&before, &state.archive.listing, self.timeline, micros(options.keep_for))
        {
            (self.archiver.log)(
                "objects of the archive are missing or damaged: the restorable revisions now begin at a later base snapshot",
            );
            state.gaps += 1;
        }
        state.needs_base = current.is_none();
        state.wants_base || current.is_none_or(|plan| needs_new_base(&plan, micros(options.base_every)))
    }

    async fn store_base(&self) -> Result<()> {
        let asked_us = unix_us();
        let (mark, download) = self.archiver.source.base(self.folder.history).await?;
        let mark = own_mark(mark, asked_us);
        let name = ArchiveName::base(self.timeline, &mark);
        let mut manifest = BaseManifest { mark, parts: 0 };
        let (taken, is_first) = (Some(Instant::now()), self.archiver.state().needs_base);
        let stored = tokio::select! {
            biased;
            stored = self.store_parts(name, download, &mut manifest.parts) => stored.map(|()| true),
            _ = self.pause(Duration::MAX), if !is_first => Ok(false),
        };
        // The new base snapshot is usable only after a later read of the log has been uploaded. That read confirms that
        // the snapshot belongs to this timeline and that the segments reach its index. The first base of a timeline is
        // usable without this confirmation.
        let is_usable = stored == Ok(true) && (self.ship_past(taken).await || is_first);
        if !is_usable {
            // Delete the uploaded parts of the unusable base snapshot. If the deletion fails, retention removes the
            // parts later.
            let parts = (0..manifest.parts).map(|number| self.folder.path(name.part(number))).collect();
            let _ = self.folder.repository.delete_each(parts, &mut RefusedDeletions::default()).await;
            return stored.map(drop);
        }
        self.put(&self.folder, name, &manifest).await?;
        self.archiver.state().archive.listing.names.insert(name);
        self.archiver.state().needs_base = false;
        self.archiver.state().wants_base = false;
        self.update_lag();
        (self.archiver.log)(&format!("stored a base snapshot at revision {}", name.revision));
        Ok(())
    }

    /// Waits until the entries from a log read that began after `instant` have been uploaded. Returns false if the
    /// timeline ends first.
    async fn ship_past(&self, instant: Option<Instant>) -> bool {
        self.request_upload(instant);
        let mut shipped = self.shipped.subscribe();
        let waited = shipped.wait_for(|shipped| shipped.is_final || shipped.read_at > instant).await;
        waited.is_ok_and(|shipped| shipped.read_at > instant)
    }

    /// Uploads a base snapshot in parts. Each part is read back and compared, so that a base that is listed was intact.
    async fn store_parts(&self, base: ArchiveName, mut download: SnapshotChunks, count: &mut u64) -> Result<()> {
        let mut next = download.try_next().await?;
        while let Some(first) = next {
            let mut part = BasePart { chunks: vec![first] };
            next = download.try_next().await?;
            let fits = |part: &BasePart, chunk: &Bytes| part.encoded_len() + chunk.len() + FRAMING_BYTES <= PART_BYTES;
            while let Some(chunk) = next.take_if(|chunk| fits(&part, chunk)) {
                part.chunks.push(chunk);
                next = download.try_next().await?;
            }
            let name = base.part(*count);
            *count += 1;
            self.put(&self.folder, name, &part).await?;
            if self.folder.get_unrecorded::<BasePart>(name).await? != part {
                return Err(Corrupt.error(format!("{name} differs from what was uploaded; check the storage")));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_archive::ArchiveObjectKind;

    use super::*;

    #[test]
    fn a_larger_archive_is_listed_less_often() {
        let scans = |objects| scans_per_log_listing(objects, Duration::from_secs(60), Duration::from_hours(6));
        assert_eq!([0, 1_000, 1_001, 5_000, 200_000, 900_000].map(scans), [1, 1, 2, 5, 200, 360]);
    }

    #[test]
    fn a_shortened_restore_window_counts_as_data_loss_unless_retention_caused_it() {
        let name = |index, kind| ArchiveName { timeline: 1, index, time_us: index, revision: 1, kind };
        let (base, after) = (ArchiveObjectKind::Base, |after| ArchiveObjectKind::Segment { after });
        let names = [name(10, base), name(50, after(10)), name(50, base), name(90, after(50))];
        let from = |first: usize| ArchiveListing { names: names[first..].iter().copied().collect() };
        assert!(has_lost_points(&from(0), &from(1), 1, 60));
        assert!(!has_lost_points(&from(0), &from(1), 1, 40));
        assert!(!has_lost_points(&from(0), &from(0), 1, 100));
    }

    #[test]
    fn a_corrected_jump_of_the_clock_causes_one_new_base() {
        let name = |time_us| ArchiveName { timeline: 1, index: 1, time_us, revision: 1, kind: ArchiveObjectKind::Base };
        let (now, future) = (name(unix_us()), name(2 * unix_us()));
        let is_needed = |(base, end)| needs_new_base(&ReplayPlan { base, segments: Vec::new(), end }, 1_000);
        assert_eq!([(now, future), (future, now), (now, now)].map(is_needed), [false, true, false]);
    }
}
