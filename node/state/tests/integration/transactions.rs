//! Three state machines act as clusters and transfer money between accounts while messages are lost, duplicated and
//! delayed. The total balance must not change. Any cluster can coordinate a transaction, and each cluster is
//! occasionally reloaded from its own checkpoint.

use std::collections::BTreeMap;

use crate::common::rng::Rng;
use bytes::{Bytes, BytesMut};
use quorate_commit::coordinator::{Attempt, Question, Vote, fate_of, next};
use quorate_commit::participant::still_waits;
use quorate_commit::{
    AbortKind, AbortReason, Addressed, Ballot, ClusterHistory, CoordinatorStep, Enlisted, Fate, NamedParticipant,
    NoVote, Protocol, TransactionId, TransactionState,
};
use quorate_state::{
    BeginTransaction, ClusterVersion, Command, Compare, CompareResult, CompareTarget, KeyRange, Machine, Put, Range,
    Response, StateError, TransactionAnswer, TransactionCommand, Txn, TxnOp,
};

const CLUSTERS: u64 = 3;
const ACCOUNTS: u64 = 3;
const START: i64 = 100;

fn history(cluster: u64) -> ClusterHistory {
    ClusterHistory { cluster, incarnation: 1 }
}

fn account(number: u64) -> Bytes {
    Bytes::from(format!("account/{number}"))
}

fn put(key: &Bytes, amount: i64) -> Put {
    Put { key: key.clone(), value: amount.to_string().into(), ..Put::default() }
}

/// Builds the operations that change an account's balance from `from` to `to`.
fn share(key: &Bytes, from: i64, to: i64) -> Txn {
    let target = CompareTarget::Value(from.to_string().into());
    let compare = Compare { range: KeyRange::one(key.clone()), result: CompareResult::Equal, target };
    let read = Range { range: KeyRange::one(key.clone()), ..Range::default() };
    Txn { compares: vec![compare], success: vec![TxnOp::Range(read), TxnOp::Put(put(key, to))], failure: Vec::new() }
}

fn encoded(share: &Txn) -> Bytes {
    let mut out = BytesMut::new();
    Command::from(share.clone()).encode(&mut out);
    out.freeze()
}

struct Clusters {
    machines: Vec<Machine>,
    attempts: BTreeMap<TransactionId, Attempt>,
}

impl Clusters {
    fn new() -> Clusters {
        let mut clusters =
            Clusters { machines: (0..CLUSTERS).map(|_| Machine::new()).collect(), attempts: BTreeMap::new() };
        for cluster in 0..CLUSTERS {
            clusters.apply(cluster, &Command::ClusterVersion(ClusterVersion::new(0, 1))).unwrap();
            for number in 0..ACCOUNTS {
                clusters.apply(cluster, &put(&account(number), START).into()).unwrap();
            }
        }
        clusters
    }

    fn apply(&mut self, cluster: u64, command: &Command) -> Result<Response, StateError> {
        let machine = &mut self.machines[usize::try_from(cluster).unwrap()];
        machine.apply(machine.applied_index() + 1, 1, Some(command)).outcome
    }

    fn transact(&mut self, cluster: u64, command: TransactionCommand) -> Result<TransactionAnswer, StateError> {
        match self.apply(cluster, &Command::Transaction(command))? {
            Response::Transaction { answer, .. } => Ok(answer),
            other => panic!("expected a transaction response, got {other:?}"),
        }
    }

    fn amount(&self, cluster: u64, key: &Bytes) -> i64 {
        let kv = self.machines[usize::try_from(cluster).unwrap()].view().get(key).unwrap();
        std::str::from_utf8(kv.value()).unwrap().parse().unwrap()
    }

