//! Runs `clients/scenarios.json`, the table of scenarios that every client library must pass.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::proto::etcdserverpb::kv_client::KvClient;
use quorate_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_client::proto::etcdserverpb::{CompactionRequest, SnapshotRequest};
use quorate_client::{
    Client, Consistency, Error, KeyValue, Keys, Lock, LockOptions, PrefixCache, Result, Scan, Transaction, Txn, Watcher,
};
use quorate_testbed::Testbed;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tower::util::MapRequestLayer;

use crate::{configure, connect, soon};

const TTL: Duration = Duration::from_secs(60);
const EVENTUALLY: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    scenarios: Vec<Scenario>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Scenario {
    name: String,
    steps: Vec<Map<String, Value>>,
}

type Values = BTreeMap<String, String>;
/// Maps each key to the value that it must have. `None` means that the key must be absent.
type Conditions = BTreeMap<String, Option<String>>;
type Amounts = BTreeMap<String, i64>;

/// The action of one scenario step. It excludes the step's expected results and the arguments that select its client.
#[derive(Clone, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
enum Step {
    Put { key: String, value: String },
    Get { key: String },
    CausalGet { key: String },
    Advance {},
    Watch { key: String, r#as: String },
    Event { handle: String },
    Count { prefix: String },
    Txn(Share),
    Execute { shares: Vec<Share> },
    Lock(LockStep),
    Join { handle: String },
    Release { handle: String },
    Fence { handle: String, r#as: String },
    Update(UpdateStep<Amounts>),
    UpdateAcross(UpdateStep<BTreeMap<String, Amounts>>),
    Scan { prefix: String, page_size: u32, r#as: String },
    Next { handle: String, count: usize },
    Cache { prefix: String, r#as: String },
    Snapshot { handle: String },
    Sync { handle: String },
    Churn { handle: String, keys: Vec<String>, rounds: u32 },
    Calls { method: String },
    Compact {},
    Backup {},
    Restore {},
    Wipe {},
    Stop {},
    Start {},
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Share {
    participant: String,
    r#if: Conditions,
    put: Values,
    delete: Vec<String>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct LockStep {
    name: String,
    r#as: String,
    mode: Option<String>,
    permits: Option<u32>,
    wait_ms: Option<u64>,
    #[serde(default)]
    background: bool,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct UpdateStep<A> {
    add: A,
    workers: Option<usize>,
    #[serde(default)]
    interfere: Values,
    #[serde(default)]
    refuse: bool,
}

/// The error of an update function.
enum UpdateError {
    Client(Error),
    Refused,
}

impl From<Error> for UpdateError {
    fn from(error: Error) -> UpdateError {
        UpdateError::Client(error)
    }
}

/// The clients and handles of one scenario.
struct Runner<'a> {
    a: &'a mut Testbed,
    client: Client,
    b: Client,
    methods: Arc<Mutex<BTreeSet<String>>>,
    /// The fenced client of each lock. It is kept after the lock is released.
    fenced: BTreeMap<String, Client>,
    locks: BTreeMap<String, Lock>,
    waiters: BTreeMap<String, JoinHandle<Result<Lock>>>,
    scans: BTreeMap<String, Scan>,
    caches: BTreeMap<String, PrefixCache>,
    watchers: BTreeMap<String, Watcher>,
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn the_client_passes_the_scenarios_shared_by_all_client_libraries() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../scenarios.json");
    let table: Table = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    assert!(!table.scenarios.is_empty());
    let (mut a, b) = (Testbed::start(1, &[]), Testbed::start(1, &[]));
    for cluster in [&a, &b] {
        configure(cluster, "participant/a", &a.endpoints()[0]).await;
        configure(cluster, "participant/b", &b.endpoints()[0]).await;
    }
    for Scenario { name, steps } in table.scenarios {
        let mut runner = Runner::new(&mut a, &b).await;
        for step in steps {
            soon(Box::pin(runner.check(&name, step))).await;
        }
        runner.waiters.values().for_each(JoinHandle::abort);
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn items<'a>(kvs: impl Iterator<Item = &'a KeyValue>) -> Value {
    json!({"items": kvs.map(|kv| format!("{}={}", text(&kv.key), text(&kv.value))).collect::<Vec<_>>()})
}

fn sum(value: Option<Bytes>, amount: i64) -> String {
    (value.map_or(0, |value| text(&value).parse::<i64>().unwrap()) + amount).to_string()
}

fn failure(error: &Error) -> Value {
    let mut result =
        json!({"error": error.reason().as_str(), "outcome": error.outcome().as_str(), "message": error.message()});
    if let Some(key) = error.blocking_key() {
        result["blocker"] = text(&key).into();
    }
    if let Some(cause) = error.abort_cause() {
        result["participant"] = cause.participant.as_str().into();
        result["cause"] = cause.kind().as_str_name().into();
    }
    result
}

fn matches(result: &Value, want: &Map<String, Value>) -> bool {
    let has = |(field, wanted): (&String, &Value)| match (field.as_str(), result.get(field), wanted) {
        ("blocker", Some(Value::String(key)), Value::String(start)) => key.starts_with(start),
        (_, found, _) => found == Some(wanted),
    };
    want.iter().all(has) && result.get("error").is_some() == want.contains_key("error")
}

impl Share {
    fn txn(&self) -> Txn {
        let txn = self.r#if.iter().fold(Txn::new(), |txn, (key, value)| match value {
            Some(value) => txn.if_value(key, value),
            None => txn.if_absent(key),
        });
        let txn = self.put.iter().fold(txn, |txn, (key, value)| txn.put(key, value));
        self.delete.iter().fold(txn, Txn::delete)
    }
}

impl LockStep {
    fn options(&self) -> LockOptions {
        let options = match (self.mode.as_deref(), self.permits) {
            (None | Some("exclusive"), None) => LockOptions::new(TTL),
            (Some("shared"), None) => LockOptions::new(TTL).shared(),
            (Some("semaphore"), Some(permits)) => LockOptions::new(TTL).permits(permits),
            other => panic!("invalid mode and permits: {other:?}"),
        };
        self.wait_ms.map_or(options, |wait| options.wait(Duration::from_millis(wait)))
    }
}

/// The state shared by all workers of an update step.
struct Workers<A> {
    step: UpdateStep<A>,
    intruder: Client,
    attempts: AtomicU32,
}

impl<A: Send + Sync + 'static> Workers<A> {
    /// Runs each worker in its own task. Spawning the tasks also makes the compiler check that update futures are
    /// `Send`.
    async fn run<F>(step: UpdateStep<A>, intruder: &Client, work: impl Fn(Arc<Self>) -> F) -> Result<Value>
    where
        F: Future<Output = Result<(), UpdateError>> + Send + 'static,
    {
        let shared = Arc::new(Workers { step, intruder: intruder.clone(), attempts: AtomicU32::new(0) });
        let tasks = (0..shared.step.workers.unwrap_or(1)).map(|_| tokio::spawn(work(shared.clone())));
        let result: Result<(), UpdateError> = futures::future::try_join_all(tasks).await.unwrap().into_iter().collect();
        let attempts = shared.attempts.load(Ordering::Relaxed);
        match result {
            Ok(()) => Ok(json!({"attempts": attempts})),
            Err(UpdateError::Refused) => Ok(json!({"attempts": attempts, "refused": true})),
            Err(UpdateError::Client(error)) => Err(error),
        }
    }

    async fn end_attempt(&self) -> Result<(), UpdateError> {
        if self.attempts.fetch_add(1, Ordering::Relaxed) == 0 {
            for (key, value) in &self.step.interfere {
                self.intruder.put(key, value).await?;
            }
        }
        if self.step.refuse { Err(UpdateError::Refused) } else { Ok(()) }
    }
}

async fn add(client: Client, workers: Arc<Workers<Amounts>>) -> Result<(), UpdateError> {
    let update = client.update(async |tx| {
        for (key, amount) in &workers.step.add {
            let value = sum(tx.get(key).await?, *amount);
            tx.put(key, value);
        }
        workers.end_attempt().await
    });
    update.await
}

async fn add_across(client: Client, workers: Arc<Workers<BTreeMap<String, Amounts>>>) -> Result<(), UpdateError> {
    let update = client.update_across(async |tx| {
        for (participant, amounts) in &workers.step.add {
            for (key, amount) in amounts {
                let value = sum(tx.get(participant, key).await?, *amount);
                tx.put(participant, key, value);
            }
        }
        workers.end_attempt().await
    });
    update.await
}

/// Repeatedly writes one value to all `keys` in a single transaction while reading the cache. Returns the number of
/// snapshots in which the keys had different values.
async fn churn(client: &Client, mut cache: PrefixCache, keys: &[String], rounds: u32) -> Result<Value> {
    let write = async {
        for round in 1..=rounds {
            client.txn(keys.iter().fold(Txn::new(), |txn, key| txn.put(key, round.to_string()))).await?;
        }
        Ok(())
    };
    let observe = async {
        let mut torn = 0;
        loop {
            let snapshot = cache.changed().await;
            let values: BTreeSet<_> = keys.iter().map(|key| snapshot.get(key).map(|kv| text(&kv.value))).collect();
            torn += u32::from(values.len() > 1);
            if values == BTreeSet::from([Some(rounds.to_string())]) {
                return Ok(json!({"torn": torn}));
            }
        }
    };
    tokio::try_join!(write, observe).map(|((), result)| result)
}

impl<'a> Runner<'a> {
    async fn new(a: &'a mut Testbed, b: &Testbed) -> Runner<'a> {
        let (client, methods) = (connect(a.endpoints()).await, Arc::<Mutex<BTreeSet<String>>>::default());
        let seen = methods.clone();
        let record = MapRequestLayer::new(move |request: http::Request<tonic::body::Body>| {
            seen.lock().unwrap().insert(request.uri().path().to_owned());
            request
        });
        Runner {
            a,
            client: client.with_connection(client.connection().layer(record)),
            b: connect(b.endpoints()).await,
            methods,
            fenced: BTreeMap::new(),
            locks: BTreeMap::new(),
            waiters: BTreeMap::new(),
            scans: BTreeMap::new(),
            caches: BTreeMap::new(),
            watchers: BTreeMap::new(),
        }
    }

    async fn check(&mut self, scenario: &str, mut fields: Map<String, Value>) {
        let shown = Value::from(fields.clone());
        let want = fields.remove("want").map(|want| want.as_object().unwrap().clone()).unwrap_or_default();
        let retry_for = if fields.remove("eventually") == Some(true.into()) { EVENTUALLY } else { Duration::ZERO };
        let client = self.select_client(&mut fields);
        let step: Step = serde_json::from_value(fields.into()).unwrap_or_else(|error| panic!("{shown}: {error}"));
        let deadline = Instant::now() + retry_for;
        loop {
            let result = self.run(&client, step.clone()).await.unwrap_or_else(|error| failure(&error));
            if matches(&result, &want) {
                return;
            }
            assert!(Instant::now() < deadline, "{scenario}: {shown} gave {result}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the client that the step's arguments `on`, `via` and `idempotency_key` select, and removes those
    /// arguments from `fields`.
    fn select_client(&self, fields: &mut Map<String, Value>) -> Client {
        let mut take = |name: &str| fields.remove(name).map(|value| value.as_str().unwrap().to_owned());
        let client = match (take("on").as_deref(), take("via")) {
            (None | Some("a"), None) => &self.client,
            (Some("b"), None) => &self.b,
            (None, Some(handle)) => &self.fenced[&handle],
            other => panic!("invalid `on` and `via`: {other:?}"),
        };
        take("idempotency_key").map_or_else(|| client.clone(), |key| client.with_idempotency_key(key))
    }

    async fn run(&mut self, client: &Client, step: Step) -> Result<Value> {
        match step {
            Step::Put { key, value } => drop(client.put(key, value).await?),
            Step::Get { key } => {
                let (value, version) =
                    client.get(key).await?.map_or((None, 0), |kv| (Some(text(&kv.value)), kv.version));
                return Ok(json!({"value": value, "version": version}));
            }
            Step::CausalGet { key } => {
                let found = client.with_consistency(Consistency::Causal).get(key).await?;
                return Ok(json!({"value": found.map(|kv| text(&kv.value))}));
            }
            Step::Advance {} => {
                let source = Client::from(client.connection());
                source.get("any").await?;
                self.client.advance_session(source.session_token().unwrap());
            }
            Step::Watch { key, r#as } => drop(self.watchers.insert(r#as, client.watch(key.as_str()).await?)),
            Step::Event { handle } => {
                return Ok(items(self.watchers.get_mut(&handle).unwrap().next().await?.kv.iter()));
            }
            Step::Count { prefix } => return Ok(json!({"count": client.range(Keys::prefix(prefix)).await?.count})),
            Step::Txn(share) => return Ok(json!({"succeeded": client.txn(share.txn()).await?.succeeded})),
            Step::Execute { shares } => {
                client
                    .execute(shares.iter().fold(Transaction::new(), |all, one| all.on(&one.participant, one.txn())))
                    .await?;
            }
            Step::Lock(step) => self.lock(client.clone(), step).await?,
            Step::Join { handle } => self.join(handle).await?,
            Step::Release { handle } => self.locks.remove(&handle).unwrap().release().await?,
            Step::Fence { handle, r#as } => {
                let imported = connect(self.a.endpoints()).await.with_fence(self.locks[&handle].fence());
                self.fenced.insert(r#as, imported);
            }
            Step::Update(step) => {
                return Workers::run(step, &self.client, |workers| add(client.clone(), workers)).await;
            }
            Step::UpdateAcross(step) => {
                return Workers::run(step, &self.client, |workers| add_across(client.clone(), workers)).await;
            }
            Step::Scan { prefix, page_size, r#as } => {
                drop(self.scans.insert(r#as, client.scan(Keys::prefix(prefix)).page_size(page_size)))
            }
            Step::Next { handle, count } => return self.next(&handle, count).await,
            Step::Cache { prefix, r#as } => drop(self.caches.insert(r#as, client.cache(prefix).await?)),
            Step::Snapshot { handle } => return Ok(items(self.caches[&handle].snapshot().iter())),
            Step::Sync { handle } => return Ok(items(self.caches[&handle].sync().await?.iter())),
            Step::Churn { handle, keys, rounds } => {
                return churn(client, self.caches[&handle].clone(), &keys, rounds).await;
            }
            Step::Calls { method } => return Ok(json!({"seen": self.methods.lock().unwrap().contains(&method)})),
            Step::Compact {} => {
                let revision = client.range(Keys::from("any")).await?.header.unwrap().revision;
                KvClient::new(client.connection()).compact(CompactionRequest { revision, physical: false }).await?;
            }
            Step::Backup {} => self.back_up().await?,
            Step::Restore {} => self.restore(),
            Step::Wipe {} => self.wipe(),
            Step::Stop {} => self.a.members[0].kill(),
            Step::Start {} => self.start(),
        }
        Ok(json!({}))
    }

    async fn lock(&mut self, client: Client, step: LockStep) -> Result<()> {
        let (options, name) = (step.options(), step.name);
        self.waiters.insert(step.r#as.clone(), tokio::spawn(async move { client.lock_with(name, options).await }));
        if step.background { Ok(()) } else { self.join(step.r#as).await }
    }

    async fn join(&mut self, handle: String) -> Result<()> {
        let lock = self.waiters.remove(&handle).unwrap().await.unwrap()?;
        self.fenced.insert(handle.clone(), Client::clone(&lock));
        self.locks.insert(handle, lock);
        Ok(())
    }

    async fn next(&mut self, handle: &str, count: usize) -> Result<Value> {
        let (scan, mut kvs) = (self.scans.get_mut(handle).unwrap(), Vec::new());
        while kvs.len() < count
            && let Some(kv) = scan.next().await?
        {
            kvs.push(kv);
        }
        Ok(items(kvs.iter()))
    }

    async fn back_up(&self) -> Result<()> {
        let mut stub = MaintenanceClient::new(self.client.connection());
        let (mut parts, mut backup) = (stub.snapshot(SnapshotRequest::default()).await?.into_inner(), Vec::new());
        while let Some(part) = parts.message().await? {
            backup.extend_from_slice(&part.blob);
        }
        std::fs::write(self.a.dir().join("backup"), backup).unwrap();
        Ok(())
    }

    fn restore(&mut self) {
        let flag = format!("--restore-from={}", self.a.dir().join("backup").display());
        self.a.members[0].flags.push(flag);
        self.wipe();
        self.a.members[0].flags.pop();
    }

    fn wipe(&mut self) {
        self.a.members[0].kill();
        std::fs::remove_dir_all(&self.a.members[0].data_dir).unwrap();
        self.start();
    }

    fn start(&mut self) {
        self.a.members[0].start();
        self.a.members[0].wait_ready();
    }
}
