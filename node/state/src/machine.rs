//! The machine: committed entries in, answers and events out.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::audit::AuditMark;
use crate::auth::Caller;
use crate::catalog::{self, Catalog, Table};
use crate::cluster_version::{ClusterVersion, Feature};
use crate::command::Command;
use crate::error::StateError;
use crate::guard;
use crate::hash;
use crate::lease::{LEASE_BYTES, LEASES_MAX, Lease, Leases};
use crate::response::{Event, Response};
use crate::setting::{SETTINGS_MAX, SettingChange};
use crate::snapshot::{self, RestoreError, RestoredMachine};
use crate::store::{Store, TreeStore};
use crate::txn::RevisionWriter;
use crate::validate::Limits;
use crate::version::KeyValue;
use crate::view::{Overview, View};

/// Most changes forgotten with one entry after a compaction. Bounds the stall to a few hundred microseconds, and is
/// twice what the largest ordinary transaction adds, so that a backlog always shrinks.
pub const COMPACTION_STEP: usize = 256;
/// With [`Feature::PacedCompaction`], an entry that is not a compaction forgets twice its own changes, and at least this many.
const COMPACTION_STEP_MIN: usize = 8;

/// The compact revision of a store that was never compacted. As in etcd, below every revision a client can name.
pub const NEVER_COMPACTED: i64 = -1;

/// Of a store that nobody wrote to.
const FIRST_REVISION: i64 = 1;
/// Leaves room for as many changes again.
pub const BUMPED_REVISION_MAX: i64 = i64::MAX / 2;

/// Most alarms raised at one time: more than a cluster has members. Bounds what a view copies.
pub const ALARMS_MAX: usize = 64;

/// Everything a member holds, at one applied index.
///
/// # Invariants
/// - `hash` and `size_bytes` are the sums over every version in `store`, every lease and every entry of `catalog`.
/// - Every version above `compact_revision`, and per key the newest at or below it, is in `store`.
#[derive(Clone, Debug)]
pub(crate) struct State<S> {
    pub store: S,
    pub applied_index: u64,
    pub applied_term: u64,
    pub revision: i64,
    pub compact_revision: i64,
    pub hash: u64,
    pub size_bytes: u64,
    /// What every member understands.
    pub cluster_version: ClusterVersion,
    /// Members that a person has declared to be out of space.
    pub alarms: BTreeSet<u64>,
    pub leases: Leases,
    pub catalog: Catalog,
}

impl<S> State<S> {
    /// Whether every member can do it, from this entry on.
    pub fn require(&self, feature: Feature) -> Result<(), StateError> {
        if self.cluster_version >= feature.since() { Ok(()) } else { Err(StateError::NotAllMembersCan) }
    }
}

impl<S: Store> State<S> {
    pub fn new() -> State<S> {
        State {
            store: S::default(),
            applied_index: 0,
            applied_term: 0,
            revision: FIRST_REVISION,
            compact_revision: NEVER_COMPACTED,
            hash: 0,
            size_bytes: 0,
            cluster_version: ClusterVersion::default(),
            alarms: BTreeSet::new(),
            leases: Leases::default(),
            catalog: Catalog::default(),
        }
    }

    pub fn append(&mut self, version: Arc<KeyValue>) {
        self.account(&version);
        self.store.append(version);
    }

    pub fn account(&mut self, version: &KeyValue) {
        self.hash = self.hash.wrapping_add(hash::of_version(version));
        self.size_bytes += version.size_bytes();
    }

    /// The hash of everything replicated but the applied index, so that an entry without effect leaves it alone.
    pub fn whole_hash(&self) -> u64 {
        let first = self.store.first_change().unwrap_or_default();
        let version = u64::from(self.cluster_version.major) << 16 | u64::from(self.cluster_version.minor);
        let alarms: Vec<u64> = self.alarms.iter().copied().collect();
        hash::of_numbers(&[
            version,
            hash::of_numbers(&alarms),
            self.hash,
            self.revision.cast_unsigned(),
            self.compact_revision.cast_unsigned(),
            first.0.cast_unsigned(),
            u64::from(first.1),
            self.store.pruned_changes() as u64,
        ])
    }

    /// Whether a change is left to forget.
    pub fn compaction_pending(&self) -> bool {
        self.store.can_forget(self.compact_revision)
    }

