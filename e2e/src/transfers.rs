//! A bank workload: clients move money between clusters, and the total must never change.
//!
//! Each client reads accounts in two or more clusters and updates them in one transaction, which aborts if they have
//! changed meanwhile. If the outcome is unknown, the client retries with the same ID. Another client keeps reading all
//! accounts in a single transaction to check the total.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use quorate_proto::etcdserverpb as etcd;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::transactions_client::TransactionsClient;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Code, Status};
use uuid::Uuid;

use crate::writer::ClientTlsArgs;

/// The initial balance of each account.
pub const START: i64 = 100;
/// The maximum amount that a transfer pays to each recipient.
const SUM_MAX: i64 = 10;
/// Accounts per cluster in the Kubernetes tests.
const ACCOUNTS: usize = 5;
/// Prefix of the key that each transfer writes in every participating cluster. The test uses these keys to check
/// atomicity.
pub const NOTES: &str = "noted/";
/// The timeout of a call. It covers a transaction's 10 s vote timeout plus the request timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const LOCK_WAIT_MS: u64 = 1_000;
const PROGRESS_EVERY: Duration = Duration::from_millis(500);
/// How long a call is retried once the workload is stopping.
const LAST_CALL: Duration = Duration::from_secs(60);

#[derive(Args, Debug, Clone)]
pub struct TransfersArgs {
    /// Client URL of the coordinating cluster
    #[arg(long)]
    endpoint: String,
    /// Participant names of the clusters that hold accounts, as configured in the coordinator's settings
    #[arg(long, value_delimiter = ',', required = true)]
    participants: Vec<String>,
    /// Stop when this file appears
    #[arg(long)]
    stop_file: PathBuf,
    /// Stop after this many seconds
    #[arg(long, default_value_t = 1800)]
    seconds_max: u64,
    #[arg(long, default_value_t = 3)]
    workers: usize,
    #[command(flatten)]
    tls: ClientTlsArgs,
}

#[derive(Debug, Default)]
struct TransferCounts {
    committed: AtomicU64,
    aborted: AtomicU64,
    /// Calls that were retried because their outcome was unknown.
    repeated: AtomicU64,
    totals: AtomicU64,
    is_over: AtomicBool,
}

pub fn account_key(account: usize) -> String {
    format!("money/{account}")
}

pub fn put(key: String, value: String) -> etcd::RequestOp {
    let put = etcd::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
    etcd::RequestOp { request: Some(Request::RequestPut(put)) }
}

fn get(account: usize) -> etcd::RequestOp {
    let request = etcd::RangeRequest { key: account_key(account).into(), ..Default::default() };
    etcd::RequestOp { request: Some(Request::RequestRange(request)) }
}

fn is(account: usize, amount: i64) -> etcd::Compare {
    etcd::Compare {
        key: account_key(account).into(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value(amount.to_string().into())),
        ..Default::default()
    }
}

/// Whether the call can be retried, because the error is not a permanent rejection.
fn is_open(status: &Status) -> bool {
    !matches!(
        status.code(),
        Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated | Code::Unimplemented
    )
}

/// Accounts in several clusters.
#[derive(Debug)]
pub struct Bank {
    /// For each cluster that can coordinate transactions, its client URLs.
    coordinators: Vec<Vec<String>>,
    /// The participant names of the clusters that hold accounts, as configured in the coordinators' settings.
    participants: Vec<String>,
    accounts: usize,
    tls: ClientTlsArgs,
    counts: TransferCounts,
    /// For each transfer, whether its client saw it commit.
    heard: Mutex<BTreeMap<Uuid, bool>>,
}

impl Bank {
    pub fn new(coordinators: Vec<Vec<String>>, participants: Vec<String>, accounts: usize, tls: ClientTlsArgs) -> Bank {
        let (counts, heard) = Default::default();
        Bank { coordinators, participants, accounts, tls, counts, heard }
    }

    fn is_over(&self) -> bool {
        self.counts.is_over.load(Ordering::SeqCst)
    }

    pub fn expected(&self) -> i64 {
        START * i64::try_from(self.accounts * self.participants.len()).expect("the number of accounts fits in i64")
    }

    pub fn committed(&self) -> u64 {
        self.counts.committed.load(Ordering::SeqCst)
    }

    /// The number of successful consistent reads of all accounts.
    pub fn totals(&self) -> u64 {
        self.counts.totals.load(Ordering::SeqCst)
    }

    pub fn heard(&self) -> BTreeMap<Uuid, bool> {
        self.heard.lock().expect("the lock is not poisoned").clone()
    }

