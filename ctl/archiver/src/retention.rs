//! Deletes the expired objects of the archive, after reading what replaces them.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_archive::{ArchiveEvidence, ArchiveExpiry, ArchiveListing, ArchiveName};
use quorate_repository::FailureReason::{AccessDenied, Corrupt, DeletionRefused};
use quorate_repository::Result;
use quorate_repository::clock::Instant;

use crate::clock::{micros, unix_us};
use crate::shipping::TimelineWriter;
use crate::status::ArchiverActivity;

/// The time after which the deletion of locked objects is tried again.
const LOCKED_RETRY: Duration = Duration::from_hours(1);
/// Retention does not count a pause in the archive that exceeds twice `--base-every` by this much.
const PAUSE_MARGIN_US: u64 = 60_000_000;

impl TimelineWriter<'_> {
    /// `archive` must be the result of one scan. With this archiver's later uploads but without those of others, it
    /// would make their timelines look finished. `read_back` holds the time at which each replacement was read.
    pub(crate) async fn prune_if_due(&self, archive: ArchiveEvidence, read_back: &mut BTreeMap<ArchiveName, Instant>) {
        let interval = self.archiver.options.check_interval();
        if Some(Instant::now()) < self.archiver.state().retention_due {
            return;
        }
        read_back.retain(|_, at| at.elapsed() < interval);
        let pruned =
            self.prune(archive, read_back).await.map_err(|error| error.about("expired objects cannot be removed"));
        if pruned.as_ref().is_err_and(|error| error.reason == DeletionRefused) {
            self.archiver.state().retention_due = Some(Instant::now() + LOCKED_RETRY.min(interval));
        }
        self.archiver.report(ArchiverActivity::Retention, pruned);
    }

    async fn prune(&self, mut archive: ArchiveEvidence, read_back: &mut BTreeMap<ArchiveName, Instant>) -> Result<()> {
        let options = self.archiver.options;
        let pause_max_us = micros(options.base_every).saturating_mul(2).saturating_add(PAUSE_MARGIN_US);
        let keep_us = micros(options.keep_for);
        let ArchiveExpiry { mut expired, mut replacements } =
            archive.assess().expiry(keep_us, pause_max_us, unix_us())?;
        if expired.is_empty() && !std::mem::take(&mut archive.unreadable).is_empty() {
            // A readable base normally follows the unreadable ones within one period. If none has, try to read them, so
            // that the status reports why nothing expires.
            let overdue_us = keep_us.saturating_mul(2).saturating_add(pause_max_us);
            ArchiveExpiry { expired, replacements } = archive.assess().expiry(overdue_us, pause_max_us, unix_us())?;
        }
        for name in Vec::from_iter(replacements.into_iter().filter(|name| !read_back.contains_key(name))) {
            match self.folder.read_back(name).await {
                Ok(()) => drop(read_back.insert(name, Instant::now())),
                Err(error) if error.reason == Corrupt => {
                    (self.archiver.log)(&format!(
                        "older objects are kept, because their replacement is damaged: {error}"
                    ));
                    self.archiver.state().archive.listing.names.insert(name.damage_record());
                    return Ok(());
                }
                Err(error) => return Err(error.about("their replacement cannot be read")),
            }
        }
        let expired = ArchiveListing { names: expired.into_iter().collect() };
        // A timeline that expires as a whole may belong to another archiver, so confirm that it has really ended.
        for last in archive.listing.timelines().into_iter().map(|span| span.last) {
            if expired.names.contains(&last)
                && self.folder.links_from(last.timeline, last.index).await?.0.last() > Some(&last)
            {
                return Ok(());
            }
        }
        // The status must not offer these points once the deletion has begun. The next scan finds any that remain.
        self.archiver.state().archive.listing.names.retain(|name| !expired.names.contains(name));
        let deleted = self.folder.delete_expired(&expired).await;
        deleted.map_err(|error| if error.reason == AccessDenied { DeletionRefused.error(error.message) } else { error })
    }
}