    fn compact(&mut self, revision: i64) -> Result<Response, StateError> {
        if revision <= self.compact_revision {
            return Err(StateError::Compacted);
        }
        if revision > self.revision {
            return Err(StateError::FutureRevision);
        }
        self.compact_revision = revision;
        Ok(Response::Compact { revision: self.revision })
    }

    /// Once is enough: who asks again for the same is told that it is so.
    fn bump(&mut self, revision: i64) -> Result<Response, StateError> {
        self.require(Feature::RevisionBumps)?;
        let is_done = self.revision == revision && self.compact_revision == revision && self.store.change_count() == 0;
        if !is_done && (self.revision != FIRST_REVISION || !(FIRST_REVISION..=BUMPED_REVISION_MAX).contains(&revision))
        {
            return Err(StateError::AlreadyWritten);
        }
        (self.revision, self.compact_revision) = (revision, revision);
        Ok(Response::Nothing { revision })
    }

    fn set_alarm(&mut self, member: u64, is_raised: bool) -> Result<Response, StateError> {
        self.require(Feature::RaisedAlarms)?;
        if !is_raised {
            self.alarms.remove(&member);
        } else if self.alarms.len() >= ALARMS_MAX && !self.alarms.contains(&member) {
            return Err(StateError::TooManyAlarms);
        } else {
            self.alarms.insert(member);
        }
        Ok(Response::Nothing { revision: self.revision })
    }

    fn configure(&mut self, changes: &[SettingChange]) -> Result<Response, StateError> {
        self.require(Feature::Settings)?;
        let is_new = |change: &&SettingChange| {
            change.value.is_some() && self.catalog.get(Table::Settings, &change.name).is_none()
        };
        let count = self.catalog.scan(Table::Settings, b"").count() + changes.iter().filter(is_new).count();
        if count > SETTINGS_MAX {
            return Err(StateError::SettingTooLong);
        }
        for SettingChange { name, value } in changes {
            // A copy: a slice would keep the whole log entry in memory.
            self.set_entry(Table::Settings, name, value.as_ref().map(|value| Bytes::copy_from_slice(value)));
        }
        Ok(Response::Nothing { revision: self.revision })
    }

    fn mark_audit(&mut self, round: u64) -> Result<Response, StateError> {
        self.require(Feature::Audit)?;
        let mark = AuditMark { index: self.applied_index, round };
        self.set_entry(Table::Audit, b"", Some(mark.to_entry()));
        Ok(Response::Nothing { revision: self.revision })
    }

    fn grant(&mut self, id: i64, ttl: i64) -> Result<Response, StateError> {
        self.require(Feature::Leases)?;
        if self.leases.get(id).is_some() {
            return Err(StateError::LeaseExists);
        }
        if self.leases.len() >= LEASES_MAX {
            return Err(StateError::TooManyLeases);
        }
        let lease = Lease { ttl: ttl.max(1), granted_at: self.applied_index };
        self.leases.insert(id, lease);
        self.hash = self.hash.wrapping_add(lease.hash(id));
        self.size_bytes += LEASE_BYTES;
        Ok(Response::Nothing { revision: self.revision })
    }

    /// Whether the lease that an expiry means is there, and nobody can have renewed it since that was decided.
    fn check_expiry(&self, id: i64, granted_at: u64, term: u64) -> Result<(), StateError> {
        if term != self.applied_term {
            return Err(StateError::LeaderChanged);
        }
        let is_meant = self.leases.get(id).is_some_and(|lease| lease.granted_at == granted_at);
        if is_meant { Ok(()) } else { Err(StateError::LeaseNotFound) }
    }

    /// Takes out a lease whose keys are deleted.
    pub fn forget_lease(&mut self, id: i64) {
        self.close_session(id);
        self.forget_remainder(id);
        self.discard_upload(id);
        let lease = self.leases.remove(id).expect("the lease was looked up");
        self.hash = self.hash.wrapping_sub(lease.hash(id));
        self.size_bytes -= LEASE_BYTES;
    }

    /// Writes an entry of the catalog; `None` takes it out.
    pub fn set_entry(&mut self, table: Table, key: &[u8], value: Option<Bytes>) {
        let added = value.clone();
        let (key, removed) = self.catalog.set(table, key, value);
        if let Some(value) = removed {
            self.hash = self.hash.wrapping_sub(hash::of_entry(&key, &value));
            self.size_bytes -= catalog::entry_bytes(&key, &value);
        }
        if let Some(value) = added {
            self.hash = self.hash.wrapping_add(hash::of_entry(&key, &value));
            self.size_bytes += catalog::entry_bytes(&key, &value);
        }
    }