    fn begin(&mut self, rng: &mut Rng) {
        let coordinator = rng.below(CLUSTERS);
        let from = rng.below(CLUSTERS);
        let to = (from + 1 + rng.below(CLUSTERS - 1)) % CLUSTERS;
        let amount = i64::try_from(rng.below(20)).unwrap();
        let enlisted = [(from, -amount), (to, amount)].map(|(cluster, change)| {
            let key = account(rng.below(ACCOUNTS));
            // The client reads the balance before it starts the transaction. The transaction's compare fails if the
            // balance has changed since this read.
            let now = self.amount(cluster, &key);
            let operations = encoded(&share(&key, now, now + change));
            Enlisted { name: cluster.to_string(), history: history(cluster), operations, ..Enlisted::default() }
        });
        let begin = BeginTransaction {
            client_id: None,
            request_hash: 0,
            now_ms: 0,
            lock_wait_ms: 0,
            protocol: Protocol::TwoPhase,
            participants: enlisted.to_vec(),
        };
        let begun = self.transact(coordinator, TransactionCommand::Begin(begin)).unwrap();
        let TransactionAnswer::Begun { number } = begun else { panic!("{begun:?}") };
        let attempt = Attempt { is_from_start: true, ..Attempt::default() };
        self.attempts.insert(TransactionId { coordinator: history(coordinator), number }, attempt);
    }

    /// Performs the leader's next step for one transaction. If `is_reliable`, no message is lost.
    fn drive(&mut self, rng: &mut Rng, id: TransactionId, is_reliable: bool) {
        let coordinator = id.coordinator.cluster;
        let view = self.machines[usize::try_from(coordinator).unwrap()].view();
        let Some((record, _)) = view.catalog().transaction(id.number) else { return };
        let mut attempt = self.attempts.get(&id).cloned().unwrap_or_default();
        let moves = next(&record, &attempt, !is_reliable && rng.one_in(10));
        for (at, question) in moves.questions {
            let one = &record.participants[at];
            let message = Addressed { id, to: one.history, own: one.history };
            if !is_reliable && rng.one_in(3) {
                continue;
            }
            let Command::Txn(share) = Command::decode(one.operations.clone()).unwrap() else { panic!("a share") };
            let command = match question {
                Question::Accept => panic!("this test uses only two-phase commit"),
                Question::Prepare => TransactionCommand::Prepare {
                    message,
                    now_ms: 0,
                    began_ms: 0,
                    waits: false,
                    share,
                    acceptors: Vec::new(),
                },
                Question::Commit => TransactionCommand::Commit(message),
                Question::Abort => TransactionCommand::Abort(message),
            };
            let answer = self.transact(one.history.cluster, command).unwrap();
            if !is_reliable && rng.one_in(3) {
                continue;
            }
            match answer {
                TransactionAnswer::Voted(Ok(read)) => {
                    assert_eq!(read.len(), 1, "it reads its account");
                    attempt.hear_vote(at, Vote::Yes(read[0].shared_value()));
                }
                TransactionAnswer::Voted(Err(why)) => attempt.hear_vote(at, Vote::No(why.into())),
                TransactionAnswer::Ended(done) => drop(attempt.done.insert(at, done.expect("no cluster was restored"))),
                TransactionAnswer::Begun { .. }
                | TransactionAnswer::Stepped(_)
                | TransactionAnswer::TakenOver(_)
                | TransactionAnswer::Acceptor(_) => panic!("{answer:?}"),
            }
        }
        if let Some(step) = moves.step {
            self.transact(coordinator, TransactionCommand::Step { number: id.number, step }).unwrap();
        }
        self.attempts.insert(id, attempt);
    }

    fn open(&self) -> Vec<TransactionId> {
        let open = (0..CLUSTERS).flat_map(|cluster| {
            let view = self.machines[usize::try_from(cluster).unwrap()].view();
            let numbers: Vec<u64> = view.catalog().transactions(false, 0).map(|(number, _)| number).collect();
            numbers.into_iter().map(move |number| TransactionId { coordinator: history(cluster), number })
        });
        open.collect()
    }

