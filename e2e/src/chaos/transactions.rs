//! Injects faults while cross-cluster transactions move money among three clusters of three members.
//!
//! Every cluster acts as both coordinator and participant. The total balance must never change. Each transfer must be
//! applied in all of its clusters or in none, matching the outcome that its client received. Unrelated keys must stay
//! writable through every fault.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use futures::future::try_join_all;
use quorate_proto::admin::v1::ConfigureRequest;
use quorate_proto::admin::v1::admin_client::AdminClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::transactions_client::TransactionsClient;
use quorate_testbed::faults::network::{self, Cut, cut_for};
use rustix::process::Signal;
use tokio::task::JoinSet;

use crate::chaos::load::Load;
use crate::chaos::processes::pause;
use crate::chaos::{ClassResult, HEAL_LIMIT, Setting, judge};
use crate::members::{Home, Members, channel};
use crate::poll;
use crate::transfers::{Bank, NOTES, START, account_key, put};
use crate::writer::{ClientTlsArgs, read_all};

const NAMES: [&str; 3] = ["a", "b", "c"];
const MEMBERS: usize = 3;
const ACCOUNTS: usize = 100;
const ROUNDS: u32 = 2;
/// All transactions that began before a fault ended must be resolved within this time after the end of the fault.
const DOUBT_LIMIT: Duration = Duration::from_secs(10);
const DOUBT_GRACE: Duration = Duration::from_secs(1);
/// Time limit for participants to decide without their coordinator. They wait 10 s for the coordinator, and then try to
/// decide in rounds of 5 s.
const TAKEOVER_LIMIT: Duration = Duration::from_secs(25);
/// Maximum attempts to cut the network in the middle of the pre-commit phase.
const CUTS_MAX: usize = 50;
const ONE_WAY_CUT: Duration = Duration::from_secs(3);
/// After losing contact with its cluster, a member treats its state as up to date for at most this long.
const STALE_AFTER: Duration = Duration::from_secs(4);
const AWAY_MS_MAX: u64 = 800;
const CALL_LIMIT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(5);
const LISTED_MAX: u32 = 10_000;
/// How long each kind of call is benchmarked per round, before any fault.
const MEASURED: Duration = Duration::from_secs(3);
const MEASURED_ROUNDS: u32 = 3;

struct Trial {
    setting: Setting,
    clusters: Vec<Members>,
    bank: Arc<Bank>,
    /// One load generator per cluster, which writes keys that no transaction touches.
    others: Vec<Load>,
    workers: JoinSet<Result<()>>,
    rows: Vec<ClassResult>,
}

pub async fn run(setting: &Setting) -> Result<Vec<ClassResult>> {
    network::build(NAMES.len() * MEMBERS).await?;
    let mut clusters = Vec::new();
    for (at, name) in NAMES.iter().enumerate() {
        let dir = setting.dir.join(name);
        let homes = (0..MEMBERS).map(|n| Home::on_bridge(&dir, MEMBERS * at + n)).collect();
        let mut members = Members::new(setting.program(&["--snapshot-count", "20000"]), homes, &dir)?;
        members.start_all()?;
        clusters.push(members);
    }
    for members in &clusters {
        members.ready().await?;
        introduce(members, &clusters).await?;
    }
    let names = NAMES.map(str::to_owned).to_vec();
    let urls = clusters.iter().map(Members::endpoints).collect();
    let bank = Arc::new(Bank::new(urls, names, ACCOUNTS, ClientTlsArgs::default()));
    bank.open().await?;
    let figures = figures(&clusters, setting.args.clients).await?;
    let others = clusters.iter().map(|members| Load::start(members.endpoints(), 1, setting.seed)).collect();
    let workers = bank.start(setting.args.clients);
    let (setting, rows) = (setting.clone(), vec![ClassResult { remark: figures, ..ClassResult::new("undisturbed") }]);
    let mut trial = Trial { setting, clusters, bank, others, workers, rows };
    let body = trial.classes().await;
    trial.finish(body).await
}