    /// Called after `command`, which made so many `changes`.
    fn forget_some(&mut self, command: Option<&Command>, changes: usize) {
        let is_compaction = matches!(command.map(Command::without_caller), Some(Command::Compact { .. }));
        let is_paced = !is_compaction && self.require(Feature::PacedCompaction).is_ok();
        let step = if is_paced { (2 * changes).clamp(COMPACTION_STEP_MIN, COMPACTION_STEP) } else { COMPACTION_STEP };
        for _ in 0..step {
            let Some(forgotten) = self.store.forget_change(self.compact_revision) else { return };
            for version in forgotten.iter() {
                self.hash = self.hash.wrapping_sub(hash::of_version(version));
                self.size_bytes -= version.size_bytes();
            }
        }
    }
}

/// What one entry did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// Of the entry.
    pub index: u64,
    /// The answer for whoever proposed it. An error changed nothing.
    pub outcome: Result<Response, StateError>,
    /// Its changes in order, all of one main revision; empty if it changed nothing.
    pub events: Vec<Event>,
    /// Store revision after it.
    pub revision: i64,
}

/// The replicated machine. `S` is the data structure; there is one in use.
#[derive(Clone, Debug)]
pub struct Machine<S = TreeStore> {
    state: State<S>,
}

impl Machine {
    /// An empty store at revision 1, before the first log entry.
    pub fn new() -> Machine {
        Machine::with_store()
    }

    /// Rebuilds a machine from all chunks of [`View::snapshot_chunks`], in order.
    ///
    /// # Errors
    /// Any byte that differs, any chunk missing, doubled or out of place. Nothing of the chunks is to be trusted then.
    pub fn restore(chunks: impl IntoIterator<Item = Bytes>) -> Result<RestoredMachine, RestoreError> {
        snapshot::restore(chunks)
    }
}

impl Default for Machine {
    fn default() -> Machine {
        Machine::new()
    }
}

impl<S: Store> Machine<S> {
    pub fn with_store() -> Machine<S> {
        Machine { state: State::new() }
    }

    pub(crate) fn of(state: State<S>) -> Machine<S> {
        Machine { state }
    }

    /// Applies the entry at `index` of `term`. `None` is an entry that is no command of this machine: a leader's first
    /// entry, a configuration.
    ///
    /// Besides, up to [`COMPACTION_STEP`] changes below the compact revision are forgotten.
    ///
    /// # Panics
    /// If `index` is not the next one or `term` goes back: entries were lost, doubled or reordered on the way.
    pub fn apply(&mut self, index: u64, term: u64, command: Option<&Command>) -> Applied {
        let state = &mut self.state;
        assert_eq!(index, state.applied_index + 1, "entries are applied in order, without a gap");
        assert!(term >= state.applied_term, "terms never go back: {term} after {}", state.applied_term);
        state.applied_index = index;
        state.applied_term = term;
        let revision_before = state.revision;
        let (outcome, events) = match command {
            None => (Ok(Response::Nothing { revision: state.revision }), Vec::new()),
            Some(command) => match state.authorize(&Caller::Anonymous, command) {
                Ok(()) => {
                    let (outcome, events) = execute(state, command);
                    (outcome.and_then(|response| state.disclose(command, response)), events)
                }
                Err(denied) => (Err(denied.into()), Vec::new()),
            },
        };
        state.forget_some(command, events.len());
        let is_bump =
            matches!(command.map(Command::without_caller), Some(Command::BumpRevision { .. } | Command::Restore(_)));
        let revision = revision_before + i64::from(!events.is_empty());
        assert!(is_bump || state.revision == revision, "changes make one revision");
        Applied { index, outcome, events, revision: state.revision }
    }

    /// A picture of everything now, in O(1).
    pub fn view(&self) -> View<S> {
        View::of(self.state.clone())
    }

    /// The same without the keys.
    pub fn overview(&self) -> Overview {
        let State { applied_index, applied_term, revision, compact_revision, hash, size_bytes, .. } = self.state;
        View::of(State {
            store: (),
            applied_index,
            applied_term,
            revision,
            compact_revision,
            hash,
            size_bytes,
            cluster_version: self.state.cluster_version,
            alarms: self.state.alarms.clone(),
            leases: self.state.leases.clone(),
            catalog: self.state.catalog.clone(),
        })
    }

