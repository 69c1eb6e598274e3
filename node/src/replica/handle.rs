//! What the services may ask of this member. Cheap to clone; knows no transport and no gRPC.
//!
//! Promise kept with the driver's [`quorate_member::Member`]: an `Ok` of [`Handle::propose`] means committed by a majority, applied on
//! this member, and answered by the machine. [`CallError::Unknown`] means it may or may not take effect; every other
//! error means it certainly did not.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::BytesMut;
use quorate_member::monitoring::Monitored;
use quorate_member::{
    BatchSizes, MemberInput, Patience, ReadLevel, ReplicationDemand, ReplicationReport, encode_proposal,
};
use quorate_patterns::TransactionState;
use quorate_raft::RoleName;
use quorate_raft::io::{Change, ReadMode};
use quorate_raft::types::{ConfigId, Index, MemberId, Term, Token};
use quorate_state::{Applied, Command, Event, EventKind, Overview, PendingWrite, StateReader, View};
use tokio::sync::{broadcast, oneshot};

use crate::features::auditor::AuditFindings;
use crate::mailbox::channels::DriverInput;
use crate::mailbox::inbox::Inbox;
use crate::storage::checkpoints::Snapshots;
use crate::storage::disk::{DiskHealth, Fullness};
use crate::system::clock;
use crate::system::durable_file::write_durably;
use crate::system::memory::Memory;
use crate::transport::Traffic;

pub use crate::mailbox::channels::EventBatch;
pub use quorate_member::CallError;

/// Batches of watch events that a slow subscriber may lag behind before it must read history from a view.
pub const EVENT_BATCHES_BUFFERED: usize = 4096;
/// Requests that wait for an answer at one time; more are refused at once.
const REQUESTS_WAITING_MAX: usize = 100_000;
/// Requests end in the driver after the time they have; this long after it nobody waits for the driver any more.
const DRIVER_LATE: Duration = Duration::from_secs(1);

/// What a member says about itself. Instants are microseconds of the driver's clock.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    pub raft: quorate_raft::Status,
    /// When this was taken.
    pub at_us: u64,
    pub leader_changes: u64,
    pub monitored: Monitored,
    /// When this member last became leader; it may have stopped leading since.
    pub led_since_us: u64,
    pub failover_count: u64,
    pub last_failover_ms: u64,
    pub is_activated: bool,
    pub batch_sizes: BatchSizes,
    /// Inputs handled so far: moves while the driver lives.
    pub inputs: u64,
}

/// What never changes while a member runs.
#[derive(Clone, Debug)]
pub struct Identity {
    pub cluster_id: u64,
    pub member_id: MemberId,
    pub incarnation: u64,
    pub generation: u64,
    pub name: String,
}

type Answered<T> = oneshot::Receiver<Result<T, CallError>>;
type Awaiting<T> = BTreeMap<Token, oneshot::Sender<Result<T, CallError>>>;

/// Who waits for a write to be applied here. Shared, because the apply thread answers them itself: a way back through the driver
/// would cost each write two wake-ups. What state a write is in is known to the driver's member alone.
#[derive(Debug)]
pub(crate) struct Waiters<T>(Mutex<Awaiting<T>>);

impl<T> Default for Waiters<T> {
    fn default() -> Waiters<T> {
        Waiters(Mutex::default())
    }
}

impl<T> Waiters<T> {
    fn lock(&self) -> std::sync::MutexGuard<'_, Awaiting<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn expect(&self, token: Token) -> Result<Answered<T>, CallError> {
        let (sender, receiver) = oneshot::channel();
        let mut waiting = self.lock();
        if waiting.len() >= REQUESTS_WAITING_MAX {
            return Err(CallError::TooManyRequests);
        }
        waiting.insert(token, sender);
        Ok(receiver)
    }

    /// Answers whoever waits. The caller may have given up; nobody else waits for this answer.
    pub(crate) fn answer(&self, token: Token, answer: Result<T, CallError>) {
        let sender = self.lock().remove(&token);
        sender.map(|sender| sender.send(answer));
    }

    pub(crate) fn fail(&self, token: Token, error: CallError) {
        self.answer(token, Err(error));
    }

    /// The driver is gone, and whoever still waits never reached it.
    pub(crate) fn end(&self) {
        for sender in std::mem::take(&mut *self.lock()).into_values() {
            let _ = sender.send(Err(CallError::Stopped));
        }
    }
}