/// Configures a cluster with the endpoints of all participants.
async fn introduce(members: &Members, clusters: &[Members]) -> Result<()> {
    let settings =
        clusters.iter().zip(NAMES).map(|(one, name)| (format!("participant/{name}"), one.endpoints().join(",")));
    let request = ConfigureRequest { settings: settings.collect::<HashMap<_, _>>() };
    poll::until("the participants to be configured", HEAL_LIMIT, POLL, async || {
        let leader = &members.list[members.leader().await?];
        let mut admin = AdminClient::new(channel(&leader.admin_url(), CALL_LIMIT).await?);
        Ok(admin.configure(request.clone()).await.map(drop)?)
    })
    .await
}

/// Latency samples for one kind of call, displayed as throughput, p50 and p99.
#[derive(Default)]
struct Measured {
    calls: Vec<Duration>,
    time: Duration,
}

impl std::fmt::Display for Measured {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let at =
            |percent: usize| self.calls.get(self.calls.len() * percent / 100).map_or(0.0, |d| d.as_secs_f64() * 1e3);
        let rate = self.calls.len() as f64 / self.time.as_secs_f64();
        write!(f, "{rate:.0}/s, p50 {:.1} ms, p99 {:.1} ms", at(50), at(99))
    }
}

/// Benchmarks plain writes and transactions that write one key in each of two or three clusters, in alternating rounds.
async fn figures(clusters: &[Members], clients: usize) -> Result<String> {
    use pb::Protocol::{ThreePhase, TwoPhase};
    let kinds = [
        ("plain writes", 0, TwoPhase),
        ("2 clusters", 2, TwoPhase),
        ("3 clusters", 3, TwoPhase),
        ("3 clusters by three phases", 3, ThreePhase),
    ];
    let mut measured: [Measured; 4] = Default::default();
    for _ in 0..MEASURED_ROUNDS {
        for ((_, participants, protocol), into) in kinds.iter().zip(&mut measured) {
            let (started, is_over) = (Instant::now(), Arc::new(AtomicBool::new(false)));
            let client = |n: usize| {
                let urls = clusters[n % clusters.len()].endpoints();
                let url = urls[n / clusters.len() % urls.len()].clone();
                tokio::spawn(measured_client(url, n, *participants, *protocol, is_over.clone()))
            };
            let all: Vec<_> = (0..clients).map(client).collect();
            tokio::time::sleep(MEASURED).await;
            is_over.store(true, Ordering::Relaxed);
            for calls in try_join_all(all).await? {
                into.calls.extend(calls?);
            }
            into.time += started.elapsed();
        }
    }
    let line = |((name, ..), measured): (&(&str, _, _), &mut Measured)| {
        measured.calls.sort_unstable();
        format!("{name}: {measured}")
    };
    let lines: Vec<String> = kinds.iter().zip(&mut measured).map(line).collect();
    lines.iter().for_each(|line| eprintln!("    {clients} clients, {line}"));
    Ok(lines.join("; "))
}

/// Repeatedly writes a key that no other client uses, until `is_over` is set. Returns the latency of each call.
async fn measured_client(
    url: String,
    number: usize,
    participants: usize,
    protocol: pb::Protocol,
    is_over: Arc<AtomicBool>,
) -> Result<Vec<Duration>> {
    let channel = channel(&url, CALL_LIMIT).await?;
    let (mut kv, mut transactions) = (KvClient::new(channel.clone()), TransactionsClient::new(channel));
    let key = format!("measured/{number}");
    let share = |name: &&str| pb::Share {
        participant: (*name).to_owned(),
        operations: vec![put(key.clone(), "a value".to_owned())],
        ..Default::default()
    };
    // The first participant is the client's own cluster.
    let shares: Vec<_> = NAMES.iter().cycle().skip(number % NAMES.len()).take(participants).map(share).collect();
    let mut calls = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let began = Instant::now();
        if shares.is_empty() {
            kv.put(PutRequest { key: key.clone().into(), value: "a value".into(), ..Default::default() }).await?;
        } else {
            let request =
                pb::ExecuteRequest { shares: shares.clone(), protocol: protocol.into(), ..Default::default() };
            let answer = transactions.execute(request).await?.into_inner();
            ensure!(answer.state() == pb::TransactionState::Committed, "{:?}: {}", answer.state(), answer.message);
        }
        calls.push(began.elapsed());
    }
    Ok(calls)
}