    /// How long the value of a key is now. 0: there is no such key.
    pub fn value_bytes(&self, key: &[u8]) -> u64 {
        self.state.living(key).map_or(0, |kv| kv.value.len() as u64)
    }

    pub fn catalog(&self) -> &Catalog {
        &self.state.catalog
    }

    pub fn applied_index(&self) -> u64 {
        self.state.applied_index
    }

    pub fn revision(&self) -> i64 {
        self.state.revision
    }

    pub fn compact_revision(&self) -> i64 {
        self.state.compact_revision
    }

    /// See [`View::state_hash`].
    pub fn state_hash(&self) -> u64 {
        self.state.whole_hash()
    }

    /// See [`View::cluster_version`].
    pub fn cluster_version(&self) -> ClusterVersion {
        self.state.cluster_version
    }

    /// See [`View::compaction_pending`].
    pub fn compaction_pending(&self) -> bool {
        self.state.compaction_pending()
    }

    /// See [`View::size_bytes`].
    pub fn size_bytes(&self) -> u64 {
        self.state.size_bytes
    }
}

/// The command must have been authorized.
pub(crate) fn execute<S: Store>(state: &mut State<S>, command: &Command) -> (Result<Response, StateError>, Vec<Event>) {
    let command = command.without_caller();
    if let Command::Guarded { guard, write } = command {
        return guard::execute(state, guard, write);
    }
    let may_replace_keys = state.require(Feature::ReplacedKeys).is_ok();
    if let Err(refused) = command.validate(Limits { may_replace_keys, ..Limits::APPLY }) {
        return (Err(refused), Vec::new());
    }
    if command.obeys_write_protection() && state.catalog.is_write_protected() {
        return (Err(StateError::Corrupt), Vec::new());
    }
    if command.grows() && !state.alarms.is_empty() {
        return (Err(StateError::NoSpace), Vec::new());
    }
    let outcome = match command {
        Command::Put(put) => return write_revision(state, |writer| writer.put_alone(put).map(Response::Put)),
        Command::DeleteRange(delete) => {
            return write_revision(state, |writer| writer.delete_alone(delete).map(Response::DeleteRange));
        }
        Command::Txn(txn) => return write_revision(state, |writer| writer.txn(txn).map(Response::Txn)),
        Command::LeaseRevoke { id } => return write_revision(state, |writer| writer.end_lease(*id)),
        Command::LeaseExpire { id, granted_at, term } => match state.check_expiry(*id, *granted_at, *term) {
            Ok(()) => return write_revision(state, |writer| writer.end_lease(*id)),
            Err(refused) => Err(refused),
        },
        Command::Transaction(command) => return state.transaction(command),
        Command::DecideWrite(decision) => return state.decide_write(decision),
        Command::Compact { revision } => state.compact(*revision),
        Command::Restore(command) => state.restore(command),
        Command::BumpRevision { revision } => state.bump(*revision),
        Command::ClusterVersion(version) => {
            state.cluster_version = state.cluster_version.max(*version);
            Ok(Response::Nothing { revision: state.revision })
        }
        Command::Alarm { member, is_raised } => state.set_alarm(*member, *is_raised),
        Command::CorruptAlarm { alarm, is_raised } => state.set_corrupt_alarm(*alarm, *is_raised),
        Command::Configure(changes) => state.configure(changes),
        Command::RegisterEpoch { follows, epoch } => state.begin_register_epoch(*follows, epoch),
        Command::KeepWrite(pending) => state.keep_write(pending),
        Command::Auth(command) => state.manage_auth(command),
        Command::Audit { round } => state.mark_audit(*round),
        Command::LeaseGrant { id, ttl } => state.grant(*id, *ttl),
        Command::LeaseRemainders(noted) => state.note_remainders(noted),
        Command::Guarded { .. } | Command::As { .. } => unreachable!("handled above"),
    };
    (outcome, Vec::new())
}

/// Makes the changes of `write` one main revision.
fn write_revision<S: Store>(
    state: &mut State<S>,
    write: impl FnOnce(&mut RevisionWriter<'_, S>) -> Result<Response, StateError>,
) -> (Result<Response, StateError>, Vec<Event>) {
    let mut writer = RevisionWriter::new(state);
    let outcome = write(&mut writer);
    let events = writer.finish();
    assert!(outcome.is_ok() || events.is_empty(), "a refused command changes nothing");
    (outcome, events)
}
