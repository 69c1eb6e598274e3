//! Decides what an undo does with each key. This module does no I/O.
//!
//! The ledger tracks the changes of each key from the mistaken write up to the present. The ledger is derived only from
//! the change history, so a repeated command reaches the same decisions. The only difference is that the repeated
//! command skips the keys that the earlier attempt has restored.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_client::{Event, KeyValue};
use quorate_proto::quorate::v1::RevisionChanges;
use quorate_state::HolderLimit;

use crate::authors::{ChangesByOrigin, WriteOrigin, WriteOrigins};

/// The changes to undo.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Mistake {
    /// All changes in these revisions, or only their deletions.
    Revisions { revisions: RangeInclusive<i64>, only_deletions: bool },
    /// The first write after this revision. Keys that were changed only by later writes count as conflicts.
    NextWrite { after: i64 },
    /// The deletions after revision `after`. A write is selected if it deleted a key that existed without a lease at
    /// `after`, and all deletions in that write are undone. The search stops at the first write that restores a deleted
    /// key, because that write may be the start of an earlier undo. With `keeps_newer_values`, a key is restored to the
    /// value that it had when it was deleted, instead of its value at `after`.
    Deletions { after: i64, keeps_newer_values: bool },
}

impl Mistake {
    pub fn first_revision(&self) -> i64 {
        match self {
            Mistake::Revisions { revisions, .. } => *revisions.start(),
            Mistake::NextWrite { after } | Mistake::Deletions { after, .. } => after + 1,
        }
    }

    /// Whether the changes to undo are inferred, because the user gave only the last good revision.
    pub fn is_inferred(&self) -> bool {
        !matches!(self, Mistake::Revisions { .. })
    }

    fn spans(&self, revision: i64) -> bool {
        match self {
            Mistake::Revisions { revisions, .. } => revisions.contains(&revision),
            Mistake::NextWrite { .. } | Mistake::Deletions { .. } => true,
        }
    }
}

/// The parts of a key that an undo can restore. The revisions and the version cannot be restored, because every write
/// changes them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Contents {
    pub value: Bytes,
    pub lease: i64,
}

impl Contents {
    /// Returns the value and lease of `kv`, or `None` if `kv` represents a deletion.
    fn of(kv: &KeyValue) -> Option<Contents> {
        (kv.version > 0).then(|| Contents { value: kv.value.clone(), lease: kv.lease })
    }
}

fn is_lock_key(key: &[u8], lease: i64) -> bool {
    HolderLimit::stated_by(key, lease).is_some()
}

fn extend_to(revisions: &mut Option<RangeInclusive<i64>>, last: i64) {
    *revisions = Some(revisions.as_ref().map_or(last, |known| *known.start())..=last);
}

/// What all changes of one revision have in common.
struct ObservedWrite {
    revision: i64,
    origin: WriteOrigin,
    /// Whether the write may be part of the mistake, regardless of its user.
    is_suspect: bool,
    /// Whether the write's user is selected.
    is_selected: bool,
}

#[derive(Clone, Default, Debug)]
struct KeyRecord {
    before: Option<Contents>,
    current: Option<Contents>,
    /// The revision of the last change. For an existing key, it is the key's `mod_revision`.
    changed_at: i64,
    changed_by: WriteOrigin,
    /// Whether the write that is being undone changed this key.
    is_mistaken: bool,
    /// Whether the key's last change came from a write other than the write that is being undone.
    changed_later: bool,
    /// The contents that this command has tried to write to the key. They are kept until the key's next change shows
    /// whether that write took effect.
    sent: Option<Option<Contents>>,
    written_at: Option<i64>,
}

impl KeyRecord {
    fn change(&mut self, revision: i64, origin: &WriteOrigin, contents: Option<Contents>, is_mistake: bool) {
        if self.sent.take().is_some_and(|sent| sent == contents) {
            self.written_at = Some(revision);
        }
        (self.current, self.changed_at, self.changed_later) = (contents, revision, !is_mistake);
        self.changed_by = origin.clone();
        self.is_mistaken |= is_mistake;
    }

    /// Whether changing the key to `contents` restores its state from before the mistake, with or without its lease, as
    /// an undo would.
    fn is_put_back_by(&self, contents: &Option<Contents>) -> bool {
        let without_lease = self.before.clone().map(|before| Contents { lease: 0, ..before });
        *contents != self.current && (*contents == self.before || *contents == without_lease)
    }