async fn listed(members: &Members) -> Result<pb::ListTransactionsResponse> {
    poll::until("a list of transactions", HEAL_LIMIT, POLL, async || {
        let leader = &members.list[members.leader().await?];
        let mut client = TransactionsClient::new(channel(&leader.client_url(), CALL_LIMIT).await?);
        Ok(client.list(pb::ListTransactionsRequest { limit: LISTED_MAX, over: false }).await?.into_inner())
    })
    .await
}

/// Returns the transactions that are in doubt in a cluster, with their ages.
async fn in_doubt(members: &Members) -> Result<BTreeMap<String, Duration>> {
    let listed = listed(members).await?;
    Ok(listed.in_doubt.into_iter().map(|one| (one.id, Duration::from_millis(one.age_ms))).collect())
}

/// Returns the transactions that a cluster coordinates and that are pre-committing or pre-committed.
async fn pre_committed(members: &Members) -> Result<BTreeSet<String>> {
    use pb::TransactionState::{PreCommitted, PreCommitting};
    let coordinated = listed(members).await?.coordinated.into_iter();
    Ok(coordinated.filter(|one| matches!(one.state(), PreCommitting | PreCommitted)).map(|one| one.id).collect())
}

impl Trial {
    async fn classes(&mut self) -> Result<()> {
        let (rounds, mut rng) = (self.setting.rounds(ROUNDS), self.setting.rng(5));
        let mut times = Vec::new();
        self.class("kill coordinator's leader", rounds, async |trial, at| {
            let time = trial.kill_coordinator(at, &mut rng).await?;
            times.push(time.as_millis());
            Ok(())
        })
        .await?;
        if let Some(row) = self.rows.last_mut().filter(|_| !times.is_empty()) {
            row.remark = format!("in doubt for {times:?} ms after the kill");
        }
        self.class("freeze coordinator's leader", rounds, async |trial, at| {
            let leader = trial.clusters[at].led().await?;
            pause(&trial.clusters[at], leader, &mut rng).await
        })
        .await?;
        self.class("coordinator's leader cannot receive", rounds, async |trial, at| {
            let leader = MEMBERS * at + trial.clusters[at].led().await?;
            let own = (0..MEMBERS).map(|n| MEMBERS * at + n).filter(|n| *n != leader).map(|n| Cut::between(n, leader));
            let cuts: Vec<Cut> = own.chain(others(at).map(|other| Cut::from_cluster(other, leader))).collect();
            cut_leader_off(&cuts).await
        })
        .await?;
        self.class("coordinator's leader cannot send", rounds, async |trial, at| {
            let leader = MEMBERS * at + trial.clusters[at].led().await?;
            let all = (0..NAMES.len() * MEMBERS).filter(|n| *n != leader);
            let cuts: Vec<Cut> = all.map(|n| Cut::between(leader, n)).collect();
            cut_leader_off(&cuts).await
        })
        .await?;
        self.class("kill participant's leader after its vote", rounds, async |trial, at| {
            let coordinators = others(at).map(|other| trial.clusters[other].cluster_id());
            let coordinators = try_join_all(coordinators).await?;
            poll::until(
                "the participant to vote in a transaction coordinated by another cluster",
                HEAL_LIMIT,
                POLL,
                async || {
                    let ids = in_doubt(&trial.clusters[at]).await?;
                    let is_vote = |id: &String| coordinators.iter().any(|coordinator| id.starts_with(coordinator));
                    ensure!(ids.keys().any(is_vote), "none of {ids:?}");
                    Ok(())
                },
            )
            .await?;
            trial.kill_leader(at).await?;
            tokio::time::sleep(Duration::from_millis(rng.u64(..AWAY_MS_MAX))).await;
            trial.clusters[at].start_missing()
        })
        .await?;
        self.class("participant's follower cut off", rounds, async |trial, at| trial.cut_follower_off(at).await)
            .await?;
        self.class("halves cut after pre-commit", rounds, async |trial, at| trial.cut_halves(at).await).await
    }