    pub fn describe(&self) -> serde_json::Value {
        let of = |count: &AtomicU64| count.load(Ordering::SeqCst);
        let TransferCounts { committed, aborted, repeated, totals, .. } = &self.counts;
        serde_json::json!({
            "progress": of(committed), "aborted": of(aborted), "repeated": of(repeated), "totals": of(totals),
        })
    }

    fn everywhere(&self, operation: impl Fn(usize) -> etcd::RequestOp) -> Vec<pb::Share> {
        let share = |name: &String| pb::Share {
            participant: name.clone(),
            compare: Vec::new(),
            operations: (0..self.accounts).map(&operation).collect(),
        };
        self.participants.iter().map(share).collect()
    }

    /// Creates the accounts with their initial balance.
    pub async fn open(self: &Arc<Self>) -> Result<()> {
        let full = self.everywhere(|account| put(account_key(account), START.to_string()));
        let mut bank_client = BankClient::new(self, 0);
        while bank_client.execute(Uuid::now_v7(), full.clone(), pb::Protocol::TwoPhase).await?.is_none() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// Starts the transfer clients and the client that checks the total. They run until `end`. A task fails if it
    /// detects a violation.
    pub fn start(self: &Arc<Self>, workers: usize) -> JoinSet<Result<()>> {
        let mut tasks = JoinSet::new();
        (0..workers).for_each(|number| drop(tasks.spawn(BankClient::new(self, number).transfer())));
        tasks.spawn(BankClient::new(self, workers).watch_total());
        tasks
    }

    /// Waits for all transactions to finish, then checks and returns the total.
    pub async fn end(self: &Arc<Self>, mut tasks: JoinSet<Result<()>>) -> Result<i64> {
        self.counts.is_over.store(true, Ordering::SeqCst);
        while let Some(ended) = tasks.join_next().await {
            ended.context("a worker panicked")??;
        }
        let mut bank_client = BankClient::new(self, 0);
        loop {
            if let Some(total) = bank_client.total().await? {
                ensure!(total == self.expected(), "the total is {total}, expected {}", self.expected());
                return Ok(total);
            }
        }
    }
}

/// An account that takes part in a transfer.
struct Party {
    /// The index of the account's cluster among the participants.
    cluster: usize,
    account: usize,
}

/// A client of one coordinating cluster.
struct BankClient {
    bank: Arc<Bank>,
    coordinator: usize,
    client: Option<TransactionsClient<Channel>>,
}

impl BankClient {
    fn new(bank: &Arc<Bank>, number: usize) -> BankClient {
        BankClient { bank: bank.clone(), coordinator: number % bank.coordinators.len(), client: None }
    }

    async fn connected(&mut self) -> Result<&mut TransactionsClient<Channel>> {
        if self.client.is_none() {
            let url = fastrand::choice(&self.bank.coordinators[self.coordinator])
                .context("the coordinator has no endpoints")?;
            self.client = Some(TransactionsClient::new(self.bank.tls.channel(url, CALL_TIMEOUT).await?));
        }
        self.client.as_mut().context("just connected")
    }

