//! Tests replica clusters: seeding, following the log of another cluster, following etcd, and every change between the
//! primary and replica roles.

use bytes::{Bytes, BytesMut};
use quorate_commit::{ClusterHistory, Enlisted, Protocol};
use quorate_state::auth::{AuthImage, PasswordHash, UserRecord};
use quorate_state::replica::ReplicaRefusal::{self, *};
use quorate_state::replica::{
    DataCheck, EtcdChange, EtcdEvent, EtcdHistory, FollowRequest, FollowedSource, FollowerReport, HandoverToken,
    ReplicaCommand, ReplicaHalt, ReplicaSourceKind, SourceIdentity, SourcePosition, SourceProgress,
};
use quorate_state::{
    AuthCommand, BeginTransaction, Caller, ClusterVersion, Command, DecodeError, Event, Fence, Guard, KeyRange,
    KeyValue, KeyValueFields, Machine, PendingWrite, Put, RequestId, Response, RestoreCommand, RestoreImage,
    RestorePlan, RestoreStamp, SettingChange, StateError, TransactionAnswer, TransactionCommand, WriteDecision,
};

use crate::common::commands;
use crate::common::rng::Rng;

const ETCD: SourceIdentity =
    SourceIdentity { kind: ReplicaSourceKind::Etcd, cluster_id: 99, incarnation: 0, dataset_id: 0 };
const STAMP: RestoreStamp = RestoreStamp { unix_us: 1_800_000_000_000_000, nonce: 1 };

/// A test cluster whose ID also serves as its Raft term and its replica ID.
struct TestSite {
    id: u64,
    machine: Machine,
    /// For each log entry: its position, its command, and the revision and data hash after it was applied.
    log: Vec<(SourcePosition, Command, DataCheck)>,
    events: Vec<Event>,
}

fn put(key: &'static str, lease: i64) -> Command {
    Put { key: key.into(), value: "v".into(), lease, ..Put::default() }.into()
}

fn refusal<T>(refusal: ReplicaRefusal) -> Result<T, StateError> {
    Err(StateError::Replica(refusal))
}

impl TestSite {
    fn of(id: u64, machine: Machine) -> TestSite {
        TestSite { id, machine, log: Vec::new(), events: Vec::new() }
    }

    /// Clusters with different IDs start at different log indexes.
    fn empty(id: u64) -> TestSite {
        let mut site = TestSite::of(id, Machine::new());
        (0..id * 10).for_each(|_| site.must(Command::ClusterVersion(ClusterVersion::SUPPORTED)));
        site
    }

    /// A primary with the lock key `lock/7` under lease 7.
    fn primary(id: u64) -> TestSite {
        let mut site = TestSite::empty(id);
        site.must(Command::Restore(RestoreCommand::Identify { dataset_id: 5 }));
        site.must(Command::LeaseGrant { id: 7, ttl: 60 });
        site.must(put("lock/7", 7));
        site
    }

    fn replica_of(id: u64, source: &TestSite) -> TestSite {
        let mut site = TestSite::empty(id);
        site.follow(source, None).unwrap();
        site.seed(source.identity(), &source.machine, false).unwrap();
        site
    }

    /// Applies a command, and checks that the command and the resulting state survive encoding and decoding.
    fn run(&mut self, command: impl Into<Command>) -> Result<Response, StateError> {
        let (command, mut bytes) = (command.into(), BytesMut::new());
        command.encode(&mut bytes);
        assert_eq!(Command::decode(bytes.freeze()).as_ref(), Ok(&command));
        let position = SourcePosition { index: self.machine.applied_index() + 1, term: self.id };
        let applied = self.machine.apply(position.index, position.term, Some(&command));
        let check = DataCheck { revision: applied.revision, data_hash: self.machine.data_hash() };
        self.machine = Machine::restore(self.machine.view().snapshot_chunks(b"")).unwrap().machine;
        assert_eq!(self.machine.data_hash(), check.data_hash);
        self.log.push((position, command, check));
        self.events.extend(applied.events);
        applied.outcome
    }

    #[track_caller]
    fn must(&mut self, command: impl Into<Command>) {
        self.run(command).unwrap();
    }