    /// Runs the rounds of a fault class, targeting each cluster in turn.
    async fn class(
        &mut self,
        name: &str,
        rounds: u32,
        mut fault: impl AsyncFnMut(&mut Trial, usize) -> Result<()>,
    ) -> Result<()> {
        if self.setting.args.class.as_ref().is_some_and(|wanted| !name.contains(wanted.as_str())) {
            return Ok(());
        }
        let mut row = ClassResult::new(name);
        let before = self.bank.committed();
        for round in 0..rounds {
            (row.rounds, row.faults) = (round + 1, round + 1);
            let writes: Vec<u64> = self.others.iter().map(|load| load.recorder.acknowledged()).collect();
            self.others.iter().for_each(|load| load.recorder.forget_gap());
            let mut result = fault(self, round as usize % NAMES.len()).await;
            for (load, before) in self.others.iter().zip(writes) {
                if result.is_ok() && load.recorder.acknowledged() == before {
                    result = load.progress(1, HEAL_LIMIT).await.context("other keys");
                }
                row.worst_gap = row.worst_gap.max(load.recorder.take_gap());
            }
            if result.is_ok() {
                result = self.healed().await;
            }
            if let Err(error) = result {
                row.problem = Some(format!("round {round}: {error:#}"));
                break;
            }
        }
        row.operations = self.bank.committed() - before;
        eprintln!(
            "    {name}: {} rounds, {} transfers, longest gap in writes to other keys {} ms{}",
            row.rounds,
            row.operations,
            row.worst_gap.as_millis(),
            row.problem.as_ref().map_or_else(String::new, |problem| format!(", VIOLATION: {problem}"))
        );
        let is_broken = row.problem.is_some();
        self.rows.push(row);
        ensure!(!is_broken, "fault class {name} failed");
        Ok(())
    }

    /// Checks that all members are running, that transfers commit, and that no transaction that began before the end of
    /// the fault is still in doubt.
    async fn healed(&mut self) -> Result<()> {
        let (healed, before) = (Instant::now(), self.bank.committed());
        tokio::time::sleep(DOUBT_LIMIT).await;
        for (members, name) in self.clusters.iter_mut().zip(NAMES) {
            for member in &mut members.list {
                if let Some(status) = member.try_ended()? {
                    bail!("{} of {name} exited unexpectedly ({status}): {}", member.name, member.log_tail(3));
                }
            }
            // Allow a grace period, because transactions that began just before the fault ended reach their vote
            // timeout at about this time.
            poll::until("all in-doubt transactions to be resolved", DOUBT_GRACE, POLL, async || {
                let old = in_doubt(members).await?.into_iter().find(|(_, age)| *age > healed.elapsed());
                ensure!(old.is_none(), "{name}: {old:?}, {:?} after the fault", healed.elapsed());
                Ok(())
            })
            .await?;
        }
        if let Some(ended) = self.workers.try_join_next() {
            ended.context("a client panicked")??;
        }
        ensure!(self.bank.committed() > before, "no transfer committed after the fault");
        Ok(())
    }

    async fn kill_leader(&mut self, at: usize) -> Result<()> {
        let leader = self.clusters[at].led().await?;
        self.clusters[at].list[leader].kill().await.map(drop)
    }

    /// Kills the leader of the coordinating cluster `at`. Returns how long the transactions that this cluster
    /// coordinates stayed in doubt in the other clusters.
    async fn kill_coordinator(&mut self, at: usize, rng: &mut Rng) -> Result<Duration> {
        let id = self.clusters[at].cluster_id().await?;
        self.kill_leader(at).await?;
        let killed = Instant::now();
        let mut time = Duration::ZERO;
        for other in others(at) {
            let of_it = async || -> Result<BTreeSet<String>> {
                let ids = in_doubt(&self.clusters[other]).await?.into_keys();
                Ok(ids.filter(|one| one.starts_with(&id)).collect())
            };
            let doubts = of_it().await?;
            poll::until("the next leader's decisions", HEAL_LIMIT, POLL, async || {
                let left = of_it().await?.intersection(&doubts).count();
                ensure!(left == 0, "{left} of {} in doubt", doubts.len());
                Ok(())
            })
            .await?;
            if !doubts.is_empty() {
                time = killed.elapsed();
            }
        }
        tokio::time::sleep(Duration::from_millis(rng.u64(..AWAY_MS_MAX))).await;
        self.clusters[at].start_missing()?;
        Ok(time)
    }