/// Tells the driver when the caller of a write went away before its answer came.
struct GiveUp<'a, T> {
    waiters: &'a Waiters<T>,
    inbox: &'a Inbox,
    token: Token,
}

impl<T> Drop for GiveUp<'_, T> {
    fn drop(&mut self) {
        if self.waiters.lock().remove(&self.token).is_some() {
            self.inbox.tell(MemberInput::GiveUp { token: self.token });
        }
    }
}

/// About transactions that this cluster coordinates.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TransactionNews {
    /// The entry at `at` has brought a record to this state, or left it there.
    Changed { at: Index, number: u64, state: TransactionState },
    /// A snapshot replaced all records: what had changed is not told one by one.
    Jumped,
}

/// Of a member that can serve: an election timeout, within these bounds.
const PROBE_EVERY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));

/// State that threads share for reading.
#[derive(Debug)]
pub(crate) struct Shared {
    pub identity: Identity,
    /// The durable note that clients may be served.
    pub activated: PathBuf,
    /// Reads the newest state.
    pub state: StateReader,
    pub status: ArcSwap<NodeStatus>,
    pub events: broadcast::Sender<Arc<EventBatch>>,
    /// Whatever events there were up to this revision have been sent, or came in a snapshot and never will be.
    pub revision_told: AtomicI64,
    /// What happens to the records of transactions.
    pub transactions: broadcast::Sender<TransactionNews>,
    pub waiters: Waiters<Applied>,
    /// Who waits for the replicas of a write. None: nobody can tell who holds it.
    pub replicas: Waiters<Option<ReplicationReport>>,
    pub numbers: AtomicU64,
    pub patience: Patience,
    pub election_timeout: Duration,
    pub flushes: Durations,
    pub traffic: Arc<Traffic>,
    pub disk: DiskHealth,
    pub memory: Memory,
    pub fullness: Fullness,
    /// Told with each turn that a compaction has not been carried out to its end.
    pub compacting: tokio::sync::Notify,
    /// Held by the driver while it runs.
    pub ending: Arc<()>,
    /// True once this member stops and leads no more, or was removed: clients are sent to other members.
    pub leaving: tokio::sync::watch::Sender<bool>,
    /// Reads that wait for a view.
    pub reads: AtomicUsize,
    /// When the newest read began that held all that was acknowledged anywhere. 0: none since the start.
    pub current_at_us: AtomicU64,
    pub snapshots: Arc<Snapshots>,
    pub audit: AuditFindings,
    pub key_changes: KeyChanges,
}

/// One read that waits.
struct Reading<'a>(&'a AtomicUsize);

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Shared {
    /// The process is about to end: nobody waits for anything.
    pub fn is_ending(&self) -> bool {
        Arc::strong_count(&self.ending) == 1
    }

    /// Waits until clients are to be sent away.
    pub(crate) async fn left(&self) {
        // The sender lives as long as `self`.
        let _ = self.leaving.subscribe().wait_for(|leaving| *leaving).await;
    }

    /// Of a member that has just started on an empty volume.
    #[cfg(test)]
    pub(crate) fn of(node: &quorate_raft::Node, volume: &std::path::Path) -> Shared {
        let status = NodeStatus {
            raft: node.status(),
            at_us: 0,
            leader_changes: 0,
            monitored: Monitored::default(),
            led_since_us: 0,
            failover_count: 0,
            last_failover_ms: 0,
            is_activated: true,
            batch_sizes: BatchSizes::default(),
            inputs: 0,
        };
        let (member_id, state) = (node.id(), quorate_state::StateWriter::new(quorate_state::Machine::new()).reader());
        Shared {
            identity: Identity { cluster_id: 1, member_id, incarnation: 1, generation: 1, name: String::new() },
            activated: volume.join("activated"),
            state,
            status: ArcSwap::from_pointee(status),
            events: broadcast::channel(1).0,
            revision_told: AtomicI64::new(0),
            transactions: broadcast::channel(1).0,
            waiters: Waiters::default(),
            replicas: Waiters::default(),
            numbers: AtomicU64::new(1),
            patience: Patience::of(150_000),
            election_timeout: Duration::from_millis(150),
            flushes: Durations::default(),
            traffic: Arc::default(),
            disk: DiskHealth::default(),
            memory: Memory::open(volume, 0),
            fullness: Fullness::default(),
            compacting: tokio::sync::Notify::new(),
            ending: Arc::default(),
            leaving: tokio::sync::watch::Sender::new(false),
            reads: AtomicUsize::new(0),
            current_at_us: AtomicU64::new(0),
            snapshots: Snapshots::open(volume.join("shared")).expect("an empty volume").snapshots,
            audit: AuditFindings::default(),
            key_changes: KeyChanges::default(),
        }
    }

    fn reading(&self) -> Result<Reading<'_>, CallError> {
        let reading = Reading(&self.reads);
        if self.reads.fetch_add(1, Ordering::Relaxed) >= REQUESTS_WAITING_MAX {
            return Err(CallError::TooManyRequests);
        }
        Ok(reading)
    }
}