    fn identity(&self) -> SourceIdentity {
        let (kind, image) = (ReplicaSourceKind::Quorate, self.machine.view().image_source());
        SourceIdentity { kind, cluster_id: self.id, incarnation: image.incarnation, dataset_id: image.dataset_id }
    }

    fn followed(&self) -> &FollowedSource {
        self.machine.catalog().site().followed().unwrap()
    }

    fn follow(&mut self, source: &TestSite, discard_revision: Option<i64>) -> Result<Response, StateError> {
        let (ticket, source) = (source.machine.catalog().site().ticket.clone(), Some(source.identity()));
        let request = FollowRequest { source, ticket, discard_revision, replica_id: self.id, ..Default::default() };
        self.run(ReplicaCommand::Follow { request })
    }

    fn seed(&mut self, source: SourceIdentity, state: &Machine, reseed: bool) -> Result<Response, StateError> {
        let checkpoint = state.view().snapshot_chunks(b"").of_bytes(200).collect::<Vec<_>>().concat();
        let (upload, parts) = (self.machine.applied_index(), checkpoint.len().div_ceil(333) as u64);
        for (number, part) in (0..).zip(checkpoint.chunks(333).map(Bytes::copy_from_slice)) {
            self.run(ReplicaCommand::Stage { source, upload, number, reseed, part })?;
        }
        self.run(ReplicaCommand::Install { source, upload, parts, reseed })
    }

    /// Applies the rest of the source's log, and verifies every entry.
    #[track_caller]
    fn catch_up(&mut self, source: &TestSite) {
        for (position, command, check) in &source.log {
            let after = self.followed().position.unwrap();
            if position.index == after.index + 1 {
                let command = Some(command.clone());
                self.must(ReplicaCommand::entry(source.identity(), after, position.term, command, Some(*check)));
                assert!(!self.followed().has_diverged(), "{:?}", self.followed().problem);
            }
        }
    }

    fn register_epoch(&self) -> u64 {
        self.machine.catalog().register_epoch().map_or(0, |(number, _)| number)
    }

    fn demotion(&self, successor: u64) -> ReplicaCommand {
        let nonce = self.machine.applied_index() << 8 | self.id;
        ReplicaCommand::Demote { nonce, successor, cluster_id: self.id, register_epoch: self.register_epoch() }
    }

    fn demote(&mut self, successor: u64) -> HandoverToken {
        self.must(self.demotion(successor));
        self.machine.catalog().site().fence().unwrap()
    }

    fn hand_over_to(&mut self, successor: &mut TestSite) {
        let token = self.demote(successor.id);
        successor.catch_up(self);
        successor.must(ReplicaCommand::Promote { token });
        self.follow(successor, None).unwrap();
    }

    fn push_etcd(&mut self, change: EtcdChange) -> Result<Response, StateError> {
        let after = self.followed().position.unwrap();
        self.run(ReplicaCommand::Etcd { source: ETCD, after, term: 1, change })
    }
}

#[test]
fn a_replica_matches_its_source_through_random_commands_and_switchovers() {
    let mut events = 0;
    for seed in 0..12 {
        let (mut rng, mut primary) = (Rng::new(seed), TestSite::primary(1));
        let mut replica = TestSite::replica_of(2, &primary);
        primary.events.clear();
        for _ in 0..4 {
            for _ in 0..40 {
                let command = commands::command(&mut rng, primary.machine.revision());
                if !matches!(command, Command::ClusterVersion(_)) {
                    // The replica's own log entries must not affect its data.
                    let _ = (primary.run(command.clone()), replica.run(command));
                }
            }
            primary.hand_over_to(&mut replica);
            std::mem::swap(&mut primary, &mut replica);
            assert_eq!(replica.machine.data_hash(), primary.machine.data_hash(), "seed {seed}");
        }
        assert_eq!(replica.events, primary.events, "seed {seed}");
        events += primary.events.len();
    }
    assert!(events > 200, "the commands made only {events} changes");
}