    /// Isolates a follower from its own cluster, but not from the other clusters. The follower must not vote on a
    /// transaction with stale state, so coordinators must try another member.
    async fn cut_follower_off(&self, at: usize) -> Result<()> {
        let leader = self.clusters[at].led().await?;
        let follower = MEMBERS * at + (leader + 1) % MEMBERS;
        let own = (0..MEMBERS).map(|n| MEMBERS * at + n).filter(|n| *n != follower);
        let cuts: Vec<Cut> = own.flat_map(|n| [Cut::between(n, follower), Cut::between(follower, n)]).collect();
        network::cut(&cuts).await?;
        let made = async {
            tokio::time::sleep(STALE_AFTER).await;
            let before = self.noted(at, leader).await?;
            tokio::time::sleep(ONE_WAY_CUT).await;
            Ok::<_, anyhow::Error>(self.noted(at, leader).await? - before)
        };
        let made = made.await;
        network::mend(&cuts).await?;
        ensure!(made? > 0, "no transfer involving {} committed while one follower was isolated", NAMES[at]);
        Ok(())
    }

    /// Counts the transfers in which a cluster has participated.
    async fn noted(&self, at: usize, member: usize) -> Result<i64> {
        let mut kv = KvClient::new(channel(&self.clusters[at].list[member].client_url(), CALL_LIMIT).await?);
        let mut end = NOTES.as_bytes().to_vec();
        *end.last_mut().context("the prefix is not empty")? += 1;
        let all = RangeRequest {
            key: NOTES.into(),
            range_end: end.into(),
            count_only: true,
            serializable: true,
            ..Default::default()
        };
        Ok(kv.range(all).await?.into_inner().count)
    }

    /// Isolates a coordinating cluster during the pre-commit phase. The other two participants must decide the
    /// transaction without the coordinator.
    async fn cut_halves(&mut self, at: usize) -> Result<()> {
        let towards =
            others(at).flat_map(|other| (0..MEMBERS).map(move |n| Cut::from_cluster(at, MEMBERS * other + n)));
        let back = (0..MEMBERS).flat_map(|n| others(at).map(move |other| Cut::from_cluster(other, MEMBERS * at + n)));
        let cuts: Vec<Cut> = back.chain(towards).collect();
        for _ in 0..CUTS_MAX {
            poll::until("a transaction in pre-commit", HEAL_LIMIT, POLL, async || {
                ensure!(!pre_committed(&self.clusters[at]).await?.is_empty(), "there is none");
                Ok(())
            })
            .await?;
            // Installing the rules takes longer than the pre-commit phase, so pause the participants meanwhile.
            self.signal_others(at, Signal::STOP)?;
            let is_cut = network::cut(&cuts).await;
            self.signal_others(at, Signal::CONT)?;
            is_cut?;
            let open = pre_committed(&self.clusters[at]).await;
            if !open.as_ref().is_ok_and(|open| !open.is_empty()) {
                network::mend(&cuts).await?;
                open?;
                continue;
            }
            let open = open?;
            let decided =
                poll::until("participants to decide without the coordinator", TAKEOVER_LIMIT, POLL, async || {
                    for other in others(at) {
                        let doubts = in_doubt(&self.clusters[other]).await?;
                        ensure!(
                            !open.iter().any(|id| doubts.contains_key(id)),
                            "{} is still in doubt about one of the transactions {open:?}",
                            NAMES[other]
                        );
                    }
                    Ok(())
                });
            let decided = decided.await;
            network::mend(&cuts).await?;
            return decided;
        }
        bail!("none of {CUTS_MAX} network partitions interrupted a transaction between pre-commit and commit")
    }

    fn signal_others(&self, at: usize, signal: Signal) -> Result<()> {
        others(at).flat_map(|other| &self.clusters[other].list).try_for_each(|member| member.signal(signal))
    }

    async fn finish(mut self, body: Result<()>) -> Result<Vec<ClassResult>> {
        if let Err(error) = &body
            && self.rows.iter().all(|row| row.problem.is_none())
        {
            self.rows.push(ClassResult::broken("transactions", error));
        }
        let (rounds, faults) = self.rows.iter().fold((0, 0), |(r, f), row| (r + row.rounds, f + row.faults));
        let (bank, verdict) = (self.bank.clone(), self.judge().await);
        let mut row =
            ClassResult { rounds, faults, operations: bank.committed(), ..ClassResult::new("transactions: judged") };
        match verdict {
            Ok(remark) => row.remark = remark,
            Err(error) => row.problem = Some(format!("{error:#}")),
        }
        self.rows.push(row);
        for members in &mut self.clusters {
            members.end().await;
        }
        Ok(self.rows)
    }