    fn decide(&self, key: &[u8], choices: &UndoChoices) -> PlannedKey {
        let mut target = self.before.clone();
        let has_lease_ended = target.as_ref().is_some_and(|target| choices.ended_leases.contains(&target.lease));
        if let Some(target) = target.as_mut().filter(|_| has_lease_ended && choices.without_lease) {
            target.lease = 0;
        }
        let decision = if self.written_at.is_some() {
            Decision::Written
        } else if self.current == target || self.current == self.before {
            if self.is_mistaken && self.changed_later { Decision::AlreadyUndone } else { Decision::Unchanged }
        } else if self.before.iter().chain(&self.current).any(|contents| is_lock_key(key, contents.lease)) {
            Decision::Lock
        } else if self.belongs_to_other_lease() {
            Decision::Leased
        } else if self.changed_later && self.changed_at > choices.overwrite_until {
            Decision::Conflict
        } else if has_lease_ended && !choices.without_lease {
            Decision::LeaseEnded
        } else {
            Decision::Write
        };
        let (current, changed_at) = (self.current.clone(), self.changed_at);
        PlannedKey {
            key: Bytes::copy_from_slice(key),
            decision,
            target,
            current,
            changed_at,
            changed_by: self.changed_by.clone(),
            is_mistaken: self.is_mistaken,
        }
    }

    /// Whether the key is now attached to a different lease than before the mistake. Writing the key would take it from
    /// that lease's owner, who may be using it as a lock or a registration. Returns false if the mistaken write itself
    /// attached a permanent key to the lease, because the key would otherwise be deleted when the lease ends.
    fn belongs_to_other_lease(&self) -> bool {
        let Some(current) = self.current.as_ref().filter(|current| current.lease != 0) else { return false };
        self.before
            .as_ref()
            .is_none_or(|before| before.lease != current.lease && (before.lease != 0 || self.changed_later))
    }
}

