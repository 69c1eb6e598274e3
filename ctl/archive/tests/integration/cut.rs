//! Tests consistent cuts that are taken at random moments while three clusters run randomly interleaved transactions.

use bytes::Bytes;
use quorate_archive::{CutSource, SettledCluster, consistent_cut};
use quorate_commit::{AbortReason, Addressed, ClusterHistory, CoordinatorStep, Enlisted, Protocol, TransactionId};
use quorate_state::{BeginTransaction, Caller, Command, TransactionCommand, Txn, TxnOp, View};

use crate::recorder::{LogRecorder, put};

/// The commands of one transaction, grouped into consecutive rounds. Each command is paired with the index of its
/// cluster. The commands of one round run in any order.
type CommandRounds = Vec<Vec<(usize, TransactionCommand)>>;

fn history(cluster: usize) -> ClusterHistory {
    ClusterHistory { cluster: cluster as u64 + 1, incarnation: 1 }
}

struct CutWorld {
    clusters: [LogRecorder; 3],
    running: Vec<CommandRounds>,
    /// One key for each transaction. The transaction writes that key in all clusters.
    keys: Vec<String>,
    rng: fastrand::Rng,
}

impl CutWorld {
    fn begin(&mut self) {
        let (at, commits) = (self.rng.usize(..3), self.rng.u8(..4) > 0);
        let protocol = if self.rng.bool() { Protocol::TwoPhase } else { Protocol::ThreePhase };
        let participants =
            (0..3).map(|to| Enlisted { name: to.to_string(), history: history(to), ..Enlisted::default() }).collect();
        let begin =
            BeginTransaction { client_id: None, request_hash: 0, now_ms: 1, lock_wait_ms: 0, protocol, participants };
        self.clusters[at].apply(&Command::Transaction(TransactionCommand::Begin(begin)));
        let id = TransactionId { coordinator: history(at), number: self.clusters[at].index() as u64 };
        let share = Txn { success: vec![TxnOp::Put(put(&id.to_string()))], ..Txn::default() };
        let step = |step| vec![(at, TransactionCommand::step(1, id.number, step))];
        let all = |command: &dyn Fn(Addressed) -> TransactionCommand| {
            Vec::from_iter((0..3).map(|to| (to, command(Addressed { id, to: history(to), own: history(to) }))))
        };
        let prepare = all(&|message| TransactionCommand::Prepare {
            message,
            now_ms: 1,
            began_ms: 1,
            waits: false,
            share: share.clone(),
            acceptors: Vec::new(),
        });
        let decide = all(&|message| TransactionCommand::decide(message, commits));
        let voted = step(CoordinatorStep::Decide { results: vec![Bytes::new(); 3] });
        let mut rounds = vec![step(CoordinatorStep::Prepare)];
        rounds.extend(match (protocol, commits) {
            (Protocol::TwoPhase, true) => vec![prepare.clone(), voted, [decide, prepare].concat()],
            (Protocol::TwoPhase, false) => {
                vec![[prepare, step(CoordinatorStep::Abort { why: AbortReason::default() })].concat(), decide]
            }
            // With three-phase commit, the participants may apply the outcome before the coordinator learns it.
            (Protocol::ThreePhase, _) => {
                vec![
                    prepare,
                    voted,
                    step(CoordinatorStep::PreCommit),
                    [decide, step(CoordinatorStep::Learn { commits })].concat(),
                ]
            }
        });
        rounds.extend([step(CoordinatorStep::Commit), step(CoordinatorStep::Finish { revisions: vec![0; 3] })]);
        self.running.push(rounds);
        self.keys.push(id.to_string());
    }

    /// Runs a random number of transaction commands, and then returns the last log index of `cluster`.
    fn observe(&mut self, cluster: usize) -> usize {
        for _ in 0..self.rng.usize(..40) {
            if self.running.len() < 3 {
                self.begin();
            }
            let rounds = self.rng.choice(&mut self.running).unwrap();
            let next = self.rng.usize(..rounds[0].len());
            let (at, command) = rounds[0].swap_remove(next);
            // Attach a caller to half of the commands, as a cluster with authentication does.
            let command = Command::Transaction(command);
            self.clusters[at].apply(&if self.rng.bool() { command.on_behalf_of(Caller::System) } else { command });
            rounds.retain(|round| !round.is_empty());
            self.running.retain(|rounds| !rounds.is_empty());
        }
        self.clusters[cluster].index()
    }

    fn keys_in(&self, view: &View) -> Vec<&String> {
        self.keys.iter().filter(|key| view.get(key.as_bytes()).is_some()).collect()
    }
}

/// Computes a consistent cut of the first `count` clusters. Also returns the clusters' states at the lowest log indexes
/// that the cut may use.
fn cut(seed: u64, count: usize) -> (CutWorld, Vec<SettledCluster>, [View; 3]) {
    let (clusters, rng) = ([(); 3].map(|()| LogRecorder::new()), fastrand::Rng::with_seed(seed));
    let mut world = CutWorld { clusters, running: Vec::new(), keys: Vec::new(), rng };
    let [bases, floors, ends] = [(); 3].map(|()| [0, 1, 2].map(|cluster| world.observe(cluster)));
    let source = |at: usize| CutSource {
        cluster_id: history(at).cluster,
        machine: world.clusters[at].states[bases[at]].clone(),
        log: world.clusters[at].segment(bases[at], ends[at]),
        floor: floors[at] as u64,
    };
    let settled = consistent_cut((0..count).map(source).collect()).unwrap();
    let floors = [0, 1, 2].map(|at| world.clusters[at].states[floors[at]].view());
    (world, settled, floors)
}

#[test]
fn a_consistent_cut_applies_each_transaction_in_all_clusters_or_in_none() {
    let mut torn_floors = 0;
    for seed in 0..100 {
        let (world, settled, floors) = cut(seed, 3);
        let keys = world.keys_in(&settled[0].view);
        for (SettledCluster { view, warnings }, floor) in settled.iter().zip(&floors) {
            assert_eq!(world.keys_in(view), keys, "seed {seed}");
            assert!(world.keys_in(floor).iter().all(|key| keys.contains(key)), "seed {seed}");
            let open = view.catalog().open_transaction_count() + view.catalog().in_doubt_count();
            assert_eq!((open, warnings.len()), (0, 0), "seed {seed}");
        }
        torn_floors += usize::from(world.keys_in(&floors[0]) != world.keys_in(&floors[2]));
    }
    assert!(torn_floors > 50, "independent backups should usually be inconsistent: {torn_floors}");
}

#[test]
fn a_consistent_cut_does_not_decide_transactions_for_a_cluster_that_it_does_not_include() {
    let (mut undecided, mut warned) = (0, 0);
    for cluster in (0..30).flat_map(|seed| cut(seed, 1).1) {
        let records = [true, false].into_iter().flat_map(|is_over| cluster.view.catalog().transactions(is_over, 0));
        for (_, record) in records {
            assert!(record.why.is_empty() || record.protocol == Protocol::ThreePhase, "{record:?}");
            undecided += usize::from(record.decision().is_none());
        }
        warned += usize::from(cluster.warnings.len() == 2);
    }
    assert!(undecided > 5 && warned > 15, "{undecided} {warned}");
}