#[test]
fn replicas_and_demoted_clusters_reject_writes_but_accept_settings() {
    let (mut primary, mut replica) = (TestSite::primary(1), TestSite::empty(2));
    let configure = |value| Command::Configure(vec![SettingChange::new("consistency", Some(value))]);
    primary.must(configure("causal"));
    replica.must(configure("eventual"));
    replica.follow(&primary, None).unwrap();
    assert_eq!(replica.run(put("a", 0)), refusal(AwaitsSeed));
    replica.seed(primary.identity(), &primary.machine, false).unwrap();
    assert!(replica.machine.view().leased_keys().of(7).eq(primary.machine.view().leased_keys().of(7)));
    primary.demote(2);
    let granted_at = primary.machine.view().leases().get(7).unwrap().granted_at;
    for (site, refused) in [(&mut primary, IsFenced), (&mut replica, IsReplica)] {
        let (before, expire) = (site.machine.data_hash(), Command::LeaseExpire { id: 7, granted_at, term: site.id });
        for command in [put("a", 0), expire, Command::Compact { revision: 2 }, Command::Auth(AuthCommand::Disable)] {
            assert_eq!(site.run(command), refusal(refused));
        }
        site.must(Command::Auth(AuthCommand::AddTokenKey { public_key: "key".into() }));
        assert_eq!(site.machine.data_hash(), before);
    }
    primary.must(configure("lease"));
    replica.catch_up(&primary);
    assert_eq!(replica.machine.catalog().setting("consistency"), Some("eventual"));
    assert!(replica.machine.catalog().auth().token_key_index(b"key").is_some());
}

#[test]
fn a_switchover_preserves_fences_and_request_ids_and_restarts_lease_timers() {
    let mut old = TestSite::primary(2);
    let mut new = TestSite::replica_of(1, &old);
    let guarded = |number| {
        let fences = vec![Fence { lock_key: "lock/7".into(), token: 2 }];
        Command::Guarded {
            guard: Guard { fences, request: Some(RequestId { session: 7, number }) },
            write: Box::new(put("a", 0)),
        }
    };
    let first = old.run(guarded(1)).unwrap();
    let (demand, write) = (Bytes::new(), Box::new(put("pending", 0)));
    old.must(Command::KeepWrite(PendingWrite { origin: 1, token: 1, incarnation: 1, demand, timeout_us: 1, write }));
    let decide = WriteDecision { index: old.machine.applied_index(), is_executed: true, report: Bytes::new() };
    let granted_at = old.machine.view().leases().get(7).unwrap().granted_at;
    old.hand_over_to(&mut new);

    assert_eq!(new.run(guarded(1)), Ok(first));
    assert_eq!(new.run(guarded(2)).map(|response| response.revision()), Ok(4));
    assert_eq!(new.run(Command::DecideWrite(decide)), Err(StateError::NoPendingWrite));
    assert_eq!(new.run(Command::LeaseExpire { id: 7, granted_at, term: 1 }), Err(StateError::LeaseNotFound));
    assert_eq!((new.machine.catalog().incarnation(), new.machine.catalog().origin_cluster_id()), (1, Some(2)));
    old.catch_up(&new);
    assert_eq!((old.machine.revision(), old.machine.catalog().origin_cluster_id()), (4, Some(2)));
}

#[test]
fn after_a_switchover_only_leases_that_predate_a_restore_remain_unrenewable() {
    let image = RestoreImage { leases: [(6, 60)].into(), ..RestoreImage::default() };
    let mut plan = RestorePlan { stamp: STAMP, ..RestorePlan::default() };
    (plan.source.revision, plan.source.dataset_id) = (1, 5);
    let mut old = TestSite::of(1, Machine::restored(image, &plan, 1).unwrap());
    old.must(Command::LeaseGrant { id: 7, ttl: 60 });
    let mut new = TestSite::replica_of(2, &old);
    old.hand_over_to(&mut new);
    let view = new.machine.view();
    assert_eq!([6, 7].map(|id| view.catalog().is_inherited(view.leases().get(id).unwrap())), [true, false]);
}