/// Upper bounds of the buckets of [`Durations`], in microseconds: each about twice the one before.
pub const DURATION_BUCKETS_US: [u64; 17] = [
    125, 250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000, 128_000, 256_000, 512_000, 1_000_000, 2_000_000,
    4_000_000, 8_000_000,
];

/// How long something took, each time since the start.
#[derive(Debug, Default)]
pub struct Durations {
    pub count: AtomicU64,
    pub sum_us: AtomicU64,
    pub buckets: [AtomicU64; DURATION_BUCKETS_US.len()],
}

impl Durations {
    pub(crate) fn record(&self, took_us: u64) {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(took_us, Ordering::Relaxed);
        if let Some(at) = DURATION_BUCKETS_US.iter().position(|bound| took_us <= *bound) {
            self.buckets[at].fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Changes of keys that this member has applied since its start, whoever asked for them.
#[derive(Debug, Default)]
pub(crate) struct KeyChanges {
    pub puts: AtomicU64,
    pub deletes: AtomicU64,
}

impl KeyChanges {
    pub(crate) fn note(&self, events: &[Event]) {
        for event in events {
            let count = match event.kind {
                EventKind::Put => &self.puts,
                EventKind::Delete => &self.deletes,
            };
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// The services' way in.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
    pub(crate) inbox: Inbox,
}

impl Handle {
    pub fn identity(&self) -> &Identity {
        &self.shared.identity
    }

    /// The incarnation of the applied state. A restore changes it while the member runs.
    pub fn incarnation(&self) -> u64 {
        self.overview().catalog().incarnation()
    }

    /// How long a request is held before it is answered with [`CallError::Timeout`].
    pub fn request_timeout(&self) -> Duration {
        Duration::from_micros(self.shared.patience.whole_us)
    }

    fn is_leaderless(&self) -> bool {
        self.status().raft.leader.is_none()
    }

    /// Whether a call that began then has waited long enough for somebody to lead.
    pub fn is_in_vain_since(&self, began: tokio::time::Instant) -> bool {
        self.is_leaderless() && began.elapsed() >= self.leaderless_patience()
    }

    /// How long those wait who need a leader while there is none. An ordinary election is over long before.
    pub fn leaderless_patience(&self) -> Duration {
        Duration::from_micros(self.shared.patience.leaderless_us)
    }

    pub fn flushes(&self) -> &Durations {
        &self.shared.flushes
    }

    /// What goes between this member and each other one.
    pub(crate) fn traffic(&self) -> &Traffic {
        &self.shared.traffic
    }

    /// Parts of snapshots that this member has taken from others since its start.
    pub(crate) fn snapshot_chunks(&self) -> u64 {
        self.shared.snapshots.chunks_taken()
    }

    /// What the auditor found while this member led.
    pub(crate) fn audit_findings(&self) -> &AuditFindings {
        &self.shared.audit
    }

    pub(crate) fn key_changes(&self) -> &KeyChanges {
        &self.shared.key_changes
    }

    /// What the disk under the log says of itself.
    pub fn disk(&self) -> &DiskHealth {
        &self.shared.disk
    }

    /// What this process may take of the machine's memory.
    pub fn memory(&self) -> &Memory {
        &self.shared.memory
    }

    /// Whether anything may grow.
    pub fn fullness(&self) -> &Fullness {
        &self.shared.fullness
    }

    /// The machine's answer to `command`, once it is committed and applied on this member. Any member takes it.
    pub async fn propose(&self, command: &Command) -> Result<Applied, CallError> {
        self.propose_as(self.next_token(), command).await
    }

    async fn propose_as(&self, token: Token, command: &Command) -> Result<Applied, CallError> {
        let admitted = self.shared.memory.admit(command.growth(&|_| 0));
        let _admitted =
            tokio::time::timeout(self.request_timeout(), admitted).await.map_err(|_| CallError::TooManyRequests)?;
        let payload = encode_proposal(self.shared.identity.member_id, token, command);
        let receiver = self.shared.waiters.expect(token)?;
        let _give_up = GiveUp { waiters: &self.shared.waiters, inbox: &self.inbox, token };
        self.inbox.send(MemberInput::Write { token, payload })?;
        self.answer(receiver).await
    }

    /// The machine's answer once a write is executed because it is held as demanded, or dropped because it was not in time.
    pub async fn propose_pending(
        &self,
        write: Command,
        demand: &ReplicationDemand,
        timeout: Duration,
    ) -> Result<Applied, CallError> {
        let (kept, token) = (self.next_token(), self.next_token());
        let decided = self.shared.waiters.expect(token)?;
        let _give_up = GiveUp { waiters: &self.shared.waiters, inbox: &self.inbox, token };
        // A leader that takes over gives it the whole time again.
        let limit = self.request_timeout() + 2 * timeout;
        self.inbox.send(MemberInput::AwaitDecision { token, kept, within_us: micros(limit) })?;
        let mut bytes = BytesMut::new();
        demand.encode(&mut bytes);
        let applied = self
            .propose_as(
                kept,
                &Command::KeepWrite(PendingWrite {
                    origin: self.shared.identity.member_id.0,
                    token: token.0,
                    incarnation: self.shared.identity.incarnation,
                    demand: bytes.freeze(),
                    timeout_us: micros(timeout),
                    write: Box::new(write),
                }),
            )
            .await?;
        if applied.outcome.is_err() {
            return Ok(applied);
        }
        self.answer_within(limit, decided).await
    }

    fn next_token(&self) -> Token {
        Token(self.shared.numbers.fetch_add(1, Ordering::Relaxed))
    }

    /// Who holds the entry at `index`, which is applied here, once that meets the demand or the time is over. None: no leader
    /// could tell in time.
    pub async fn replicas(
        &self,
        index: Index,
        demand: ReplicationDemand,
        within: Duration,
    ) -> Result<Option<ReplicationReport>, CallError> {
        let token = self.next_token();
        let receiver = self.shared.replicas.expect(token)?;
        let _give_up = GiveUp { waiters: &self.shared.replicas, inbox: &self.inbox, token };
        self.inbox.send(MemberInput::AwaitReplicas {
            token,
            index,
            demand: Arc::new(demand),
            within_us: micros(within),
        })?;
        // The driver answers soon after that time at the latest.
        self.answer_within(within + self.request_timeout(), receiver).await
    }

    /// A view that contains everything acknowledged before this call, anywhere in the cluster.
    pub async fn linearizable_view(&self) -> Result<Arc<View>, CallError> {
        self.view_at(ReadLevel::Latest(ReadMode::Index)).await
    }

    /// The same without the keys.
    pub async fn linearizable_overview(&self) -> Result<Arc<Overview>, CallError> {
        self.overview_at(ReadLevel::Latest(ReadMode::Index)).await
    }

    pub async fn overview_at(&self, level: ReadLevel) -> Result<Arc<Overview>, CallError> {
        self.reach(level).await?;
        Ok(self.overview())
    }

    /// A view that is fresh enough for a read.
    pub async fn view_at(&self, level: ReadLevel) -> Result<Arc<View>, CallError> {
        self.reach(level).await?;
        Ok(self.view())
    }

    /// Waits until this member's state is fresh enough.
    async fn reach(&self, level: ReadLevel) -> Result<(), CallError> {
        if let ReadLevel::From { from } = level
            && self.overview().applied_index() >= from
        {
            return Ok(());
        }
        let began_us = clock::now().0;
        let _reading = self.shared.reading()?;
        let (sender, receiver) = oneshot::channel();
        self.inbox.send(DriverInput::Read { level, sender })?;
        self.answer(receiver).await?;
        if matches!(level, ReadLevel::Latest(_)) {
            self.shared.current_at_us.fetch_max(began_us, Ordering::Release);
        }
        Ok(())
    }

    /// How often this member looks whether it can serve.
    pub fn probe_every(&self) -> Duration {
        let (shortest, longest) = PROBE_EVERY;
        self.shared.election_timeout.clamp(shortest, longest)
    }

    /// What the cluster has agreed on: this member's state, with everything that was committed two probes ago. A member that has just started,
    /// or that was frozen, asks first, or its clients would be served by settings of long ago.
    pub async fn current_overview(&self) -> Result<Arc<Overview>, CallError> {
        let at_us = self.shared.current_at_us.load(Ordering::Acquire);
        if at_us == 0 || clock::now().0 > at_us + 2 * micros(self.probe_every()) {
            return self.linearizable_overview().await;
        }
        Ok(self.overview())
    }

    /// The newest applied state of this member; may be behind the cluster. While it is held, writes cost more.
    pub fn view(&self) -> Arc<View> {
        self.shared.state.view()
    }

    /// The same without the keys. Waits for nobody.
    pub fn overview(&self) -> Arc<Overview> {
        self.shared.state.overview()
    }

    pub fn status(&self) -> Arc<NodeStatus> {
        self.shared.status.load_full()
    }

    /// A membership change, compared with `expect`. Any member takes it and asks the leader.
    pub async fn change(&self, expect: Option<ConfigId>, change: Change) -> Result<ConfigId, CallError> {
        self.change_after_registers(expect, change).await
    }

    pub(crate) async fn change_now(&self, expect: Option<ConfigId>, change: Change) -> Result<ConfigId, CallError> {
        let (sender, receiver) = oneshot::channel();
        self.inbox.send(DriverInput::Change { expect, change, sender })?;
        self.answer(receiver).await
    }

    /// Hands leadership to `to`. Only the leader takes it.
    pub async fn transfer(&self, to: MemberId) -> Result<(), CallError> {
        let (sender, receiver) = oneshot::channel();
        self.inbox.send(DriverInput::Transfer { to, sender })?;
        self.answer(receiver).await
    }

    /// Durably notes that the operator has recorded this cluster as bootstrapped; clients are served from then on.
    pub async fn activate(&self) -> Result<(), CallError> {
        if !self.status().is_activated {
            let file = self.shared.activated.clone();
            let noted = tokio::task::spawn_blocking(move || write_durably(&file, b"activated\n"));
            let noted = noted.await.unwrap_or_else(|panic| Err(std::io::Error::other(panic)));
            noted.map_err(|error| CallError::NotNoted(error.to_string()))?;
        }
        let (sender, receiver) = oneshot::channel();
        self.inbox.send(DriverInput::Activate { sender })?;
        self.answer(receiver).await
    }

    /// Every batch of events applied from now on, in order. A subscriber that lags too far is told and reads history.
    pub fn applied_events(&self) -> broadcast::Receiver<Arc<EventBatch>> {
        self.shared.events.subscribe()
    }

    /// The number of each transaction whose record changes from now on.
    pub(crate) fn transaction_news(&self) -> broadcast::Receiver<TransactionNews> {
        self.shared.transactions.subscribe()
    }

    /// The term in which this member leads and has applied its own first entry, by its own word.
    pub(crate) fn term_led(&self) -> Option<Term> {
        let raft = &self.status().raft;
        let is_ready = raft.noop_index.is_some_and(|at| self.overview().applied_index() >= at);
        (raft.role == RoleName::Leader && is_ready).then_some(raft.term)
    }

    /// The driver ends every request in time, and says what is certain. Who hears nothing all the same has a driver that hangs.
    async fn answer<T>(&self, receiver: Answered<T>) -> Result<T, CallError> {
        self.answer_within(self.request_timeout(), receiver).await
    }

    async fn answer_within<T>(&self, limit: Duration, receiver: Answered<T>) -> Result<T, CallError> {
        match tokio::time::timeout(limit + DRIVER_LATE, receiver).await {
            Ok(Ok(answer)) => answer,
            // The driver dropped the sender: it is ending.
            Ok(Err(_)) => Err(CallError::Stopped),
            Err(_) => Err(CallError::Timeout),
        }
    }
}
