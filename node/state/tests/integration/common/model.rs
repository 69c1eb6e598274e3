//! A simple reference model of the state machine. It keeps all versions in one list, copies itself for atomicity and
//! scans everything on each read. It shares only types with the real implementation.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_state::command::{Command, Compare, CompareResult, CompareTarget, DeleteRange, Put, Range, Txn, TxnOp};
use quorate_state::{
    CheckMark, ClusterVersion, DecidedWrite, DeleteRangeResult, Fence, Guard, KeyRange, KeyValue, KeyValueFields,
    Lease, LeaseRemainder, Limits, PendingWrite, PutResult, RangeResult, RequestId, Response, SettingChange, SortOrder,
    SortTarget, StateError, TxnResult, WriteDecision,
};

type Answered = (Result<Response, StateError>, Vec<KeyValue>);

#[derive(Clone)]
pub struct Model {
    pub revision: i64,
    pub compact_revision: i64,
    /// The target of the last revision bump, or 0.
    pub bumped: i64,
    pub versions: Vec<KeyValue>,
    pub cluster_version: ClusterVersion,
    pub alarms: Vec<u64>,
    pub leases: BTreeMap<i64, Lease>,
    /// The remaining TTL of each lease, and the sequence number of the latest command that cleared a remaining TTL.
    pub remainders: (BTreeMap<i64, u64>, u64),
    pub settings: BTreeMap<Bytes, Bytes>,
    pub register_epoch: (u64, Bytes),
    /// The command and outcome of each request ID.
    pub requests: BTreeMap<(i64, u64), (Command, Result<Response, StateError>)>,
    pub pending: BTreeMap<u64, PendingWrite>,
    pub check_mark: Option<CheckMark>,
    /// The number of applied log entries, including entries whose command was rejected. Every entry has term 1.
    pub applied: u64,
}

impl Model {
    pub fn new() -> Model {
        Model {
            revision: 1,
            compact_revision: -1,
            bumped: 0,
            versions: Vec::new(),
            cluster_version: ClusterVersion::default(),
            alarms: Vec::new(),
            leases: BTreeMap::new(),
            remainders: Default::default(),
            settings: BTreeMap::new(),
            register_epoch: (0, Bytes::new()),
            requests: BTreeMap::new(),
            pending: BTreeMap::new(),
            check_mark: None,
            applied: 0,
        }
    }

    /// Applies a command and returns its response and the versions it created.
    pub fn apply(&mut self, command: &Command) -> Answered {
        self.applied += 1;
        match command {
            Command::Guarded { guard, write } => self.guarded(guard, write),
            Command::DecideWrite(decision) => self.decide(decision),
            command => self.whole(command),
        }
    }

    fn guarded(&mut self, guard: &Guard, write: &Command) -> Answered {
        let refused = |error| (Err(error), Vec::new());
        if self.cluster_version < ClusterVersion::new(0, 1) {
            return refused(StateError::NotAllMembersCan);
        }
        let Some(RequestId { session, number }) = guard.request else { return self.fenced(guard, write) };
        if !self.leases.contains_key(&session) {
            return refused(StateError::SessionNotFound);
        }
        match self.requests.get(&(session, number)) {
            _ if number == 0 => return refused(StateError::RequestForgotten),
            Some((asked, outcome)) if asked == write => return (outcome.clone(), Vec::new()),
            Some(_) => return refused(StateError::RequestDiffers),
            None => {}
        }
        let (outcome, made) = self.fenced(guard, write);
        let depends_on_state = |error: &StateError| {
            matches!(
                error,
                StateError::Compacted
                    | StateError::FutureRevision
                    | StateError::KeyNotFound
                    | StateError::LeaseNotFound
                    | StateError::LockLost
                    | StateError::LockNotHeld
            )
        };
        if outcome.as_ref().err().is_none_or(depends_on_state) {
            self.requests.insert((session, number), (write.clone(), outcome.clone()));
        }
        (outcome, made)
    }