    /// Makes a participant that has a transaction in doubt ask the coordinator for the outcome.
    fn ask(&mut self, cluster: u64) {
        let view = self.machines[usize::try_from(cluster).unwrap()].view();
        for (id, prepared) in view.catalog().in_doubt(TransactionId::default()) {
            let coordinator = self.machines[usize::try_from(id.coordinator.cluster).unwrap()].view();
            let record = coordinator.catalog().transaction(id.number).map(|(record, _)| record);
            let message = Addressed { id, to: prepared.history, own: history(cluster) };
            let command = match fate_of(id, id.coordinator, history(cluster), u64::MAX, record.as_ref()) {
                Fate::Commit => TransactionCommand::Commit(message),
                Fate::Abort => TransactionCommand::Abort(message),
                Fate::Undecided => continue,
                Fate::Unknowable => panic!("no cluster was restored"),
            };
            self.transact(cluster, command).unwrap();
        }
    }

    fn restore(&mut self, cluster: u64) {
        let machine = &mut self.machines[usize::try_from(cluster).unwrap()];
        let restored = Machine::restore(machine.view().snapshot_chunks(b"")).unwrap().machine;
        assert_eq!(restored.state_hash(), machine.state_hash());
        *machine = restored;
    }

    fn sum(&self) -> i64 {
        let accounts = (0..CLUSTERS).flat_map(|cluster| (0..ACCOUNTS).map(move |number| (cluster, account(number))));
        accounts.map(|(cluster, key)| self.amount(cluster, &key)).sum()
    }
}

#[test]
fn transfers_between_clusters_preserve_the_total_balance() {
    let (mut committed, mut aborted, mut refused) = (0, 0, 0);
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let mut clusters = Clusters::new();
        for _ in 0..300 {
            match rng.below(12) {
                0 | 1 => clusters.begin(&mut rng),
                2 => clusters.ask(rng.below(CLUSTERS)),
                3 if rng.one_in(4) => clusters.restore(rng.below(CLUSTERS)),
                // Simulate a leader change in every cluster.
                4 if rng.one_in(8) => clusters.attempts.clear(),
                5 => {
                    // A plain write that leaves the balance unchanged must not interfere with a transaction.
                    let (cluster, key) = (rng.below(CLUSTERS), account(rng.below(ACCOUNTS)));
                    let same = put(&key, clusters.amount(cluster, &key));
                    match clusters.apply(cluster, &same.into()) {
                        Err(StateError::KeyLocked(_)) => refused += 1,
                        written => drop(written.unwrap()),
                    }
                }
                _ => {
                    let open = clusters.open();
                    if !open.is_empty() {
                        let id = open[usize::try_from(rng.below(open.len() as u64)).unwrap()];
                        clusters.drive(&mut rng, id, false);
                    }
                }
            }
        }
        while let Some(id) = clusters.open().first().copied() {
            clusters.drive(&mut rng, id, true);
        }
        assert_eq!(clusters.sum(), i64::try_from(CLUSTERS * ACCOUNTS).unwrap() * START, "seed {seed}");
        for machine in &clusters.machines {
            let view = machine.view();
            assert_eq!(view.catalog().in_doubt(TransactionId::default()).count(), 0, "seed {seed}");
            for (_, record) in view.catalog().transactions(true, 0) {
                committed += usize::from(record.state == TransactionState::Committed);
                aborted += usize::from(record.state == TransactionState::Aborted);
            }
        }
    }
    println!("{committed} committed, {aborted} aborted, {refused} writes on locked keys refused");
    assert!(committed > 200 && aborted > 500 && refused > 50, "commits, aborts and lock conflicts all occur");
}