#[test]
fn a_handover_token_promotes_only_its_caught_up_successor_and_only_once() {
    let mut old = TestSite::primary(1);
    let (mut new, mut other) = (TestSite::replica_of(2, &old), TestSite::replica_of(3, &old));
    old.must(put("last", 0));
    let token = old.demote(2);
    assert_eq!(new.run(ReplicaCommand::Promote { token }), refusal(TokenNotReached));
    assert_eq!(old.follow(&new, None), refusal(AwaitsPromotion));
    new.catch_up(&old);
    other.catch_up(&old);
    assert_eq!(other.run(ReplicaCommand::Promote { token }), refusal(OtherSuccessor));
    for _ in 0..2 {
        new.must(ReplicaCommand::Promote { token });
    }
    assert_eq!(new.run(ReplicaCommand::Decline { token }), refusal(TokenSpent));
    assert_eq!(new.follow(&old, None), refusal(NotEmpty), "a follower that still runs must not demote the new primary");
    new.must(put("new", 0));

    // The third cluster, `other`, halts when its source becomes a replica. It then follows the new primary without
    // being seeded again.
    let fenced = old.machine.clone();
    old.follow(&new, None).unwrap();
    other.catch_up(&old);
    assert_eq!(other.followed().halt, Some(ReplicaHalt::SourceChanged));
    other.follow(&new, None).unwrap();
    other.catch_up(&new);
    assert!(other.machine.view().get(b"new").is_some());

    new.follow(&old, Some(new.machine.revision())).unwrap();
    new.seed(old.identity(), &fenced, false).unwrap();
    assert_eq!(new.run(ReplicaCommand::Promote { token }), refusal(TokenSpent));
}

#[test]
fn after_declining_a_handover_token_a_replica_follows_the_resumed_primary() {
    let mut primary = TestSite::primary(1);
    let mut replica = TestSite::replica_of(2, &primary);
    let token = primary.demote(2);
    replica.must(ReplicaCommand::Decline { token });
    replica.catch_up(&primary);
    assert_eq!(replica.run(ReplicaCommand::Promote { token }), refusal(TokenSpent));
    primary.must(ReplicaCommand::Resume { token });
    primary.must(put("a", 7));
    primary.demote(2);
    assert_eq!(primary.run(ReplicaCommand::Resume { token }), refusal(TokenNotCurrent));
    primary.hand_over_to(&mut replica);
    assert!(replica.machine.view().get(b"a").is_some());
}

#[test]
fn a_late_duplicate_demotion_fences_neither_the_resumed_primary_nor_its_replica() {
    let mut primary = TestSite::primary(1);
    let mut replica = TestSite::replica_of(2, &primary);
    let demotion = primary.demotion(2);
    primary.must(demotion.clone());
    primary.must(ReplicaCommand::Resume { token: primary.machine.catalog().site().fence().unwrap() });
    assert_eq!(primary.run(demotion), refusal(DemotionOutdated));
    primary.must(put("a", 0));
    replica.catch_up(&primary);
    assert_eq!((replica.followed().fence, replica.machine.revision()), (None, 3));
}

#[test]
fn if_a_demotion_races_with_a_register_epoch_change_only_the_first_takes_effect() {
    let mut primary = TestSite::primary(1);
    let mut replica = TestSite::replica_of(2, &primary);
    let reopen = |site: &TestSite| Command::RegisterEpoch { follows: site.register_epoch(), epoch: "open".into() };
    let demotion = primary.demotion(2);
    primary.must(reopen(&primary));
    assert_eq!(primary.run(demotion), refusal(DemotionOutdated));

    primary.must(Command::RegisterEpoch { follows: primary.register_epoch(), epoch: "closed".into() });
    let late = reopen(&primary);
    let token = primary.demote(2);
    primary.must(late);
    assert_eq!(primary.machine.catalog().register_epoch(), Some((token.index, &b"closed"[..])));
    replica.catch_up(&primary);
    assert_eq!(replica.followed().conditions.register_epoch, token.index);
    replica.must(ReplicaCommand::Promote { token });
}

#[test]
fn token_signing_keys_of_a_replica_do_not_count_toward_the_auth_store_size_limit() {
    let mut primary = TestSite::primary(1);
    let mut replica = TestSite::replica_of(2, &primary);
    // This token key alone would fill the size limit for users and roles. It is applied directly, because `run` would
    // copy its 16 MiB.
    let key = Command::Auth(AuthCommand::AddTokenKey { public_key: vec![0; 16 << 20].into() });
    let machine = &mut replica.machine;
    machine.apply(machine.applied_index() + 1, 2, Some(&key)).outcome.unwrap();
    primary.must(Command::Auth(AuthCommand::AddRole { role: "app".into() }));
    let (position, command, check) = primary.log.pop().unwrap();
    let after = SourcePosition { index: position.index - 1, ..position };
    let entry = ReplicaCommand::entry(primary.identity(), after, position.term, Some(command), Some(check));
    machine.apply(machine.applied_index() + 1, 2, Some(&entry.into())).outcome.unwrap();
    assert_eq!((replica.followed().halt, replica.machine.data_hash()), (None, check.data_hash));
}