    fn decide(&mut self, WriteDecision { index, is_executed, report }: &WriteDecision) -> Answered {
        let Some(pending) = self.pending.remove(index) else { return (Err(StateError::NoPendingWrite), Vec::new()) };
        let (outcome, made) = match &*pending.write {
            _ if !is_executed => (Err(StateError::RolledBack), Vec::new()),
            Command::Guarded { guard, write } => self.guarded(guard, write),
            write => self.whole(write),
        };
        let decided = DecidedWrite { revision: self.revision, outcome, report: report.clone() };
        (Ok(Response::Decided(Box::new(decided))), made)
    }

    fn fenced(&mut self, guard: &Guard, write: &Command) -> Answered {
        if guard.fences.len() > 1 && self.cluster_version < ClusterVersion::V0_8 {
            return (Err(StateError::NotAllMembersCan), Vec::new());
        }
        let held = guard.fences.iter().try_for_each(|fence| self.check_fence(fence));
        if let Err(error) = held { (Err(error), Vec::new()) } else { self.whole(write) }
    }

    fn check_fence(&self, Fence { lock_key, token }: &Fence) -> Result<(), StateError> {
        let name = |key: &[u8]| key.rsplitn(2, |byte| *byte == b'/').nth(1).map(<[u8]>::to_vec);
        let lock = name(lock_key).ok_or(StateError::NotALockKey)?;
        let living = self.living(i64::MAX);
        if living.get(lock_key).map(|kv| kv.create_revision()) != Some(*token) {
            return Err(StateError::LockLost);
        }
        let is_in_line = |key: &[u8]| key.starts_with(&lock) && key.get(lock.len()) == Some(&b'/');
        let is_before = |(key, kv): (&Bytes, &KeyValue)| is_in_line(key) && kv.create_revision() < *token;
        if living.iter().any(is_before) { Err(StateError::LockNotHeld) } else { Ok(()) }
    }

    fn whole(&mut self, command: &Command) -> Answered {
        let mut draft = self.clone();
        let outcome = draft.execute(command);
        let made = draft.versions[self.versions.len()..].to_vec();
        match outcome {
            Ok(response) => {
                draft.revision += i64::from(!made.is_empty());
                *self = draft;
                (Ok(response), made)
            }
            Err(error) => (Err(error), Vec::new()),
        }
    }