/// The options and lease states that, together with the history, determine the action for each key.
#[derive(Clone, Default, Debug)]
pub struct UndoChoices {
    /// Changes after the mistaken write are overwritten if they were made at or before this revision. With 0, none are
    /// overwritten.
    pub overwrite_until: i64,
    /// Whether keys whose lease has ended are restored without a lease.
    pub without_lease: bool,
    pub ended_leases: BTreeSet<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Decision {
    Write,
    /// This command has written the key.
    Written,
    /// A later write, such as an interrupted undo, has already restored the key.
    AlreadyUndone,
    /// The key already equals its earlier state, because the changes since the mistaken write cancel out.
    Unchanged,
    /// The key was changed by a write that is not part of the mistake.
    Conflict,
    /// The key represents a holder or waiter of a lock or an election. Writing the key would take the lock from its
    /// holder or block the next holder.
    Lock,
    /// The key now belongs to another lease.
    Leased,
    /// The key had a lease that has ended, so it would be gone even without the mistake.
    LeaseEnded,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedKey {
    pub key: Bytes,
    pub decision: Decision,
    /// The contents to write. `None` deletes the key.
    pub target: Option<Contents>,
    pub current: Option<Contents>,
    pub changed_at: i64,
    pub changed_by: WriteOrigin,
    pub is_mistaken: bool,
}

#[derive(Debug)]
pub struct UndoLedger {
    pub mistake: Mistake,
    /// Unless this is empty, only the writes of these users can be part of the mistake.
    pub users: Vec<Bytes>,
    keys: BTreeMap<Bytes, KeyRecord>,
    /// The first and the last revision that contain a change to undo. `mistaken_writes` counts the revisions that
    /// contain such a change.
    pub mistaken_revisions: Option<RangeInclusive<i64>>,
    pub mistaken_writes: usize,
    pub mistaken_changes: ChangesByOrigin,
    /// The changes in the mistake's range of revisions, or after its start if it has no end, that are not part of the
    /// mistake.
    pub other_changes: ChangesByOrigin,
    /// The origins of the mistaken writes, except those that changed only lock keys, which an undo never writes.
    origins: WriteOrigins,
    /// The first and the last revision that may belong to one of `users`, because its user is not known.
    pub unattributed_revisions: Option<RangeInclusive<i64>>,
    /// The number of deleted keys that are restored with a value that was written after the last good revision.
    pub newer_values: usize,
    /// The first revision that restored a key changed by the mistaken write. An earlier attempt at this undo may have
    /// begun at that revision.
    pub undo_began_at: Option<i64>,
    /// Like `undo_began_at`, but it is kept if the mistake continues afterwards.
    first_put_back: Option<i64>,
    /// The value of `first_put_back`, if the mistake continues after that revision. A range without an end is then
    /// ambiguous, because the later writes may be valid ones that followed an earlier undo.
    pub continues_after: Option<i64>,
    is_sealed: bool,
}

impl UndoLedger {
    pub fn new(mistake: Mistake, users: Vec<Bytes>) -> UndoLedger {
        UndoLedger {
            mistake,
            users,
            keys: BTreeMap::new(),
            mistaken_revisions: None,
            mistaken_writes: 0,
            mistaken_changes: ChangesByOrigin::new(),
            other_changes: ChangesByOrigin::new(),
            origins: WriteOrigins::default(),
            unattributed_revisions: None,
            newer_values: 0,
            undo_began_at: None,
            first_put_back: None,
            continues_after: None,
            is_sealed: false,
        }
    }

    /// Freezes the set of changes to undo, so that changes made after the preview cannot add writes to the undo.
    pub fn seal(&mut self) {
        self.is_sealed = true;
    }

    /// Updates the ledger with the changes of one complete revision. Revisions must be passed in ascending order.
    pub fn apply(&mut self, changes: &RevisionChanges) {
        let (revision, origin) = (changes.revision, WriteOrigin::of(changes));
        let is_selected = self.users.is_empty() || self.users.iter().any(|user| origin.is_named(user));
        let write = ObservedWrite { revision, origin, is_suspect: self.is_suspect(changes), is_selected };
        let mut has_mistake = false;
        for event in &changes.events {
            if let Some(kv) = &event.kv {
                has_mistake |= self.apply_change(&write, kv, event.prev_kv.as_ref().and_then(Contents::of));
            }
        }
        if has_mistake {
            extend_to(&mut self.mistaken_revisions, revision);
            self.mistaken_writes += 1;
        }
    }

    /// Whether this write may be one of the writes to undo.
    fn is_suspect(&self, changes: &RevisionChanges) -> bool {
        let deletes_original_key = |event: &Event| {
            let Some((kv, previous)) = event.kv.as_ref().zip(event.prev_kv.as_ref()) else { return false };
            let is_original =
                self.keys.get(&kv.key).is_none_or(|record| !record.is_mistaken && record.before.is_some());
            kv.version == 0 && previous.lease == 0 && is_original
        };
        match &self.mistake {
            _ if self.is_sealed => false,
            Mistake::Revisions { revisions, .. } => revisions.contains(&changes.revision),
            Mistake::NextWrite { .. } => self.mistaken_writes == 0,
            Mistake::Deletions { .. } => {
                self.undo_began_at.is_none() && changes.events.iter().any(deletes_original_key)
            }
        }
    }

    /// Records one change of a key, and returns whether it is one of the changes to undo.
    fn apply_change(&mut self, write: &ObservedWrite, kv: &KeyValue, previous: Option<Contents>) -> bool {
        let (revision, contents, known) = (write.revision, Contents::of(kv), self.keys.get(&kv.key));
        // Skip a change that the ledger already reflects. `observe` reads the current keys, so it can move the ledger
        // ahead of the change history.
        if known.is_some_and(|record| revision <= record.changed_at) {
            return false;
        }
        let (is_eligible, keeps_newer_value) = match self.mistake {
            Mistake::Revisions { only_deletions, .. } => (contents.is_none() || !only_deletions, true),
            Mistake::NextWrite { .. } => (true, false),
            Mistake::Deletions { keeps_newer_values, .. } => {
                (contents.is_none() && known.is_none_or(|record| !record.is_mistaken), keeps_newer_values)
            }
        };
        // If a key expires in the state that the mistake gave it, the expiry is not another writer's decision about the
        // key.
        let is_expiry = write.origin == WriteOrigin::LeaseExpiry;
        let is_consequence = is_expiry && known.is_some_and(|record| record.is_mistaken && !record.changed_later);
        let is_candidate = write.is_suspect && is_eligible;
        let is_mistake = is_candidate && (write.is_selected || is_consequence);
        let is_lock = previous.iter().chain(&contents).any(|contents| is_lock_key(&kv.key, contents.lease));
        if is_mistake && !is_lock {
            self.origins.add(&write.origin, revision);
        } else if is_candidate && !is_lock && write.origin == WriteOrigin::Unknown {
            extend_to(&mut self.unattributed_revisions, revision);
        }
        if !self.is_sealed && self.mistake.spans(revision) {
            let counts = if is_mistake { &mut self.mistaken_changes } else { &mut self.other_changes };
            counts.entry(write.origin.clone()).or_default().add(previous.is_some(), contents.is_some());
        }
        let is_open_ended = self.mistake.is_inferred();
        if known.is_none() && !is_mistake && (self.is_sealed || !is_open_ended) {
            return false;
        }
        let new_record = || KeyRecord { before: previous.clone(), ..KeyRecord::default() };
        let record = self.keys.entry(kv.key.clone()).or_insert_with(new_record);
        if !is_expiry && !is_lock {
            let restores = record.is_mistaken && record.is_put_back_by(&contents);
            // A user that deletes a key that it has created is more likely cleaning up than undoing.
            if restores && (contents.is_some() || !is_mistake) {
                self.first_put_back.get_or_insert(revision);
            }
            if is_mistake && (!restores || record.changed_later) {
                self.continues_after = self.first_put_back;
            }
        }
        if is_mistake && record.changed_later && keeps_newer_value {
            // A valid write changed the key before this mistaken deletion, so restore the value from that write.
            self.newer_values += usize::from(is_open_ended && record.before != previous);
            record.before = previous;
        }
        // If the undo has no end revision, a deletion is not evidence of an earlier undo attempt. The mistaken write
        // may have created the key, and an application may have consumed and deleted it.
        let is_put_back = record.is_put_back_by(&contents) && (contents.is_some() || !is_open_ended);
        if is_mistake {
            self.undo_began_at = None;
        } else if record.is_mistaken && is_put_back {
            self.undo_began_at.get_or_insert(revision);
        }
        record.change(revision, &write.origin, contents, is_mistake);
        is_mistake
    }

    pub fn mistaken_keys(&self) -> usize {
        self.keys.values().filter(|record| record.is_mistaken).count()
    }

    /// The origins of the writes that `plan` reverts. They include the last writer of each key that the plan overwrites
    /// although the mistake did not change it.
    pub fn reverted_origins(&self, plan: &[PlannedKey]) -> WriteOrigins {
        let mut origins = self.origins.clone();
        for planned in plan.iter().filter(|planned| planned.decision == Decision::Write && !planned.is_mistaken) {
            origins.add(&planned.changed_by, planned.changed_at);
        }
        origins
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    /// Updates the ledger from the current keys when part of the change history is unavailable. `existing` contains the
    /// tracked keys that were found by reads at `revision` or later.
    pub fn observe(&mut self, existing: &BTreeMap<Bytes, KeyValue>, revision: i64) {
        for (key, record) in &mut self.keys {
            let found = existing.get(key);
            let contents = found.and_then(Contents::of);
            if contents != record.current || found.is_some_and(|kv| kv.mod_revision != record.changed_at) {
                record.change(found.map_or(revision, |kv| kv.mod_revision), &WriteOrigin::Unknown, contents, false);
            } else if found.is_none() {
                // Cap the recorded revision. A deletion that happened before a restore can have a revision that the
                // restored cluster has not reached yet.
                record.changed_at = record.changed_at.min(revision);
            }
        }
    }

    /// Returns the last revision whose changes `--overwrite` replaces when the flag has no value. This is the current
    /// revision or, if an earlier undo attempt exists, the revision just before that attempt. A repeated command
    /// therefore never overwrites a write that followed the earlier attempt.
    pub fn default_overwrite_limit(&self, current_revision: i64) -> i64 {
        self.undo_began_at.map_or(current_revision, |revision| current_revision.min(revision - 1))
    }

    /// The leases that the changed keys had before the mistake.
    pub fn needed_leases(&self) -> BTreeSet<i64> {
        let changed = self.keys.values().filter(|record| record.before != record.current);
        changed
            .filter_map(|record| record.before.as_ref())
            .map(|before| before.lease)
            .filter(|lease| *lease != 0)
            .collect()
    }

    /// The decision for every key, in key order.
    pub fn plan(&self, choices: &UndoChoices) -> Vec<PlannedKey> {
        self.keys.iter().map(|(key, record)| record.decide(key, choices)).collect()
    }

    /// Whether the key has not changed since `planned` was decided.
    pub fn is_current(&self, planned: &PlannedKey) -> bool {
        self.keys.get(&planned.key).is_some_and(|record| record.changed_at == planned.changed_at)
    }

    /// Records that a write is about to be sent. The history then shows whether it took effect, even if its response is
    /// lost.
    pub fn expect(&mut self, planned: &PlannedKey) {
        if let Some(record) = self.keys.get_mut(&planned.key) {
            record.sent = Some(planned.target.clone());
        }
    }

    /// The revision at which this command wrote the key.
    pub fn written_at(&self, key: &[u8]) -> Option<i64> {
        self.keys.get(key)?.written_at
    }
}