fn samples() -> Vec<TransactionCommand> {
    let id = TransactionId { coordinator: history(1), number: 300 };
    let message = Addressed { id, to: history(2), own: history(3) };
    let one = Enlisted {
        name: "b".into(),
        history: history(2),
        operations: "x".into(),
        results: "y".into(),
        revision: -1,
        is_abandoned: false,
    };
    let begin = BeginTransaction {
        client_id: Some(u128::MAX),
        request_hash: 7,
        now_ms: 8,
        lock_wait_ms: 0,
        protocol: Protocol::TwoPhase,
        participants: vec![one; 2],
    };
    let step = |step| TransactionCommand::Step { number: 300, step };
    let ballot = Ballot { round: 1, proposer: 9 };
    vec![
        TransactionCommand::Begin(BeginTransaction { client_id: None, ..begin.clone() }),
        TransactionCommand::BeginFenced {
            begin: begin.clone(),
            fences: vec![quorate_state::Fence { lock_key: "l/1".into(), token: 4 }],
            incarnation: 2,
        },
        TransactionCommand::BeginFenced {
            begin: begin.clone(),
            fences: vec![quorate_state::Fence { lock_key: "l/1".into(), token: 4 }; 2],
            incarnation: 2,
        },
        TransactionCommand::Begin(begin),
        TransactionCommand::step(2, 300, CoordinatorStep::Commit),
        step(CoordinatorStep::Impose { commits: true, why: "w".into() }),
        step(CoordinatorStep::Abandon { names: vec!["b".into()] }),
        step(CoordinatorStep::Prepare),
        step(CoordinatorStep::Decide { results: vec!["r".into(), Bytes::new()] }),
        step(CoordinatorStep::Commit),
        step(CoordinatorStep::Finish { revisions: vec![1, -1] }),
        step(CoordinatorStep::Abort { why: AbortReason { message: "ä".into(), cause: None } }),
        step(CoordinatorStep::Abort { why: AbortReason::new(AbortKind::Conflict, "ä").with_key(&"k".into()) }),
        TransactionCommand::Prepare {
            message,
            now_ms: 5,
            began_ms: 4,
            waits: true,
            share: share(&account(1), 1, 2),
            acceptors: vec![history(4)],
        },
        prepare_with_list(message),
        TransactionCommand::Commit(message),
        TransactionCommand::Abort(message),
        TransactionCommand::TakeOver(message),
        TransactionCommand::Promise { message, ballot },
        TransactionCommand::Accept { message, ballot, commits: true },
        step(CoordinatorStep::PreCommit),
        step(CoordinatorStep::Learn { commits: true }),
    ]
}

#[test]
fn transaction_commands_round_trip_and_truncated_ones_are_rejected() {
    for command in samples() {
        let command = Command::Transaction(command);
        let mut out = BytesMut::new();
        command.encode(&mut out);
        let bytes = out.freeze();
        assert_eq!(Command::decode(bytes.clone()), Ok(command));
        for len in 0..bytes.len() {
            assert!(Command::decode(bytes.slice(..len)).is_err(), "a prefix of {len} bytes of {bytes:?}");
        }
    }
}

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn finished_transaction_records_are_evicted_and_their_client_ids_are_then_rejected() {
    let mut clusters = Clusters::new();
    let begin = |ms: u64| {
        TransactionCommand::Begin(BeginTransaction {
            client_id: Some(u128::from(ms) << 80),
            request_hash: 0,
            now_ms: ms,
            lock_wait_ms: 0,
            protocol: Protocol::TwoPhase,
            participants: vec![Enlisted::default()],
        })
    };
    let mut execute = |ms| {
        let TransactionAnswer::Begun { number } = clusters.transact(0, begin(ms)).unwrap() else { panic!("begun") };
        for step in
            [CoordinatorStep::Abort { why: AbortReason::default() }, CoordinatorStep::Finish { revisions: vec![0] }]
        {
            clusters.transact(0, TransactionCommand::Step { number, step }).unwrap();
        }
        clusters.machines[0].view().catalog().transactions(true, 0).count()
    };
    assert_eq!((1..=4_200).map(&mut execute).last(), Some(4_200), "none is older than ten minutes");
    assert_eq!((700_000..700_200).map(&mut execute).last(), Some(4_096), "more are kept only for ten minutes");
    assert_eq!(clusters.transact(0, begin(1)), Err(StateError::ClientIdForgotten));
    assert!(clusters.transact(0, begin(4_200)).is_ok(), "the newest are remembered");
    assert!(clusters.machines[0].view().catalog().len() < 2 * 4_096 + 50);
}

