//! Measures how long writes are unavailable when the leader fails or changes.
//!
//! The load is open-loop: a write starts every 2 ms, regardless of earlier writes. An event is a leader failure or a
//! leadership transfer. Its gap is the longest time between two acknowledged writes around the event. The longest gap
//! in an equally long period before the event shows the machine's background noise. Three Quorate members and three
//! etcd members run side by side on loopback. Events alternate between the two clusters, so that both run under the
//! same conditions. A write that was never sent is retried on the next member, as client libraries do. A write with an
//! unknown outcome counts as failed.

use std::error::Error as _;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use fastrand::Rng;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use rustix::process::Signal;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::bench::rounds::{PairedRounds, percentiles_ms};
use crate::bench::table::ResultTable;
use crate::members::{Kind, Members, Program};

/// The interval between writes, which is the resolution of the measurement.
const TICK: Duration = Duration::from_millis(2);
/// Timeout after which a write counts as failed.
const WRITE_LIMIT: Duration = Duration::from_secs(5);
const CONNECT_LIMIT: Duration = Duration::from_millis(300);
/// An unreachable member is skipped for this long.
const LEFT_OUT: Duration = Duration::from_millis(200);
/// Warm-up time for establishing connections.
const WARM: Duration = Duration::from_millis(200);
/// Maximum random delay before an event, so that events occur at all points of the heartbeat cycle.
const PHASE_MS: u64 = 100;
const SETTLE_LIMIT: Duration = Duration::from_secs(30);
const END_LIMIT: Duration = Duration::from_secs(15);
/// The maximum number of attempts to measure one event. An attempt is discarded if the leader changes before the event.
const DISTURBED_MAX: usize = 20;
/// The number of clients that write in the background.
const LOAD_CLIENTS: usize = 4;
/// Pause of a background client between two writes.
const LOAD_PAUSE: Duration = Duration::from_millis(2);
/// Port offset of the etcd members.
const ETCD_PORTS: u16 = 1_000;

#[derive(Args, Debug, Clone)]
pub struct ProbeArgs {
    /// Path of the quorate-node binary
    #[arg(long)]
    node: PathBuf,
    /// Path of an etcd binary to compare with
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Number of times that each kind of leader change is measured, per system
    #[arg(long, default_value = "20")]
    events: NonZeroUsize,
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Incident::Kill, Incident::Move, Incident::Term])]
    kinds: Vec<Incident>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Incident {
    /// SIGKILL of the leader
    Kill,
    /// A leadership transfer
    Move,
    /// SIGTERM of the leader
    Term,
}

impl Incident {
    fn name(self) -> &'static str {
        match self {
            Incident::Kill => "leader SIGKILL",
            Incident::Move => "leader moved",
            Incident::Term => "leader SIGTERM",
        }
    }

    /// How long writes continue after the event. After a SIGKILL, this period is longer than two elections. After a
    /// leadership transfer, it is longer than the transfer's deadline.
    fn watched(self) -> Duration {
        Duration::from_millis(match self {
            Incident::Kill => 1_500,
            Incident::Move | Incident::Term => 600,
        })
    }
}

/// The measurements of one event.
#[derive(Clone, Copy, Debug)]
struct Sample {
    gap: Duration,
    /// The longest write gap before the event, in a period as long as the one observed after the event.
    quiet: Duration,
    probe_failed: u64,
    load_failed: u64,
    written: u64,
}

/// One of the two systems under comparison: Quorate or etcd.
struct Side {
    name: &'static str,
    members: Members,
}