    /// Retries until the outcome is known. Returns the balances read from each participant, or `None` if the
    /// transaction aborted.
    async fn execute(
        &mut self,
        id: Uuid,
        shares: Vec<pb::Share>,
        protocol: pb::Protocol,
    ) -> Result<Option<Vec<Vec<i64>>>> {
        let request = pb::ExecuteRequest {
            client_id: id.to_string(),
            shares,
            protocol: protocol.into(),
            lock_wait_ms: LOCK_WAIT_MS,
        };
        let began = Instant::now();
        loop {
            let answered = match self.connected().await {
                Ok(client) => client.execute(request.clone()).await,
                Err(error) => Err(Status::unavailable(format!("cannot connect to the coordinator: {error:#}"))),
            };
            match answered {
                Ok(answer) => return outcome(answer.into_inner()),
                Err(status) if is_open(&status) && !(self.bank.is_over() && began.elapsed() > LAST_CALL) => {
                    self.bank.counts.repeated.fetch_add(1, Ordering::SeqCst);
                    self.client = None;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(status) => bail!("{:?}: {}", status.code(), status.message()),
            }
        }
    }

    /// Repeatedly moves money to an account in another cluster. With more than two clusters, half of the transfers
    /// instead pay one account in every other cluster, using three-phase commit.
    async fn transfer(mut self) -> Result<()> {
        let bank = self.bank.clone();
        let clusters = bank.participants.len();
        while !bank.is_over() {
            let (is_wide, payer) = (clusters > 2 && fastrand::bool(), fastrand::usize(..clusters));
            let party = |n| Party { cluster: (payer + n) % clusters, account: fastrand::usize(..bank.accounts) };
            let parties: Vec<Party> = (0..if is_wide { clusters } else { 2 }).map(party).collect();
            let share = |party: &Party, compare, operations| pb::Share {
                participant: bank.participants[party.cluster].clone(),
                compare,
                operations,
            };
            let reads = parties.iter().map(|party| share(party, Vec::new(), vec![get(party.account)])).collect();
            let Some(read) = self.execute(Uuid::now_v7(), reads, pb::Protocol::TwoPhase).await? else { continue };
            // Results are in the order of the request's participants.
            let had: Vec<i64> = read.into_iter().flatten().collect();
            ensure!(
                had.len() == parties.len(),
                "{} accounts were requested, but {} returned",
                parties.len(),
                had.len()
            );
            let paid = i64::try_from(parties.len() - 1)?;
            let sum = fastrand::i64(1..=SUM_MAX).min(had[0] / paid);
            let change = |n| if n == 0 { -sum * paid } else { sum };
            let note = |(n, party): (usize, &Party)| {
                format!("{}/{}={}", bank.participants[party.cluster], account_key(party.account), change(n))
            };
            let note = parties.iter().enumerate().map(note).collect::<Vec<_>>().join(" ");
            let id = Uuid::now_v7();
            let writes = parties.iter().enumerate().map(|(n, party)| {
                let balance = put(account_key(party.account), (had[n] + change(n)).to_string());
                let noted = put(format!("{NOTES}{id}"), note.clone());
                share(party, vec![is(party.account, had[n])], vec![balance, noted])
            });
            let protocol = if is_wide { pb::Protocol::ThreePhase } else { pb::Protocol::TwoPhase };
            let is_made = self.execute(id, writes.collect(), protocol).await?.is_some();
            bank.heard.lock().expect("the lock is not poisoned").insert(id, is_made);
            let count = if is_made { &bank.counts.committed } else { &bank.counts.aborted };
            count.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Sums all accounts in one transaction. Returns `None` if it aborted, for example after a lock timeout.
    async fn total(&mut self) -> Result<Option<i64>> {
        let reads = self.bank.everywhere(get);
        let read = self.execute(Uuid::now_v7(), reads, pb::Protocol::TwoPhase).await?;
        Ok(read.map(|amounts| amounts.into_iter().flatten().sum()))
    }

    async fn watch_total(mut self) -> Result<()> {
        while !self.bank.is_over() {
            if let Some(total) = self.total().await? {
                let expected = self.bank.expected();
                ensure!(total == expected, "the total is {total}, expected {expected}");
                self.bank.counts.totals.fetch_add(1, Ordering::SeqCst);
            }
            tokio::time::sleep(PROGRESS_EVERY).await;
        }
        Ok(())
    }
}

fn outcome(transaction: pb::Transaction) -> Result<Option<Vec<Vec<i64>>>> {
    match transaction.state() {
        pb::TransactionState::Aborting | pb::TransactionState::Aborted => return Ok(None),
        pb::TransactionState::Committed
        | pb::TransactionState::Committing
        | pb::TransactionState::Prepared
        | pb::TransactionState::PreCommitted => {}
        other => bail!("{} has the unexpected state {}", transaction.id, other.as_str_name()),
    }
    let amount = |pair: &quorate_proto::mvccpb::KeyValue| -> Result<i64> {
        String::from_utf8_lossy(&pair.value).parse().context("an account's balance is not a number")
    };
    let of = |one: &pb::ParticipantResult| one.kvs.iter().map(amount).collect::<Result<Vec<_>>>();
    transaction.participants.iter().map(of).collect::<Result<_>>().map(Some)
}

pub async fn run(args: TransfersArgs) -> Result<()> {
    ensure!(args.participants.len() > 1, "--participants needs at least two clusters");
    let bank = Arc::new(Bank::new(vec![vec![args.endpoint]], args.participants, ACCOUNTS, args.tls));
    bank.open().await?;
    let mut tasks = bank.start(args.workers);
    let started = Instant::now();
    while !args.stop_file.exists() && started.elapsed() < Duration::from_secs(args.seconds_max) {
        tokio::time::sleep(PROGRESS_EVERY).await;
        println!("{}", bank.describe());
        if let Some(ended) = tasks.try_join_next() {
            ended.context("a worker panicked")??;
            bail!("a worker stopped unexpectedly");
        }
    }
    let total = bank.end(tasks).await?;
    let mut summary = bank.describe();
    (summary["total"], summary["expected"]) = (total.into(), bank.expected().into());
    println!("{summary}");
    Ok(())
}