#[test]
fn a_client_clock_that_is_ahead_neither_blocks_other_clients_nor_allows_a_duplicate() {
    let mut clusters = Clusters::new();
    // The transaction results are so large that the coordinator can keep only one finished record.
    let mut execute = |id_ms: u64, now_ms: u64| {
        let begin = TransactionCommand::Begin(BeginTransaction {
            client_id: Some(u128::from(id_ms) << 80),
            request_hash: 0,
            now_ms,
            lock_wait_ms: 0,
            protocol: Protocol::TwoPhase,
            participants: vec![Enlisted::default()],
        });
        let TransactionAnswer::Begun { number } = clusters.transact(0, begin)? else { panic!("begun") };
        let results = vec![Bytes::from(vec![b'x'; 6 << 20])];
        let steps = [
            CoordinatorStep::Prepare,
            CoordinatorStep::Decide { results },
            CoordinatorStep::Commit,
            CoordinatorStep::Finish { revisions: vec![1] },
        ];
        for step in steps {
            clusters.transact(0, TransactionCommand::Step { number, step }).unwrap();
        }
        Ok(clusters.machines[0].view().catalog().transactions(true, 0).count())
    };
    assert_eq!(execute(50_000, 1_000), Ok(1), "its clock is 49 s ahead");
    assert_eq!(execute(1_001, 1_001), Ok(1), "only one record fits");
    assert_eq!(execute(1_002, 1_002), Ok(1), "a client with a correct clock");
    assert_eq!(execute(50_000, 1_003), Err(StateError::ClientIdForgotten));
    assert_eq!(execute(60_000, 60_000), Ok(1));
    assert_eq!(execute(50_000, 60_001), Err(StateError::ClientIdForgotten), "by its time");
    assert_eq!(execute(49_999, 60_002), Err(StateError::ClientIdForgotten));
}

/// Builds a message to the first cluster about a transaction that another cluster coordinates.
fn to_first(coordinator: u64, number: u64) -> Addressed {
    let id = TransactionId { coordinator: history(coordinator), number };
    Addressed { id, to: history(0), own: history(0) }
}

fn prepare(message: Addressed, began_ms: u64) -> TransactionCommand {
    let share = share(&account(1), START, START);
    TransactionCommand::Prepare { message, now_ms: 0, began_ms, waits: true, share, acceptors: Vec::new() }
}

fn prepare_with_list(message: Addressed) -> TransactionCommand {
    let (share, acceptors) = (share(&account(1), START, START), Vec::new());
    let participants = vec![NamedParticipant { name: "b".into(), history: history(4) }];
    TransactionCommand::PrepareWithList { message, now_ms: 0, began_ms: 0, waits: true, share, acceptors, participants }
}

#[test]
fn the_participants_are_stored_from_version_0_6_and_only_while_the_transaction_is_prepared() {
    let (mut clusters, message, waiting) = (Clusters::new(), to_first(9, 1), to_first(9, 2));
    let stored = |clusters: &Clusters, id| clusters.machines[0].view().catalog().participants(id).len();
    clusters.apply(0, &Command::ClusterVersion(ClusterVersion::new(0, 5))).unwrap();
    assert!(clusters.transact(0, prepare_with_list(message)).is_err());
    clusters.apply(0, &Command::ClusterVersion(ClusterVersion::new(0, 6))).unwrap();
    for message in [message, waiting] {
        clusters.transact(0, prepare_with_list(message)).unwrap();
    }
    assert_eq!([stored(&clusters, message.id), stored(&clusters, waiting.id)], [1, 0]);
    clusters.transact(0, TransactionCommand::Commit(message)).unwrap();
    assert_eq!(stored(&clusters, message.id), 0);
}

