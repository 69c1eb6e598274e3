//! Checks the bounds on memory, disk usage and term growth (I17), and on unavailability while no fault is active (I18).

use quorate_datadir::layout::LOG;
use quorate_raft::types::{Entry, MemberId, Record};

use crate::oracle::{SimViolation, hold};
use crate::world::{World, WorldEvent};

/// Interval between checks of the bounds.
const CHECK_INTERVAL_US: u64 = 250_000;
/// The longest allowed gap between acknowledged writes while no fault is active: ten election timeouts plus one client
/// timeout.
const OUTAGE_US: u64 = 10 * 300_000 + 1_500_000;
const OUTAGE_MIXED_US: u64 = 10 * 600_000 + 1_500_000;
/// The time window over which the number of new terms is measured. With pre-vote, a term starts only if a majority
/// would vote for the candidate.
const TERM_WINDOW_US: u64 = 10_000_000;
/// The maximum number of new terms in one window. The rate is limited because a member cannot start a new term until
/// its vote in the previous term is durable.
const TERMS_PER_WINDOW: u64 = 60;
/// Once a log exceeds its size limit, it must be compacted within this many checkpoints.
const CUTS_MISSED_MAX: u64 = 3;
/// The number of extra log segments allowed beyond those with live entries. It covers the active segment, a spare, and
/// segments awaiting deletion.
const EXTRA_SEGMENTS: u64 = 8;
/// Every batch occupies at least one block.
const BLOCK_BYTES: u64 = 4096;
/// The number of log batches without entries that are allowed between two log compactions. Such batches hold only
/// terms, votes or markers.
const OTHER_BATCHES: u64 = 400;

impl World {
    pub(crate) fn check_periodically(&mut self) -> Result<(), SimViolation> {
        self.at(self.now + CHECK_INTERVAL_US, WorldEvent::PeriodicCheck);
        for id in self.ids() {
            self.memory_is_bounded(id)?;
            self.disk_is_bounded(id)?;
            self.check_recorded_ends(id)?;
        }
        self.measure_volumes();
        self.check_lost_entries_notified()?;
        self.terms_are_bounded()?;
        self.outage_is_bounded()?;
        self.lag_is_bounded()
    }

    fn memory_is_bounded(&mut self, id: MemberId) -> Result<(), SimViolation> {
        let shape = &self.shape;
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let Some(process) = member.process.as_mut() else { return Ok(()) };
        let status = process.member.node().status();
        // Count only the retained entries that the checkpoint covers, which are kept for slow followers. Entries after
        // the checkpoint must stay in the log, so the limit does not apply to them.
        let kept = member.storage.checkpoint_index.min(status.durable).saturating_sub(status.compacted);
        let limit = shape.keep_entries + shape.keep_entries / 8 + shape.persist_every + 2;
        // A snapshot transfer can start and finish between two checks, and it delays compaction while it runs.
        let has_sent = std::mem::take(&mut process.has_sent_snapshot);
        let is_sending =
            has_sent || status.progress.iter().any(|peer| peer.is_snapshotting) || process.installing.is_some();
        let persisted = member.storage.checkpoint_index;
        let is_over = kept > limit && !is_sending;
        // Allow the log to stay over the limit for a few checkpoints, because it is compacted only when a checkpoint
        // completes.
        process.over_since = is_over.then(|| process.over_since.unwrap_or(persisted));
        let due = process.over_since.map(|since| since + CUTS_MISSED_MAX * shape.persist_every);
        hold!(
            due.is_none_or(|due| persisted < due),
            "I17 {id} retains {kept} log entries that its checkpoint covers; the limit is {limit}"
        );
        // Exclude the entries that this member appended while it was leader, because the limit on uncommitted entries
        // already bounds them.
        let followed = process.to_write.iter().filter(|(seq, _)| *seq > process.led_upto);
        let waiting: usize = followed.map(|(_, record)| record_bytes(record)).sum();
        let largest = process.member.node().entries().map(Entry::size_bytes).max().unwrap_or_default();
        let limit = (2 * (shape.inflight_bytes_max + shape.max_append_bytes)).max(largest);
        hold!(
            waiting <= limit,
            "I17 {id} has {waiting} bytes of replicated entries queued for its disk; the limit is {limit}"
        );
        Ok(())
    }

    fn disk_is_bounded(&self, id: MemberId) -> Result<(), SimViolation> {
        let Some(member) = self.members.get(&id) else { return Ok(()) };
        let Some(process) = member.process.as_ref() else { return Ok(()) };
        // The core has already dropped the entries of a compaction, but the disk keeps them until the compaction's
        // record is written.
        let mut unwritten = process.to_write.iter().chain(process.flushing.iter().flatten());
        if unwritten.any(|(_, record)| matches!(record, Record::SnapshotMark(_))) {
            return Ok(());
        }
        let entries = process.member.node().status().last_index - process.member.node().status().compacted;
        let needed = (entries + OTHER_BATCHES) * BLOCK_BYTES * 2;
        let limit = EXTRA_SEGMENTS * self.shape.segment_bytes + needed;
        let used = member.storage.disk.bytes_in(LOG);
        hold!(used <= limit, "I17 the log of {id} takes {used} bytes for {entries} entries, the limit is {limit}");
        Ok(())
    }

    fn terms_are_bounded(&mut self) -> Result<(), SimViolation> {
        let terms = self.members.values().filter_map(|m| Some(m.process.as_ref()?.member.node().term()));
        let highest = terms.max().unwrap_or_default();
        let now = self.now;
        self.terms.retain(|(at, _)| at + TERM_WINDOW_US >= now);
        self.terms.push((now, highest));
        let grown = highest.saturating_sub(self.terms[0].1);
        self.most_terms = self.most_terms.max(grown);
        hold!(grown <= TERMS_PER_WINDOW, "I17 {grown} terms began within {TERM_WINDOW_US} µs; {}", self.describe());
        Ok(())
    }

    /// Whether the cluster is free of faults and can be expected to serve requests.
    fn is_calm(&self) -> bool {
        let is_fine = |id: &MemberId| {
            let Some(member) = self.members.get(id) else { return false };
            let is_up = member.process.as_ref().is_some_and(|process| process.installing.is_none());
            is_up
                && !member.paused
                && !member.is_behind
                && member.handling_us == 0
                && !member.is_corrupt
                && member.clock.is_true()
                && member.disk_slowness <= 2
                && !member.storage.is_filled
        };
        let config = self.config();
        self.net.is_calm(self.now)
            && !config.is_joint()
            && self.is_config_settled()
            && config.members.keys().all(is_fine)
            && !self.clients_stopped
    }

    /// Ends the fault-free period, after an event that may cause an election.
    pub(crate) fn disturb(&mut self) {
        self.calm_since = None;
    }

    fn outage_is_bounded(&mut self) -> Result<(), SimViolation> {
        if !self.is_calm() {
            self.calm_since = None;
            return Ok(());
        }
        let since = *self.calm_since.get_or_insert(self.now);
        let quiet = self.now - since.max(self.last_ack);
        let limit = if self.shape.mixed_timeouts { OUTAGE_MIXED_US } else { OUTAGE_US };
        self.count("fault-free checks");
        hold!(
            quiet <= limit,
            "I18 no fault was active for {} µs, and no write was acknowledged for {quiet} µs; {}",
            self.now - since,
            self.describe()
        );
        Ok(())
    }
}

fn record_bytes(record: &Record) -> usize {
    match record {
        Record::Append(entries) => entries.iter().map(Entry::size_bytes).sum(),
        Record::HardState(_) | Record::TruncateTo(_) | Record::SnapshotMark(_) => 0,
    }
}