    #[allow(clippy::too_many_lines, reason = "one match, each arm of which is short")]
    fn execute(&mut self, command: &Command) -> Result<Response, StateError> {
        match command {
            Command::Put(put) => {
                check_put(put)?;
                self.check_alarms(command)?;
                self.check_put_against(put)?;
                Ok(Response::Put(self.put(put)))
            }
            Command::DeleteRange(delete) => {
                check_key(&delete.range)?;
                Ok(Response::DeleteRange(self.delete(delete)))
            }
            Command::Txn(txn) => {
                check_txn(txn, 65_536)?;
                check_duplicates(txn)?;
                self.check_alarms(command)?;
                let before = self.clone();
                before.check_branches(txn)?;
                Ok(Response::Txn(self.txn(txn, &before)))
            }
            Command::Compact { revision } if *revision <= self.compact_revision => Err(StateError::Compacted),
            Command::Compact { revision } if *revision > self.revision => Err(StateError::FutureRevision),
            Command::Compact { revision } => {
                self.compact_revision = *revision;
                Ok(Response::Compact { revision: self.revision })
            }
            Command::Restore(_) => unreachable!("restores have tests of their own"),
            Command::BumpRevision { .. } if self.cluster_version < ClusterVersion::new(0, 1) => {
                Err(StateError::NotAllMembersCan)
            }
            Command::BumpRevision { revision } => {
                let is_new = self.revision == 1 && (1..=i64::MAX / 2).contains(revision);
                // Repeating a revision bump succeeds if nothing has been written since that bump.
                let is_done =
                    self.revision == *revision && self.compact_revision == *revision && self.bumped == *revision;
                if !is_new && !is_done {
                    return Err(StateError::AlreadyWritten);
                }
                (self.revision, self.compact_revision, self.bumped) = (*revision, *revision, *revision);
                Ok(Response::Nothing { revision: *revision })
            }
            Command::ClusterVersion(version) => {
                self.cluster_version = self.cluster_version.max(*version);
                Ok(Response::Nothing { revision: self.revision })
            }
            Command::Alarm { .. } if self.cluster_version < ClusterVersion::new(0, 1) => {
                Err(StateError::NotAllMembersCan)
            }
            Command::CorruptAlarm { .. } => panic!("the CORRUPT alarm is tested with real members"),
            Command::Alarm { member, is_raised } => {
                self.alarms.retain(|raised| raised != member);
                self.alarms.extend(is_raised.then_some(*member));
                self.alarms.sort_unstable();
                Ok(Response::Nothing { revision: self.revision })
            }
            Command::Configure(_) if self.cluster_version < ClusterVersion::new(0, 1) => {
                Err(StateError::NotAllMembersCan)
            }
            Command::ConsistencyCheck { .. } if self.cluster_version < ClusterVersion::new(0, 1) => {
                Err(StateError::NotAllMembersCan)
            }
            Command::ConsistencyCheck { round } => {
                self.check_mark = Some(CheckMark { index: self.applied, round: *round });
                Ok(Response::Nothing { revision: self.revision })
            }
            Command::Configure(changes) => {
                for SettingChange { name, value } in changes {
                    self.settings.remove(name);
                    self.settings.extend(value.clone().map(|value| (name.clone(), value)));
                }
                Ok(Response::Nothing { revision: self.revision })
            }
            Command::Replica(_) => panic!("replicas have their own tests"),
            Command::SetQuotas(_) => panic!("quotas have their own tests"),
            Command::Auth(_) | Command::As { .. } => panic!("authentication has its own tests"),
            Command::Transaction(_) => panic!("transactions have a script and a test of their own"),
            Command::RegisterEpoch { .. } if self.cluster_version < ClusterVersion::new(0, 1) => {
                Err(StateError::NotAllMembersCan)
            }
            Command::RegisterEpoch { follows, epoch } => {
                if self.register_epoch.0 == *follows {
                    self.register_epoch = (self.applied, epoch.clone());
                }
                Ok(Response::Nothing { revision: self.revision })
            }
            Command::Guarded { .. } | Command::DecideWrite(_) => panic!("handled by Model::apply"),
            Command::KeepWrite(pending) => {
                pending.write.validate(Limits::APPLY)?;
                self.check_alarms(command)?;
                if self.cluster_version < ClusterVersion::new(0, 1) {
                    return Err(StateError::NotAllMembersCan);
                }
                self.pending.insert(self.applied, pending.clone());
                Ok(Response::Nothing { revision: self.revision })
            }
            Command::LeaseGrant { id, ttl } => {
                self.check_grant(*id, *ttl)?;
                self.leases.insert(*id, Lease { ttl: *ttl, granted_at: self.applied });
                Ok(Response::Nothing { revision: self.revision })
            }
            Command::LeaseRevoke { id } => self.end_lease(*id),
            Command::LeaseRemainders(_) if self.cluster_version < ClusterVersion::new(0, 1) => {
                Err(StateError::NotAllMembersCan)
            }
            Command::LeaseRemainders(noted) if noted.term != 1 => Err(StateError::LeaderChanged),
            Command::LeaseRemainders(noted) => {
                let (left, newest) = &mut self.remainders;
                let is_late = noted.number < *newest;
                for LeaseRemainder { id, granted_at, seconds } in &noted.remainders {
                    let is_meant = self.leases.get(id).is_some_and(|lease| lease.granted_at == *granted_at);
                    if *seconds == 0 {
                        left.remove(id);
                        *newest = noted.number.max(*newest);
                    } else if is_meant && !is_late {
                        left.insert(*id, *seconds);
                    }
                }
                Ok(Response::Nothing { revision: self.revision })
            }
            Command::LeaseExpire { term, .. } if *term != 1 => Err(StateError::LeaderChanged),
            Command::LeaseExpire { id, granted_at, .. } => match self.leases.get(id) {
                Some(lease) if lease.granted_at == *granted_at => self.end_lease(*id),
                Some(_) | None => Err(StateError::LeaseNotFound),
            },
        }
    }

