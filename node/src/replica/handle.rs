//! What the services may ask of this member. Cheap to clone; knows no transport and no gRPC.
//!
//! Promise kept with the driver's [`quorate_member::Member`]: an `Ok` of [`Handle::propose`] means committed by a majority, applied on
//! this member, and answered by the machine. [`CallError::Unknown`] means it may or may not take effect; every other
//! error means it certainly did not.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use quorate_datadir::durable_file::write_durably;
use quorate_member::{MemberInput, ReadLevel, ReplicationDemand, ReplicationReport, encode_proposal};
use quorate_raft::RoleName;
use quorate_raft::io::{Change, ReadMode};
use quorate_raft::types::{ConfigId, Index, MemberId, Term, Token};
use quorate_state::{Applied, Command, Overview, PendingWrite, View};
use tokio::sync::{broadcast, oneshot};

use super::findings::AuditFindings;
use super::status::KeyChanges;
use super::waiters::{Answered, GiveUp};
use crate::mailbox::channels::DriverInput;
use crate::mailbox::inbox::Inbox;
use crate::replica::disk::{DiskHealth, Fullness};
use crate::system::clock;
use crate::system::durations::Durations;
use crate::system::memory::Memory;
use crate::transport::Traffic;

pub(crate) use super::shared::Shared;
pub use super::status::{Identity, NodeStatus};
pub(crate) use super::transaction_news::TransactionNews;
pub use crate::mailbox::channels::EventBatch;
pub use quorate_member::CallError;

/// Batches of watch events that a slow subscriber may lag behind before it must read history from a view.
pub const EVENT_BATCHES_BUFFERED: usize = 4096;
/// Requests end in the driver after the time they have; this long after it nobody waits for the driver any more.
const DRIVER_LATE: Duration = Duration::from_secs(1);

pub(crate) const INITIALIZATION_POLL: Duration = Duration::from_millis(20);
/// Of a member that can serve: an election timeout, within these bounds.
const PROBE_EVERY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));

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
        self.shared.incarnation_of(&self.overview())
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
            if self.shared.current_at_us.load(Ordering::Acquire) == 0 {
                self.initialized().await;
            }
            self.shared.current_at_us.fetch_max(began_us, Ordering::Release);
        }
        Ok(())
    }

    /// Waits, for a bounded time, until a new cluster has its version, its client URLs and its first register epoch.
    ///
    /// The first linearizable read after a start includes this wait, and so does [`Handle::current_overview`].
    pub(crate) async fn initialized(&self) {
        let mut initialized = self.shared.initialized.subscribe();
        let waited = tokio::time::timeout(self.leaderless_patience(), initialized.wait_for(|done| *done));
        // After a timeout, the request itself reports what is missing.
        let _ = Box::pin(waited).await;
    }

    /// Sleeps between two rounds of a background task. The pause is short while clients wait for initialization.
    pub(crate) async fn pause(&self, usual: Duration) {
        let is_initialized = *self.shared.initialized.borrow();
        tokio::time::sleep(if is_initialized { usual } else { INITIALIZATION_POLL }).await;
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
    /// A change that removes a voter must go through `registers::change_members` instead.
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