    async fn judge(&mut self) -> Result<String> {
        for members in &mut self.clusters {
            members.start_missing()?;
        }
        let mut writes = 0;
        for (load, members) in std::mem::take(&mut self.others).into_iter().zip(&self.clusters) {
            let recorder = load.stop().await?;
            let leader = members.list[members.led().await?].client_url();
            writes += judge::check_acks(&recorder, &leader).await?;
        }
        let total = self.bank.end(std::mem::take(&mut self.workers)).await?;
        poll::until("all in-doubt transactions to be resolved", DOUBT_LIMIT, POLL, async || {
            for members in &self.clusters {
                let doubts = in_doubt(members).await?;
                ensure!(doubts.is_empty(), "{doubts:?}");
            }
            Ok(())
        })
        .await?;
        for members in &self.clusters {
            members.settled(HEAL_LIMIT).await?;
            let leader = members.list[members.led().await?].client_url();
            judge::same_hashes(members, judge::current_revision(&leader).await?).await?;
        }
        ensure!(self.bank.totals() > 0, "no consistent read of all accounts succeeded during the transfers");
        let made = self.compare_clusters().await?;
        let summary = self.bank.describe();
        Ok(format!(
            "the total is still {total}; {made} transfers, all atomic; {writes} other writes, 0 lost; {summary}"
        ))
    }

    /// Checks three properties: each transfer is applied in all of its clusters or in none, that outcome matches the
    /// result that its client received, and the applied transfers account for the balances.
    async fn compare_clusters(&self) -> Result<usize> {
        let (mut notes, mut balances) = (Vec::new(), BTreeMap::new());
        for (members, name) in self.clusters.iter().zip(NAMES) {
            let leader = members.list[members.led().await?].client_url();
            let (_, found) = read_all(&leader, NOTES, None).await?;
            notes.push(found.into_iter().map(|kv| (kv.key, kv.value)).collect::<BTreeMap<_, _>>());
            let (_, found) = read_all(&leader, &account_key(0)[..6], None).await?;
            for kv in found {
                balances.insert(format!("{name}/{}", kv.key), kv.value.parse::<i64>()?);
            }
        }
        ensure!(balances.len() == NAMES.len() * ACCOUNTS, "{} accounts", balances.len());
        let all: BTreeMap<&String, &String> = notes.iter().flatten().collect();
        for (key, note) in &all {
            for change in note.split(' ') {
                let (account, sum) = change.split_once('=').context("a transfer record is malformed")?;
                *balances.get_mut(account).with_context(|| format!("no account {account}"))? -= sum.parse::<i64>()?;
                let at = NAMES
                    .iter()
                    .position(|name| account.starts_with(name))
                    .context("a transfer record names an unknown cluster")?;
                ensure!(notes[at].get(*key) == Some(*note), "{key} ({note}) is not in {}", NAMES[at]);
            }
        }
        let wrong = balances.iter().find(|(_, before)| **before != START);
        ensure!(wrong.is_none(), "a balance does not match the recorded transfers: {wrong:?}");
        for (id, is_made) in self.bank.heard() {
            let is_stored = all.contains_key(&format!("{NOTES}{id}"));
            ensure!(is_stored == is_made, "transfer {id}: the client saw committed={is_made}, but stored={is_stored}");
        }
        Ok(all.len())
    }
}

/// Isolates a leader temporarily. Only the rules that affect the leader's own followers must drop packets, because
/// members of other clusters may not contact the leader during that time.
async fn cut_leader_off(cuts: &[Cut]) -> Result<()> {
    let seen = cut_for(ONE_WAY_CUT, cuts).await?;
    ensure!(seen >= MEMBERS - 1, "only {seen} of these firewall rules dropped a packet: {cuts:?}");
    Ok(())
}

fn others(at: usize) -> impl Iterator<Item = usize> {
    (0..NAMES.len()).filter(move |other| *other != at)
}