    fn check_grant(&self, id: i64, ttl: i64) -> Result<(), StateError> {
        match () {
            () if id == 0 => Err(StateError::LeaseNotFound),
            () if ttl > 9_000_000_000 => Err(StateError::LeaseTtlTooLarge),
            () if !self.alarms.is_empty() => Err(StateError::NoSpace),
            () if self.cluster_version < ClusterVersion::new(0, 1) => Err(StateError::NotAllMembersCan),
            () if self.leases.contains_key(&id) => Err(StateError::LeaseExists),
            () => Ok(()),
        }
    }

    /// The keys that belong to a lease.
    pub fn keys_of(&self, id: i64) -> Vec<Bytes> {
        self.living(i64::MAX).into_iter().filter(|(_, kv)| kv.lease() == id).map(|(key, _)| key).collect()
    }

    fn end_lease(&mut self, id: i64) -> Result<Response, StateError> {
        self.leases.remove(&id).ok_or(StateError::LeaseNotFound)?;
        self.requests.retain(|(session, _), _| *session != id);
        self.remainders.0.remove(&id);
        for key in self.keys_of(id) {
            self.push(KeyValueFields { key: &key, ..KeyValueFields::default() });
        }
        Ok(Response::Nothing { revision: self.current() })
    }

    fn check_alarms(&self, command: &Command) -> Result<(), StateError> {
        if command.grows() && !self.alarms.is_empty() { Err(StateError::NoSpace) } else { Ok(()) }
    }

    // ---- reads ----

    /// All live versions at a revision.
    fn living(&self, revision: i64) -> BTreeMap<Bytes, KeyValue> {
        let mut living = BTreeMap::new();
        for version in self.versions.iter().filter(|v| v.mod_revision() <= revision) {
            living.insert(version.copy_key(), version.clone());
        }
        living.retain(|_, v| v.version() > 0);
        living
    }

    pub fn get_at(&self, key: &[u8], revision: i64) -> Option<KeyValue> {
        self.living(revision).get(key).cloned()
    }

    fn check_revision(&self, revision: i64) -> Result<(), StateError> {
        match revision {
            r if r > self.revision => Err(StateError::FutureRevision),
            r if r > 0 && r < self.compact_revision => Err(StateError::Compacted),
            _ => Ok(()),
        }
    }

    pub fn range(&self, range: &Range) -> Result<RangeResult, StateError> {
        check_key(&range.range)?;
        self.check_revision(range.revision)?;
        Ok(self.read(range, self.revision))
    }

    fn read(&self, range: &Range, current: i64) -> RangeResult {
        let revision = if range.revision > 0 { range.revision } else { current };
        let mut kvs: Vec<KeyValue> = Vec::new();
        for (key, version) in self.living(revision) {
            if contains(&range.range, &key) {
                kvs.push(version);
            }
        }
        let count = i64::try_from(kvs.len()).unwrap();
        if range.count_only {
            return RangeResult { revision: current, kvs: Vec::new(), more: false, count };
        }
        kvs.retain(|kv| range.min_mod_revision == 0 || kv.mod_revision() >= range.min_mod_revision);
        kvs.retain(|kv| range.max_mod_revision == 0 || kv.mod_revision() <= range.max_mod_revision);
        kvs.retain(|kv| range.min_create_revision == 0 || kv.create_revision() >= range.min_create_revision);
        kvs.retain(|kv| range.max_create_revision == 0 || kv.create_revision() <= range.max_create_revision);
        match range.sort_target {
            SortTarget::Key => {}
            SortTarget::Version => kvs.sort_by_key(|kv| kv.version()),
            SortTarget::CreateRevision => kvs.sort_by_key(|kv| kv.create_revision()),
            SortTarget::ModRevision => kvs.sort_by_key(|kv| kv.mod_revision()),
            SortTarget::Value => kvs.sort_by_key(|kv| kv.shared_value()),
        }
        if range.sort_order == SortOrder::Descend {
            // Sort by key first, so that equal elements stay in key order in the stable sort below.
            kvs.sort_by_key(|kv| kv.copy_key());
            match range.sort_target {
                SortTarget::Key => kvs.reverse(),
                SortTarget::Version => kvs.sort_by_key(|kv| -kv.version()),
                SortTarget::CreateRevision => kvs.sort_by_key(|kv| -kv.create_revision()),
                SortTarget::ModRevision => kvs.sort_by_key(|kv| -kv.mod_revision()),
                SortTarget::Value => kvs.sort_by_key(|kv| std::cmp::Reverse(kv.shared_value())),
            }
        }
        let mut more = false;
        if range.limit > 0 && count_of(&kvs) > range.limit {
            more = true;
            kvs.truncate(usize::try_from(range.limit).unwrap());
        }
        if range.keys_only {
            kvs.iter_mut().for_each(|kv| *kv = KeyValue::new(KeyValueFields { value: &[], ..kv.fields() }));
        }
        RangeResult { revision: current, kvs, more, count }
    }