pub async fn run(args: ProbeArgs) -> Result<()> {
    let dir = std::env::temp_dir().join(format!("quorate-probe-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    let mut sides = vec![side("Quorate", Kind::Quorate, &args.node, &dir, 0, &[])?];
    if let Some(etcd) = &args.etcd {
        let flags = ["--heartbeat-interval", "50", "--election-timeout", "250"];
        sides.push(side("etcd", Kind::Etcd, etcd, &dir, ETCD_PORTS, &flags)?);
    }
    for side in &mut sides {
        side.members.start_all()?;
        side.members.ready().await.with_context(|| format!("{} did not become ready", side.name))?;
    }
    let result = all(&args, &mut sides).await;
    for side in &mut sides {
        side.members.end().await;
    }
    result.with_context(|| format!("logs are kept in {}", dir.display()))?;
    Ok(std::fs::remove_dir_all(&dir)?)
}

fn side(name: &'static str, kind: Kind, path: &Path, dir: &Path, ports: u16, flags: &[&str]) -> Result<Side> {
    let flags = flags.iter().map(|f| (*f).to_owned()).collect();
    let program = Program { kind, path: path.to_owned(), prefix: Vec::new(), flags };
    Ok(Side { name, members: Members::on_loopback(program, &dir.join(name), ports)? })
}

async fn all(args: &ProbeArgs, sides: &mut [Side]) -> Result<()> {
    let mut table = ResultTable::new(
        "Event | Server | p50 ms | p99 ms | Max ms | Quiet p50 | Quiet p99 | Probes written | Probes failed | Others failed",
    );
    let (mut rng, positions) = (Rng::with_seed(1), Vec::from_iter(0..sides.len()));
    for &kind in &args.kinds {
        let rounds = PairedRounds::run(args.events, &positions, async |&at| {
            let (side, phase) = (&mut sides[at], WARM + kind.watched() + Duration::from_millis(rng.u64(..PHASE_MS)));
            undisturbed(side, kind, phase).await.with_context(|| format!("{} of {}", kind.name(), side.name))
        })
        .await?;
        for (at, side) in sides.iter().enumerate() {
            let gaps = percentiles_ms(rounds.samples(at).map(|one| one.gap), [50, 99, 100]);
            let quiet = percentiles_ms(rounds.samples(at).map(|one| one.quiet), [50, 99]);
            let total = |count: fn(&Sample) -> u64| rounds.samples(at).map(count).sum::<u64>() as f64;
            let counts = [total(|one| one.written), total(|one| one.probe_failed), total(|one| one.load_failed)];
            table.row(&[kind.name(), side.name], &[&gaps[..], &quiet, &counts].concat());
        }
    }
    Ok(())
}

/// Measures an event, and repeats the measurement if the leader changed before the event. Elections caused by an
/// overloaded machine must not be counted.
async fn undisturbed(side: &mut Side, kind: Incident, before: Duration) -> Result<Sample> {
    for _ in 0..DISTURBED_MAX {
        match event(side.name, &mut side.members, kind, before).await? {
            Some(sample) => return Ok(sample),
            None => eprintln!("    {}: measurement discarded, because the leader changed before the event", side.name),
        }
    }
    bail!("the leader changed unexpectedly {DISTURBED_MAX} times: this machine is too busy for a measurement")
}

/// Measures one event, then restores the cluster. Returns `None` if the leader changed before the event.
async fn event(name: &str, members: &mut Members, kind: Incident, before: Duration) -> Result<Option<Sample>> {
    let leader = members.settled(SETTLE_LIMIT).await?;
    let target = (leader + 1) % members.list.len();
    let prober = Prober::start(&members.endpoints())?;
    tokio::time::sleep(before).await;
    if members.leader().await.ok() != Some(leader) {
        prober.stop().await?;
        return Ok(None);
    }
    let at = Instant::now();
    match kind {
        Incident::Kill => drop(members.list[leader].kill().await?),
        Incident::Move => members.move_leader(leader, target, WRITE_LIMIT).await?,
        Incident::Term => members.list[leader].signal(Signal::TERM)?,
    }
    tokio::time::sleep(kind.watched()).await;
    let sample = sample(name, &*prober.stop().await?, at, kind.watched())?;
    if kind == Incident::Term {
        members.list[leader].ended(END_LIMIT).await?;
    }
    members.start_missing()?;
    let now = members.settled(SETTLE_LIMIT).await?;
    if kind == Incident::Move {
        ensure!(now == target, "leadership was transferred to member {target}, but member {now} is the leader");
    }
    Ok(Some(sample))
}

/// State shared by all writes of a prober.
struct ProberState {
    channels: Vec<Channel>,
    /// For each member, the time until which it is skipped, in milliseconds since `started`.
    left_out: Vec<AtomicU64>,
    started: Instant,
    answered: Mutex<Vec<Instant>>,
    probe_failed: AtomicU64,
    load_failed: AtomicU64,
    stop: AtomicBool,
    reasons: Mutex<Vec<String>>,
}

struct Prober {
    shared: Arc<ProberState>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Prober {
    fn start(endpoints: &[String]) -> Result<Prober> {
        let channels = endpoints.iter().map(|url| {
            let endpoint = Endpoint::from_shared(url.clone())?;
            Ok(endpoint.connect_timeout(CONNECT_LIMIT).tcp_nodelay(true).connect_lazy())
        });
        let shared = Arc::new(ProberState {
            channels: channels.collect::<Result<_>>()?,
            left_out: endpoints.iter().map(|_| AtomicU64::new(0)).collect(),
            started: Instant::now(),
            answered: Mutex::default(),
            probe_failed: AtomicU64::new(0),
            load_failed: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            reasons: Mutex::default(),
        });
        let mut tasks = vec![tokio::spawn(tick(shared.clone()))];
        tasks.extend((0..LOAD_CLIENTS).map(|n| tokio::spawn(background(shared.clone(), n))));
        Ok(Prober { shared, tasks })
    }

    /// Stops the clients and waits for the writes in flight.
    async fn stop(self) -> Result<Arc<ProberState>> {
        self.shared.stop.store(true, Ordering::SeqCst);
        for task in self.tasks {
            task.await.context("a client panicked")?;
        }
        Ok(self.shared)
    }
}

/// Computes the longest write gap that ends after `event`, and the longest write gap in the period `watched` before
/// `event`.
fn sample(name: &str, shared: &ProberState, event: Instant, watched: Duration) -> Result<Sample> {
    let mut answered = shared.answered.lock().expect("the lock is not poisoned").clone();
    answered.sort_unstable();
    let longest = |is_meant: &dyn Fn(Instant) -> bool| {
        let pairs = answered.windows(2).filter(|two| is_meant(two[1]));
        pairs.map(|two| two[1] - two[0]).max()
    };
    let gap = longest(&|at| at >= event).context("no write was acknowledged after the disruption")?;
    let quiet = longest(&|at| at < event && at + watched >= event)
        .context("no write was acknowledged before the disruption")?;
    for reason in shared.reasons.lock().expect("the lock is not poisoned").iter().take(3) {
        eprintln!("    {name}: {reason}");
    }
    Ok(Sample {
        gap,
        quiet,
        probe_failed: shared.probe_failed.load(Ordering::SeqCst),
        load_failed: shared.load_failed.load(Ordering::SeqCst),
        written: answered.len() as u64,
    })
}

/// Starts one write per tick, without waiting for earlier ones.
async fn tick(shared: Arc<ProberState>) {
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Burst);
    let mut writes = tokio::task::JoinSet::new();
    let mut count = 0usize;
    while !shared.stop.load(Ordering::SeqCst) {
        ticks.tick().await;
        count += 1;
        let shared = shared.clone();
        writes.spawn(async move {
            match write(&shared, count, format!("probe/{}", count % 100)).await {
                Ok(()) => shared.answered.lock().expect("the lock is not poisoned").push(Instant::now()),
                Err(status) => {
                    shared.probe_failed.fetch_add(1, Ordering::SeqCst);
                    shared.reasons.lock().expect("the lock is not poisoned").push(reason(&status));
                }
            }
        });
        while writes.try_join_next().is_some() {}
    }
    while writes.join_next().await.is_some() {}
}

async fn background(shared: Arc<ProberState>, n: usize) {
    let mut count = n;
    while !shared.stop.load(Ordering::SeqCst) {
        count += 1;
        if write(&shared, count, format!("load/{n}/{}", count % 1000)).await.is_err() {
            shared.load_failed.fetch_add(1, Ordering::SeqCst);
        }
        tokio::time::sleep(LOAD_PAUSE).await;
    }
}

/// Sends one write. Retries on the next member only if the request was never sent.
async fn write(shared: &ProberState, first: usize, key: String) -> Result<(), Status> {
    let deadline = Instant::now() + WRITE_LIMIT;
    let mut at = first;
    loop {
        let member = next_member(shared, at);
        let mut kv = KvClient::new(shared.channels[member].clone());
        let put = PutRequest { key: key.clone().into(), value: vec![b'x'; 64].into(), ..PutRequest::default() };
        let left = deadline.saturating_duration_since(Instant::now());
        let result = match tokio::time::timeout(left, kv.put(put)).await {
            Ok(result) => result.map(drop),
            Err(_) => return Err(Status::deadline_exceeded("no answer in time")),
        };
        match result {
            Ok(()) => return Ok(()),
            Err(status) if was_not_sent(&status) && Instant::now() < deadline => {
                let until = shared.started.elapsed() + LEFT_OUT;
                shared.left_out[member].store(u64::try_from(until.as_millis()).unwrap_or(0), Ordering::SeqCst);
                at = member + 1;
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            Err(status) => return Err(status),
        }
    }
}

/// Returns the first member, starting at index `at`, that is not currently skipped as unreachable. Returns `at` if all
/// members are skipped.
fn next_member(shared: &ProberState, at: usize) -> usize {
    let now = u64::try_from(shared.started.elapsed().as_millis()).unwrap_or(0);
    let count = shared.channels.len();
    let order = (0..count).map(|k| (at + k) % count);
    order.clone().find(|m| shared.left_out[*m].load(Ordering::SeqCst) <= now).unwrap_or(at % count)
}

/// Whether the request definitely reached no server: the connection was refused, or closed before the request was sent.
fn was_not_sent(status: &Status) -> bool {
    if status.code() != Code::Unavailable && status.code() != Code::Cancelled && status.code() != Code::Unknown {
        return false;
    }
    let mut cause = status.source();
    while let Some(error) = cause {
        if let Some(io) = error.downcast_ref::<std::io::Error>()
            && io.kind() == std::io::ErrorKind::ConnectionRefused
        {
            return true;
        }
        // This is hyper's message for an unsent request. Match the text, because hyper's error type is not available
        // here.
        if error.to_string() == "operation was canceled" {
            return true;
        }
        cause = error.source();
    }
    false
}

fn reason(status: &Status) -> String {
    let mut text = format!("{:?}: {}", status.code(), status.message());
    let mut cause = status.source();
    while let Some(error) = cause {
        text += &format!(" <- {error}");
        cause = error.source();
    }
    text
}