#[test]
fn a_waiting_transaction_is_reported_as_waiting_until_the_lock_is_free() {
    let mut clusters = Clusters::new();
    let (holder, waiting) = (to_first(9, 1), to_first(9, 2));
    let still_waits = |clusters: &Clusters| still_waits(clusters.machines[0].view().catalog(), waiting.id);
    clusters.transact(0, prepare(holder, 1)).unwrap();
    assert_eq!(still_waits(&clusters), None, "it has not asked yet");
    let answer = clusters.transact(0, prepare(waiting, 2)).unwrap();
    let no = still_waits(&clusters).expect("it waits");
    assert_eq!(answer, TransactionAnswer::Voted(Err(no)));
    clusters.transact(0, TransactionCommand::Abort(holder)).unwrap();
    assert_eq!(still_waits(&clusters), None, "the lock is free");
}

#[test]
fn the_timeout_of_a_lock_wait_does_not_abort_a_transaction_that_has_voted_since() {
    let mut clusters = Clusters::new();
    let (holder, voter, waiting) = (to_first(9, 1), to_first(9, 2), to_first(9, 3));
    let timeout = |message| TransactionCommand::Abort(Addressed { to: ClusterHistory::default(), ..message });
    clusters.transact(0, prepare(holder, 1)).unwrap();
    clusters.transact(0, prepare(voter, 2)).unwrap();
    clusters.transact(0, prepare(waiting, 3)).unwrap();
    clusters.transact(0, TransactionCommand::Abort(holder)).unwrap();
    let vote = clusters.transact(0, prepare(voter, 2)).unwrap();
    assert!(matches!(vote, TransactionAnswer::Voted(Ok(_))), "{vote:?}");

    clusters.transact(0, timeout(voter)).unwrap();
    clusters.transact(0, timeout(waiting)).unwrap();
    let committed = clusters.transact(0, TransactionCommand::Commit(voter)).unwrap();
    assert!(matches!(committed, TransactionAnswer::Ended(Ok(_))), "{committed:?}");
    assert_eq!(clusters.transact(0, prepare(waiting, 3)).unwrap(), TransactionAnswer::Voted(Err(NoVote::Ended)));
}

#[test]
fn a_restored_cluster_reports_a_transaction_that_it_committed_before_the_restore() {
    let mut clusters = Clusters::new();
    let message = to_first(9, 1);
    clusters.transact(0, prepare(message, 1)).unwrap();
    let committed = clusters.transact(0, TransactionCommand::Commit(message)).unwrap();
    let own = ClusterHistory { incarnation: 2, ..message.own };
    let again = clusters.transact(0, TransactionCommand::Commit(Addressed { own, ..message })).unwrap();
    assert_eq!(again, committed);
    let unknown = Addressed { own, ..to_first(9, 2) };
    let refused = clusters.transact(0, TransactionCommand::Commit(unknown)).unwrap();
    assert!(matches!(refused, TransactionAnswer::Ended(Err(_))), "{refused:?}");
}

#[test]
fn a_finished_transaction_cannot_be_prepared_again_after_its_coordinator_record_is_evicted() {
    const MANY: u64 = 600;
    let mut clusters = Clusters::new();
    for coordinator in 10..10 + MANY {
        clusters.transact(0, TransactionCommand::Abort(to_first(coordinator, 7))).unwrap();
    }
    clusters.restore(0);
    for coordinator in [10, 10 + MANY - 1] {
        let late = clusters.transact(0, prepare(to_first(coordinator, 7), 1)).unwrap();
        assert_eq!(late, TransactionAnswer::Voted(Err(NoVote::Ended)), "coordinator {coordinator}");
    }
    for coordinator in [5_000, 10] {
        let message = to_first(coordinator, 8);
        let voted = clusters.transact(0, prepare(message, 1)).unwrap();
        assert!(matches!(voted, TransactionAnswer::Voted(Ok(_))), "{voted:?}");
        clusters.transact(0, TransactionCommand::Abort(message)).unwrap();
    }
}