#[test]
fn a_replica_that_loses_its_source_before_being_seeded_fails_over_to_its_earlier_data() {
    let (mut old, source) = (TestSite::primary(1), TestSite::primary(2));
    old.must(put("own", 0));
    old.follow(&source, Some(3)).unwrap();
    old.must(ReplicaCommand::Failover { revision: 3, cluster_id: 1, stamp: STAMP });
    old.must(put("later", 0));
    assert!(old.machine.catalog().incarnation() > 1 && old.machine.view().get(b"own").is_some());
}

#[test]
fn a_demoted_successor_can_decline_a_handover_unless_it_has_failed_over() {
    let mut first = TestSite::primary(1);
    let mut second = TestSite::replica_of(2, &first);
    first.hand_over_to(&mut second);
    let token = second.demote(1);
    first.catch_up(&second);
    first.must(ReplicaCommand::Promote { token });
    let token = first.demote(2);
    second.must(ReplicaCommand::Decline { token });
    first.must(ReplicaCommand::Resume { token });

    second.follow(&first, None).unwrap();
    let token = first.demote(2);
    second.must(ReplicaCommand::Failover { revision: 2, cluster_id: 2, stamp: STAMP });
    assert_eq!(second.run(ReplicaCommand::Decline { token }), refusal(NotReplica));
    second.demote(1);
    assert_eq!(second.run(ReplicaCommand::Decline { token }), refusal(NotReplica));
}