    // ---- writes ----

    fn current(&self) -> i64 {
        let wrote = self.versions.last().is_some_and(|v| v.mod_revision() > self.revision);
        self.revision + i64::from(wrote)
    }

    fn push(&mut self, mut version: KeyValueFields<'_>) {
        version.mod_revision = self.revision + 1;
        let made = self.versions.iter().filter(|v| v.mod_revision() == version.mod_revision).count();
        version.sub_revision = u32::try_from(made).unwrap();
        self.versions.push(KeyValue::new(version));
    }

    fn check_put_against(&self, put: &Put) -> Result<(), StateError> {
        if put.lease != 0 && !self.leases.contains_key(&put.lease) {
            return Err(StateError::LeaseNotFound);
        }
        let absent = self.get_at(&put.key, i64::MAX).is_none();
        if absent && (put.ignore_value || put.ignore_lease) { Err(StateError::KeyNotFound) } else { Ok(()) }
    }

    fn put(&mut self, put: &Put) -> PutResult {
        let prev = self.get_at(&put.key, i64::MAX);
        let mut new =
            KeyValueFields { key: &put.key, value: &put.value, lease: put.lease, ..KeyValueFields::default() };
        new.create_revision = self.revision + 1;
        new.version = 1;
        if let Some(prev) = &prev {
            new.create_revision = prev.create_revision();
            new.version = prev.version() + 1;
            if put.ignore_value {
                new.value = prev.value();
            }
            if put.ignore_lease {
                new.lease = prev.lease();
            }
        }
        self.push(new);
        PutResult { revision: self.revision + 1, prev_kv: if put.prev_kv { prev } else { None } }
    }

    fn delete(&mut self, delete: &DeleteRange) -> DeleteRangeResult {
        let mut prev_kvs = Vec::new();
        for (key, version) in self.living(i64::MAX) {
            if contains(&delete.range, &key) {
                self.push(KeyValueFields { key: &key, ..KeyValueFields::default() });
                prev_kvs.push(version);
            }
        }
        let deleted = count_of(&prev_kvs);
        DeleteRangeResult {
            revision: self.current(),
            deleted,
            prev_kvs: if delete.prev_kv { prev_kvs } else { Vec::new() },
        }
    }

    fn txn(&mut self, txn: &Txn, before: &Model) -> TxnResult {
        let succeeded = before.succeeds(txn);
        let mut responses = Vec::new();
        for op in if succeeded { &txn.success } else { &txn.failure } {
            responses.push(match op {
                TxnOp::Range(range) => Response::Range(self.read(range, self.current())),
                TxnOp::Put(put) => Response::Put(self.put(put)),
                TxnOp::DeleteRange(delete) => Response::DeleteRange(self.delete(delete)),
                TxnOp::Txn(nested) => Response::Txn(self.txn(nested, before)),
            });
        }
        TxnResult { revision: self.current(), succeeded, responses }
    }

    fn check_branches(&self, txn: &Txn) -> Result<(), StateError> {
        for op in if self.succeeds(txn) { &txn.success } else { &txn.failure } {
            match op {
                TxnOp::Range(range) => self.check_revision(range.revision)?,
                TxnOp::Put(put) => self.check_put_against(put)?,
                TxnOp::DeleteRange(_) => {}
                TxnOp::Txn(nested) => self.check_branches(nested)?,
            }
        }
        Ok(())
    }

    fn succeeds(&self, txn: &Txn) -> bool {
        txn.compares.iter().all(|compare| {
            let found: Vec<_> =
                self.living(i64::MAX).into_values().filter(|kv| contains(&compare.range, kv.key())).collect();
            if found.is_empty() {
                return !matches!(compare.target, CompareTarget::Value(_))
                    && relates(compare, &KeyValue::new(KeyValueFields::default()));
            }
            found.iter().all(|kv| relates(compare, kv))
        })
    }
}

fn relates(compare: &Compare, kv: &KeyValue) -> bool {
    let (less, equal) = match &compare.target {
        CompareTarget::Version(n) => (kv.version() < *n, kv.version() == *n),
        CompareTarget::CreateRevision(n) => (kv.create_revision() < *n, kv.create_revision() == *n),
        CompareTarget::ModRevision(n) => (kv.mod_revision() < *n, kv.mod_revision() == *n),
        CompareTarget::Value(v) => (kv.value() < &v[..], kv.value() == &v[..]),
        CompareTarget::Lease(n) => (kv.lease() < *n, kv.lease() == *n),
    };
    match compare.result {
        CompareResult::Equal => equal,
        CompareResult::NotEqual => !equal,
        CompareResult::Less => less,
        CompareResult::Greater => !less && !equal,
    }
}

fn count_of<T>(list: &[T]) -> i64 {
    i64::try_from(list.len()).unwrap()
}

fn contains(range: &KeyRange, key: &[u8]) -> bool {
    if range.range_end.is_empty() {
        key == range.key
    } else if range.range_end[..] == *b"\0" {
        key >= &range.key[..]
    } else {
        key >= &range.key[..] && key < &range.range_end[..]
    }
}

// ---- checks without state ----

fn check_key(range: &KeyRange) -> Result<(), StateError> {
    if range.key.is_empty() { Err(StateError::EmptyKey) } else { Ok(()) }
}

fn check_put(put: &Put) -> Result<(), StateError> {
    check_key(&KeyRange::one(put.key.clone()))?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(StateError::ValueProvided);
    }
    if put.ignore_lease && put.lease != 0 { Err(StateError::LeaseProvided) } else { Ok(()) }
}

fn check_txn(txn: &Txn, left: usize) -> Result<(), StateError> {
    let most = *[txn.compares.len(), txn.success.len(), txn.failure.len()].iter().max().unwrap();
    if most > left {
        return Err(StateError::TooManyOps);
    }
    for compare in &txn.compares {
        check_key(&compare.range)?;
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            TxnOp::Range(range) => check_key(&range.range)?,
            TxnOp::Put(put) => check_put(put)?,
            TxnOp::DeleteRange(delete) => check_key(&delete.range)?,
            TxnOp::Txn(nested) => check_txn(nested, left - most)?,
        }
    }
    Ok(())
}

/// Checks every path through the branches for conflicting writes.
fn check_duplicates(txn: &Txn) -> Result<(), StateError> {
    for path in paths(txn) {
        for (at, first) in path.iter().enumerate() {
            for second in &path[at + 1..] {
                let clash = match (first, second) {
                    (TxnOp::Put(a), TxnOp::Put(b)) => a.key == b.key,
                    (TxnOp::Put(put), TxnOp::DeleteRange(delete)) | (TxnOp::DeleteRange(delete), TxnOp::Put(put)) => {
                        contains(&delete.range, &put.key)
                    }
                    _ => false,
                };
                if clash {
                    return Err(StateError::DuplicateKey);
                }
            }
        }
    }
    Ok(())
}

fn paths(txn: &Txn) -> Vec<Vec<TxnOp>> {
    let mut all = Vec::new();
    for branch in [&txn.success, &txn.failure] {
        let mut so_far: Vec<Vec<TxnOp>> = vec![Vec::new()];
        for op in branch {
            let ways = if let TxnOp::Txn(nested) = op { paths(nested) } else { vec![vec![op.clone()]] };
            so_far = so_far.iter().flat_map(|head| ways.iter().map(|way| [&head[..], way].concat())).collect();
        }
        all.extend(so_far);
    }
    all
}