fn begin_transaction(site: &mut TestSite) -> u64 {
    let history = ClusterHistory { cluster: 9, incarnation: 1 };
    let participants = vec![Enlisted { name: "a".into(), history, operations: "share".into(), ..Enlisted::default() }];
    let protocol = Protocol::TwoPhase;
    let begin =
        BeginTransaction { client_id: None, request_hash: 1, now_ms: 9, lock_wait_ms: 0, protocol, participants };
    match site.run(Command::Transaction(TransactionCommand::Begin(begin))) {
        Ok(Response::Transaction { answer: TransactionAnswer::Begun { number }, .. }) => number,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_switchover_keeps_transaction_numbers_increasing_and_is_refused_with_open_transactions() {
    let mut old = TestSite::primary(9);
    let mut new = TestSite::replica_of(1, &old);
    old.hand_over_to(&mut new);
    let number = begin_transaction(&mut new);
    assert!(number > old.machine.applied_index());
    assert_eq!(new.run(new.demotion(9)), refusal(TransactionsOpen));
    old.catch_up(&new);
    assert_eq!(old.machine.catalog().site().fence(), None);
    assert_eq!(old.machine.view().image(9).transactions, new.machine.view().image(1).transactions);

    old.must(ReplicaCommand::Failover { revision: 2, cluster_id: 9, stamp: STAMP });
    let id = new.machine.catalog().transaction_id(1, number);
    assert!(old.machine.catalog().transaction_by_id(9, id).is_some(), "a failover keeps the open transaction");
}

#[test]
fn a_failover_begins_a_new_incarnation_in_which_old_locks_are_lost() {
    let mut lost = TestSite::primary(1);
    let mut replica = TestSite::replica_of(2, &lost);
    lost.must(put("lost", 0));
    let failover = |revision| ReplicaCommand::Failover { revision, cluster_id: 2, stamp: STAMP };
    assert_eq!(replica.run(failover(3)), refusal(RevisionDiffers));
    replica.must(failover(2));
    let (incarnation, revision) = (replica.machine.catalog().incarnation(), replica.machine.revision());
    assert!(incarnation > 1 && revision > lost.machine.revision() + 1_000_000);
    replica.must(failover(2));
    assert_eq!((replica.machine.catalog().incarnation(), replica.machine.revision()), (incarnation, revision));
    let guard = Guard { fences: vec![Fence { lock_key: "lock/7".into(), token: 2 }], request: None };
    assert_eq!(replica.run(Command::Guarded { guard, write: Box::new(put("a", 0)) }), Err(StateError::LockLost));

    assert_eq!(lost.follow(&replica, None), refusal(NotEmpty));
    assert_eq!(lost.follow(&replica, Some(2)), refusal(RevisionDiffers));
    lost.follow(&replica, Some(3)).unwrap();
    assert_eq!(lost.run(ReplicaCommand::Abandon), refusal(HasData));
    lost.seed(replica.identity(), &replica.machine, false).unwrap();
    assert_eq!((lost.machine.view().get(b"lost"), lost.machine.catalog().site().replaced_histories), (None, 1));
}

#[test]
fn a_replica_ignores_stale_entries_and_halts_on_divergence_until_reseeded() {
    let mut primary = TestSite::primary(1);
    let mut replica = TestSite::replica_of(2, &primary);
    let (source, start) = (primary.identity(), replica.followed().position.unwrap());
    primary.must(put("a", 0));
    replica.catch_up(&primary);
    let (now, before) = (replica.followed().position.unwrap(), replica.machine.state_hash());
    let entry = |source, after, check| ReplicaCommand::entry(source, after, 1, Some(put("b", 0)), check);
    let progress = SourceProgress { source_revision: 9, ..SourceProgress::default() };
    let (position, halt) = (Some(start), Some(ReplicaHalt::Gap));
    let report = FollowerReport { source: Some(source), position, halt, progress, ..Default::default() };
    assert_eq!(replica.run(entry(source, start, None)), refusal(OtherPosition));
    assert_eq!(replica.run(entry(source, SourcePosition { term: 0, ..now }, None)), refusal(OtherPosition));
    assert_eq!(replica.run(entry(SourceIdentity { dataset_id: 6, ..source }, now, None)), refusal(OtherSource));
    assert_eq!(replica.run(ReplicaCommand::Report { report }), refusal(OtherPosition));
    assert_eq!(replica.machine.state_hash(), before);

    primary.must(put("c", 0));
    replica.must(entry(source, now, Some(primary.log.last().unwrap().2)));
    assert_eq!(replica.followed().halt, Some(ReplicaHalt::Diverged));
    assert_eq!(replica.run(entry(source, replica.followed().position.unwrap(), None)), refusal(Diverged));
    assert_eq!(replica.seed(source, &primary.machine, false), refusal(AlreadySeeded));
    replica.seed(source, &primary.machine, true).unwrap();
    assert_eq!((replica.followed().halt, replica.machine.data_hash()), (None, primary.machine.data_hash()));
}

#[test]
fn a_replica_halts_if_its_source_has_a_higher_cluster_version() {
    let mut primary = TestSite::primary(1);
    let mut replica = TestSite::replica_of(2, &primary);
    let (before, newer) = (replica.followed().position, Command::ClusterVersion(ClusterVersion::new(9, 0)));
    primary.must(newer.clone());
    replica.catch_up(&primary);
    assert_eq!((replica.followed().halt, replica.followed().position), (Some(ReplicaHalt::SourceNewer), before));
    replica.must(newer);
    replica.catch_up(&primary);
    assert_eq!((replica.followed().halt, replica.followed().conditions.cluster_version.major), (None, 9));
}

#[test]
fn a_replica_that_rejected_an_invalid_seed_can_become_a_primary_again() {
    let (primary, mut target) = (TestSite::primary(1), TestSite::empty(2));
    let mut old = TestSite::of(1, Machine::new());
    old.must(Command::ClusterVersion(ClusterVersion::new(0, 3)));
    assert_eq!(old.follow(&primary, None), Err(StateError::NotAllMembersCan));
    let root = || Bytes::from("root");
    target.must(Command::Auth(AuthCommand::AddUser { user: root(), password: None }));
    target.must(Command::Auth(AuthCommand::GrantRole { user: root(), role: root() }));
    target.must(Command::Auth(AuthCommand::Enable));
    target.follow(&primary, None).unwrap();
    let (source, replica, other) = (primary.identity(), TestSite::replica_of(3, &primary), TestSite::empty(4));
    for (seed, refused) in
        [(&old, SourceTooOld), (&replica, SeedOfReplica), (&other, SeedInvalid), (&primary, SeedDisablesAuth)]
    {
        assert_eq!(target.seed(source, &seed.machine, false), refusal(refused));
    }
    target.must(ReplicaCommand::Stage { source, upload: 1, number: 0, reseed: false, part: vec![0; 99].into() });
    assert_eq!(
        target.run(ReplicaCommand::Install { source, upload: 1, parts: 1, reseed: false }),
        refusal(SeedInvalid)
    );
    assert_eq!(
        target.run(ReplicaCommand::Install { source, upload: 1, parts: 2, reseed: false }),
        refusal(SeedIncomplete)
    );
    target.must(ReplicaCommand::Abandon);
    target.must(put("a", 0).on_behalf_of(Caller::System));
}

#[test]
fn replicated_entries_cannot_be_nested() {
    let entry = |command| ReplicaCommand::Entry {
        source: ETCD,
        after: SourcePosition::default(),
        term: 0,
        check: None,
        command,
    };
    let inner = Command::from(entry(None));
    for command in [inner.clone().on_behalf_of(Caller::System), entry(Some(Box::new(inner))).into()] {
        let mut bytes = BytesMut::new();
        command.encode(&mut bytes);
        assert!(matches!(Command::decode(bytes.freeze()), Err(DecodeError::Tag { .. })));
    }
}

fn replica_of_etcd(history: EtcdHistory) -> TestSite {
    let mut site = TestSite::empty(2);
    site.must(ReplicaCommand::Follow {
        request: FollowRequest { source: Some(ETCD), replica_id: 2, ..Default::default() },
    });
    site.seed(ETCD, &Machine::from_etcd(history).unwrap(), false).unwrap();
    site
}

fn etcd_event(key: &'static str, create_revision: i64, version: i64, lease: i64) -> EtcdEvent {
    EtcdEvent { key: key.into(), value: Bytes::new(), create_revision, version, lease }
}

fn etcd_revision(revision: i64, events: &[EtcdEvent]) -> EtcdChange {
    EtcdChange { revision, events: events.to_vec(), ..EtcdChange::default() }
}

/// A Quorate cluster stands in for etcd here. It supplies a snapshot with every version, and then its later revisions.
#[test]
fn a_replica_of_etcd_has_the_same_history_for_any_snapshot_and_compaction_points() {
    for seed in 0..30 {
        let (mut rng, mut etcd) = (Rng::new(seed), TestSite::empty(1));
        let mut write = |etcd: &mut TestSite| {
            let put = Put { key: commands::key(&mut rng), ..Put::default() };
            let _ = etcd.run(if rng.one_in(3) { commands::delete(&mut rng).into() } else { Command::Put(put) });
        };
        (0..25).for_each(|_| write(&mut etcd));
        let (versions, revision) = (etcd.machine.view().versions(), etcd.machine.revision());
        let compact_revision = seed.cast_signed() % (revision + 1);
        let mut replica = replica_of_etcd(EtcdHistory { versions, revision, compact_revision, ..Default::default() });
        etcd.events.clear();
        (0..10).for_each(|_| write(&mut etcd));
        for events in etcd.events.chunk_by(|a, b| a.revision() == b.revision()) {
            let convert = |event: &Event| {
                let KeyValueFields { create_revision, version, lease, .. } = event.kv.fields();
                EtcdEvent { key: event.kv.copy_key(), value: event.kv.shared_value(), create_revision, version, lease }
            };
            replica
                .push_etcd(etcd_revision(events[0].revision(), &events.iter().map(convert).collect::<Vec<_>>()))
                .unwrap();
        }
        assert_eq!(replica.events, etcd.events, "seed {seed}");
        for compact_revision in [compact_revision, etcd.machine.revision()].into_iter().filter(|revision| *revision > 0)
        {
            let _ = etcd.run(Command::Compact { revision: compact_revision });
            replica.push_etcd(EtcdChange { compact_revision, ..EtcdChange::default() }).unwrap();
            let [ours, theirs] = [&replica, &etcd].map(|site| site.machine.view());
            assert_eq!(ours.hash_kv(0), theirs.hash_kv(0), "seed {seed}");
            assert_eq!(
                ours.events(&KeyRange::all(), compact_revision, 0),
                theirs.events(&KeyRange::all(), compact_revision, 0)
            );
        }
    }
}

#[test]
fn a_cutover_from_etcd_keeps_leases_users_and_the_revision() {
    let kv = KeyValueFields {
        key: b"lock",
        create_revision: 4,
        mod_revision: 4,
        version: 1,
        lease: 7,
        ..Default::default()
    };
    let user =
        |hash: &'static str| UserRecord { password: Some(PasswordHash(hash.into())), roles: [].into(), tokens_from: 0 };
    let users = |hash| AuthImage {
        is_enabled: true,
        users: [("a".into(), user("a")), ("b".into(), user(hash))].into(),
        ..Default::default()
    };
    let history = EtcdHistory {
        versions: vec![KeyValue::new(kv)],
        revision: 9,
        leases: [(7, 5)].into(),
        auth: users("b"),
        ..Default::default()
    };
    let mut site = replica_of_etcd(history);
    let logged_in_at = site.machine.catalog().auth().revision();
    let recreated = [etcd_event("lock", 0, 0, 0), etcd_event("lock", 10, 1, 8)];
    let change = EtcdChange {
        ended_leases: vec![7, 8],
        users: Some(users("new")),
        auth_revision: 2,
        ..etcd_revision(10, &recreated)
    };
    site.push_etcd(change).unwrap();
    site.push_etcd(EtcdChange { users: Some(AuthImage::default()), auth_revision: 1, ..EtcdChange::default() })
        .unwrap();
    let view = site.machine.view();
    assert_eq!((site.events.len(), view.leases().iter().map(|(id, _)| id).collect::<Vec<_>>()), (1, vec![8]));
    let has_token =
        |user: &'static str| view.rights(&Caller::Token { user: user.into(), revision: logged_in_at }).is_ok();
    assert_eq!(["a", "b"].map(has_token), [true, false]);

    [1, 2].into_iter().for_each(|cutover| site.must(ReplicaCommand::BeginCutover { cutover }));
    assert_eq!(site.run(ReplicaCommand::FinishCutover { cutover: 1, revision: 10 }), refusal(CutoverCancelled));
    assert_eq!(site.run(ReplicaCommand::FinishCutover { cutover: 2, revision: 11 }), refusal(RevisionDiffers));
    site.must(ReplicaCommand::FinishCutover { cutover: 2, revision: 10 });
    assert_eq!(site.run(put("a", 8).on_behalf_of(Caller::System)).map(|response| response.revision()), Ok(11));

    let token = site.demote(0);
    let back = |etcd_revision| ReplicaCommand::Follow {
        request: FollowRequest { source: Some(ETCD), etcd_revision, ..Default::default() },
    };
    assert_eq!(site.run(back(10)), refusal(RevisionDiffers));
    site.must(back(11));
    assert_eq!(site.run(ReplicaCommand::Resume { token }), refusal(TokenNotCurrent));
    site.push_etcd(etcd_revision(12, &[etcd_event("a", 11, 2, 0)])).unwrap();
    assert_eq!((site.machine.revision(), site.followed().halt), (12, None));
}

#[test]
fn an_etcd_revision_that_does_not_continue_the_history_is_not_applied() {
    for (revision, event, halt) in [
        (3, etcd_event("a", 3, 1, 0), ReplicaHalt::Gap),
        (2, etcd_event("a", 1, 2, 0), ReplicaHalt::Diverged),
        (2, etcd_event("a", 0, 0, 0), ReplicaHalt::Diverged),
    ] {
        let mut site = replica_of_etcd(EtcdHistory { revision: 1, ..EtcdHistory::default() });
        assert_eq!(site.push_etcd(etcd_revision(1, std::slice::from_ref(&event))), refusal(OtherPosition));
        site.push_etcd(etcd_revision(revision, &[etcd_event("first", revision, 1, 0), event])).unwrap();
        assert_eq!((site.followed().halt, site.machine.revision(), site.events.len()), (Some(halt), 1, 0));
    }
}

#[test]
fn a_corrected_jump_of_the_clocks_does_not_hide_replication_lag() {
    let primary = TestSite::primary(1);
    let mut replica = TestSite::replica_of(2, &primary);
    for time_us in [9_000_000_000, 1_000] {
        let progress = SourceProgress { source_revision: 1, complete_us: time_us, contact_us: time_us, delay_ms: 0 };
        let (source, position) = (Some(primary.identity()), replica.followed().position);
        let report = FollowerReport { source, position, progress, ..Default::default() };
        assert!(replica.run(ReplicaCommand::Report { report }).is_ok());
    }
    assert_eq!(replica.followed().lag_us(1_500), Some(500));
}
