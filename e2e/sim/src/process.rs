//! A simulated process, which routes inputs and effects between the production member, its log and its state machine.
//!
//! Like the node's driver, it follows the contract of `quorate_member::io`: effects run in order, a message that
//! depends on a write is sent once the write is durable, at most one flush is in flight, and a failed flush terminates
//! the process. All decisions about requests are left to the member.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_datadir::checkpoints::Staged;
use quorate_datadir::files::MemberFiles;
use quorate_datadir::versions;
use quorate_datadir::vote_promise::VotePromise;
use quorate_log::{Boot, DiskDirectory, ErrorVerdict, Log, LogError};
use quorate_member::checkpointing::LogBacklog;
use quorate_member::sizing::LogBytes;
use quorate_member::volume::VolumeUse;
use quorate_member::{CallError, ForwardRefusal, Lessor, MemberEffect, MemberInput, PeerMessage, ReadLevel};
use quorate_raft::RoleName;
use quorate_raft::io::{Effect, RaftEvent};
use quorate_raft::types::{ConfigId, Entry, Index, MemberId, Membership, Payload, Record, Term, Time, Token, WriteSeq};
use quorate_raft::wire::Msg;
use quorate_register::DurableCopy;
use quorate_state::ClusterVersion;

use crate::checkpoints::CheckpointWriter;
use crate::clients::Ticket;
use crate::feeding::Fed;
use crate::locks::LeaderQuery;
use crate::machine::SimMachine;
use crate::net::{self, Damaged, Remembered};
use crate::old_messages::RiskyMoment;
use crate::oracle::{Oracle, SimViolation, hold};
use crate::recorded_ends::EndsSample;
use crate::threads::DiskWork;
use crate::watch::{self, Watch};
use crate::world::{World, WorldEvent};

/// Delay before a connection retransmits a lost message.
const RESEND_US: (u64, u64) = (20_000, 300_000);

/// A flush that takes longer than this counts as a disk stall.
const STALL_US: u64 = 500_000;
/// Delay before retrying a batch that failed because the disk was full.
const NOSPACE_RETRY_US: u64 = 50_000;
/// The in-memory log is compared with the disk once in this many flushes.
const COMPARE_EVERY: u64 = 16;
/// The log performs its background work once in this many flushes, on average.
const TEND_EVERY: u64 = 12;
/// One in this many messages is encoded and decoded to test the codec.
const CODEC_EVERY: u64 = 8;

/// The kind of request that a token identifies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenPurpose {
    Write(Ticket),
    /// A read. The index is the cluster-wide commit index at the time of the request, or `None` if the read may return
    /// stale data.
    Read(Ticket, Option<Index>),
    /// The grant of a client's session lease.
    Session(u64),
    /// The grant of a lock client's lease. The fields are the lease ID and the time before which the lease must not
    /// expire if the grant succeeds.
    Lease(i64, u64),
    /// A read for this query, with its [`World::min_read_index`].
    Leader(LeaderQuery, Option<Index>),
    /// A log entry that records the remaining TTLs of leases, or that renews a lease.
    Remainders,
    Compaction,
    RegisterEpoch,
    /// A call from another cluster, with its call number.
    Transaction(u64),
    /// The log entry that stages the pending write with this token. A later entry commits the write or rolls it back.
    Kept(Token),
    /// A query for the members that hold this entry.
    Replication(Index),
    Change,
    Transfer,
}

/// The volatile state of a member, which is lost in a crash.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) starting_point: quorate_member::bootstrap_check::StartingPoint,
    pub(crate) member: quorate_member::Member,
    /// Identifies this boot of the data directory.
    pub(crate) boot: Boot,
    /// For each peer, the process start (`Boot`) from which this member accepts messages.
    pub(crate) admitted: BTreeMap<MemberId, Boot>,
    pub(crate) log: Log<DiskDirectory>,
    pub(crate) files: Arc<MemberFiles>,
    pub(crate) promise: VotePromise,
    /// `None` if the member has lost its registers.
    pub(crate) registers: Option<DurableCopy<DiskDirectory>>,
    /// The thread whose disk call hangs, and until when.
    pub(crate) hang: Option<(DiskWork, u64)>,
    pub(crate) ends_sample: Option<EndsSample>,
    /// When the next check of the directory is due.
    pub(crate) check_at: u64,
    /// Whether the last check found damage in the log.
    pub(crate) had_log_damage: bool,
    /// The numbers of the first and the latest snapshot stream that this process has accepted.
    pub(crate) first_stream: Option<u64>,
    pub(crate) last_stream: u64,
    pub(crate) machine: SimMachine,
    pub(crate) watch: Watch,
    /// The term at the applied index. Snapshots record this term together with `applied_config`.
    pub(crate) applied_term: Term,
    pub(crate) applied_config: (ConfigId, Membership),
    pub(crate) to_apply: VecDeque<Entry>,
    pub(crate) is_applying: bool,
    pub(crate) to_write: VecDeque<(WriteSeq, Record)>,
    pub(crate) flushing: Option<Vec<(WriteSeq, Record)>>,
    pub(crate) flush_number: u64,
    pub(crate) written: WriteSeq,
    /// The sequence number of the last log write that this process made as leader.
    pub(crate) led_upto: WriteSeq,
    pub(crate) held: VecDeque<(WriteSeq, MemberId, Msg)>,
    pub(crate) staged: Option<Staged>,
    /// When this process became leader, or when the set of voters last changed under its leadership.
    pub(crate) led_since: Option<u64>,
    /// When the simulator first saw that the volume was nearly full.
    pub(crate) low_since: Option<u64>,
    /// The last measurement of the volume.
    pub(crate) volume: VolumeUse,
    /// Whether a check is scheduled for the end of the leader lease.
    pub(crate) watches_lease: bool,
    pub(crate) installing: Option<Staged>,
    pub backlog: LogBacklog,
    pub(crate) checkpoints: CheckpointWriter,
    /// The highest clock reading so far. If the clock jumps back, the process keeps using this value until the clock
    /// catches up.
    pub(crate) latest: Time,
    /// When the last pause of this process ended. Requests do not time out during a pause.
    pub(crate) resumed_at: u64,
    /// The longest time by which this process has extended its request timeouts.
    pub(crate) extension_us: u64,
    /// The index of the checkpoint that was current when the in-memory log first exceeded its size limit.
    pub(crate) over_since: Option<Index>,
    /// Whether a snapshot transfer started since the last check of the bounds.
    pub(crate) has_sent_snapshot: bool,
    pub(crate) fed: BTreeMap<MemberId, Fed>,
    pub(crate) next_wake: Option<u64>,
    /// Outstanding requests, with their start times.
    pub(crate) asked: BTreeMap<Token, (u64, TokenPurpose)>,
    /// Requests that their senders have abandoned. A slow driver may still answer such a request before it processes
    /// the cancellation.
    pub(crate) given_up: BTreeSet<Token>,
    pub(crate) reads_ready: Vec<(Index, Ticket)>,
    /// The index of the first linearizable read of this process.
    pub(crate) first_read_index: Option<Index>,
    /// Queries for which a quorum has confirmed the leader.
    pub(crate) queries_ready: Vec<(Index, LeaderQuery)>,
    /// The reads whose index another leader has confirmed. They can wait for that entry until this member leads.
    pub(crate) reads_confirmed_by_peer: BTreeSet<Token>,
    pub(crate) lessor: Lessor,
}

impl Process {
    /// Whether a linearizable read has completed since the process started.
    pub(crate) fn has_read_latest(&self) -> bool {
        self.first_read_index.is_some_and(|index| index <= self.machine.applied())
    }

    /// Records a new cluster version. A failure is not fatal, because the version is also in the log.
    pub(crate) fn keep_version(&self, agreed: ClusterVersion, before: ClusterVersion) {
        if agreed > before {
            let _ = versions::keep(&self.files.small.cluster_version, agreed);
        }
    }
}

impl World {
    /// Returns the index that a linearizable read must reflect if it starts now, which is the cluster-wide commit
    /// index. Returns `None` for a weaker read.
    pub(crate) fn min_read_index(&self, level: ReadLevel) -> Option<Index> {
        matches!(level, ReadLevel::Latest(_)).then_some(self.oracle.committed.len() as Index)
    }

    /// Registers an outstanding request.
    pub(crate) fn ask(&mut self, id: MemberId, token: Token, asked: TokenPurpose) {
        let now = self.now;
        self.say(|| format!("{id} is asked {token:?} for {asked:?}"));
        if let Some(process) = self.process(id) {
            process.asked.insert(token, (now, asked));
        }
    }

    pub(crate) fn wake(&mut self, id: MemberId, life: u64) -> Result<(), SimViolation> {
        let now = self.now;
        let Some(member) = self.members.get_mut(&id).filter(|m| m.life == life) else { return Ok(()) };
        let clock = member.clock;
        let Some(process) = member.process.as_mut() else { return Ok(()) };
        // Ignore a superseded wakeup. Handling it would schedule another wakeup, and such duplicates would continue
        // indefinitely.
        if process.next_wake.is_some_and(|planned| planned > now) {
            return Ok(());
        }
        process.next_wake = None;
        if process.member.deadline() <= clock.read(now) {
            self.input(id, MemberInput::Tick)
        } else {
            self.plan_wake(id);
            Ok(())
        }
    }

    pub(crate) fn plan_wake(&mut self, id: MemberId) {
        let now = self.now;
        let Some(member) = self.members.get_mut(&id) else { return };
        let (clock, life) = (member.clock, member.life);
        let Some(process) = member.process.as_mut() else { return };
        let due = clock.world_at(process.member.deadline(), now).max(now + 1);
        if process.next_wake.is_none_or(|planned| planned > due) {
            process.next_wake = Some(due);
            self.at(due, WorldEvent::Wake { member: id, life });
        }
    }

    /// Passes one input to the member and executes the resulting effects.
    pub fn input(&mut self, id: MemberId, input: MemberInput) -> Result<(), SimViolation> {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let now = self.now;
            let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
            let time = member.clock.read(now);
            let Some(process) = member.process.as_mut() else { return Ok(()) };
            let mut effects = Vec::new();
            process.latest = process.latest.max(time);
            let latest = process.latest;
            process.watch.before(time, latest, &input, process.member.node());
            let is_tick = matches!(input, MemberInput::Tick);
            if is_tick {
                // Check the leader lease before delivering the tick, because a read that arrives at this instant would
                // be handled before the tick.
                self.check_lease(id)?;
            }
            if matches!(input, MemberInput::Read { .. }) && self.is_deposed(id) {
                self.replay_at(id, RiskyMoment::ReadsWhileDeposed);
            }
            let Some(process) = self.process(id) else { return Ok(()) };
            process.member.step(time, input, &mut effects);
            let deadline = process.member.deadline();
            let exits = effects.iter().any(|effect| matches!(effect, MemberEffect::End));
            hold!(
                !is_tick || exits || deadline > time,
                "I17 {id} would spin: its deadline is {deadline:?} after a tick at {time:?}; {:?}",
                process.member.node().status()
            );
            let steps = process.member.trace.take();
            let follower_effects =
                steps.iter().filter(|step| step.after.role != RoleName::Leader).flat_map(|step| &step.effects);
            for effect in follower_effects {
                if let Effect::ReadAt { token, .. } = effect {
                    process.reads_confirmed_by_peer.insert(*token);
                }
            }
            for step in steps {
                self.refinement.step(&step, &|id| self.members[&id].time(now))?;
            }
            for effect in effects {
                self.effect(id, effect, &mut inputs)?;
            }
            if let Some(process) = self.process(id) {
                process.watch.after(latest, process.member.node())?;
            }
            if exits {
                return self.stop(id, false).map(drop);
            }
        }
        self.maybe_checkpoint(id);
        self.start_flush(id);
        self.watch_lease(id);
        self.plan_wake(id);
        Ok(())
    }

    fn effect(
        &mut self,
        id: MemberId,
        effect: MemberEffect,
        inputs: &mut VecDeque<MemberInput>,
    ) -> Result<(), SimViolation> {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let persisted = member.storage.checkpoint_index;
        let Some(process) = member.process.as_mut() else { return Ok(()) };
        match effect {
            MemberEffect::Write { seq, record } => {
                if let Record::SnapshotMark(meta) = &record {
                    hold!(
                        meta.index <= persisted,
                        "I1 {id} compacts its log up to index {}, but its checkpoint is only at index {persisted}",
                        meta.index
                    );
                }
                if matches!(record, Record::TruncateTo(_)) {
                    process.watch.truncated(process.member.node())?;
                }
                let is_leader = process.member.node().is_leader();
                if is_leader {
                    process.led_upto = seq;
                }
                process.to_write.push_back((seq, record.clone()));
                if matches!(record, Record::TruncateTo(_)) {
                    self.replay_at(id, RiskyMoment::LosesEntries);
                }
                if let (true, Record::Append(entries)) = (is_leader, &record) {
                    self.check_growth(id, entries)?;
                }
            }
            MemberEffect::Send { to, msg, after } => {
                process.watch.emitted(process.latest, to, &msg, process.member.node())?;
                if let Some(seq) = after.filter(|seq| *seq > process.written) {
                    process.held.push_back((seq, to, msg));
                } else if !self.send(id, to, msg)? {
                    inputs.push_back(MemberInput::Dropped { to });
                }
            }
            MemberEffect::Commit { entries } => self.commit(id, entries)?,
            MemberEffect::ReadAt { token, index } => self.read_at(id, token, index)?,
            MemberEffect::SendPeerMessage { to, message } => self.send_peer(id, to, message, inputs),
            MemberEffect::Changed { token, .. } => self.ended(id, token, "changes committed")?,
            MemberEffect::Transferred { token } => self.ended(id, token, "transfers done")?,
            MemberEffect::Replicated { token, report } => self.replicated(id, token, report)?,
            MemberEffect::Fail { token, error } => self.failed(id, token, &error)?,
            MemberEffect::Limits(_) | MemberEffect::DisconnectClients | MemberEffect::End => {}
            MemberEffect::SendSnapshot { to, term } => {
                if let Some(process) = self.members.get_mut(&id).and_then(|member| member.process.as_mut()) {
                    process.has_sent_snapshot = true;
                    process.fed.remove(&to);
                }
                if !self.send_snapshot(id, to, term) {
                    inputs.push_back(MemberInput::SnapshotSent { to, index: 0, ok: false });
                }
            }
            MemberEffect::Install { meta } => self.install(id, &meta)?,
            MemberEffect::Event(event) => self.core_event(id, event)?,
        }
        Ok(())
    }

    fn core_event(&mut self, id: MemberId, event: RaftEvent) -> Result<(), SimViolation> {
        self.say(|| format!("{id} {event:?}"));
        let Some(member) = self.members.get(&id) else { return Ok(()) };
        let Some(process) = member.process.as_ref() else { return Ok(()) };
        let time = process.latest;
        match event {
            RaftEvent::BecameLeader { term } => {
                self.oracle.elected(process.member.node())?;
                self.oracle.leader(term, id)?;
                self.mix(term);
                self.count("elections");
                self.replay_at(id, RiskyMoment::Elected);
                let now = self.now;
                if let Some(process) = self.process(id) {
                    process.led_since = Some(now);
                }
                if self.shape.eager_changes && self.rng.chance(200) {
                    self.at(self.now + 50, WorldEvent::Eager { member: id });
                }
            }
            RaftEvent::LeaderReady { term, noop_index, .. } => {
                let committed = usize::try_from(noop_index).ok().and_then(|at| self.oracle.committed.get(at - 1));
                hold!(
                    committed.is_some_and(|entry| entry.term == term),
                    "I6 {id} reports that it is ready to lead term {term}, but no entry of that term is committed"
                );
            }
            RaftEvent::ConfigActive { at, config } => {
                if process.member.node().is_leader() && at.term == process.member.node().term() {
                    hold!(
                        self.oracle.has_committed_in(at.term),
                        "I6 {id} changes the configuration before committing an entry of its term {}",
                        at.term
                    );
                    process.watch.config_appended(time, &config, process.member.node())?;
                }
                if at.index > 0 {
                    self.oracle.config_placed((at.index, at.term), &config);
                }
                if config.is_joint() && self.cuts_when_joint.take_if(|leader| *leader == id).is_some() {
                    self.cut_from_outgoing_voters(id, &config);
                }
                let now = self.now;
                if let Some(process) = self.process(id) {
                    process.led_since = process.led_since.map(|_| now);
                }
            }
            RaftEvent::Reverted { held, last_index } => {
                let is_true = member.lost.is_some() || member.is_corrupt || member.is_lying || member.forgot.is_some();
                hold!(
                    is_true,
                    "I1 {id} is falsely reported to have lost entries: its log ends at entry {last_index}, and it acknowledged entry {held}"
                );
                self.count("reverted member stopped");
                self.at(self.now, WorldEvent::Halt { member: id });
            }
            RaftEvent::BecamePreCandidate { .. } => self.give_up_forgetful(),
            RaftEvent::BecameCandidate { .. } => {
                self.give_up_forgetful();
                self.replay_at(id, RiskyMoment::Campaigns);
            }
            RaftEvent::Removed { .. } => self.count("members notified of their removal"),
            _ => {}
        }
        Ok(())
    }

    /// Sends a Raft message. Returns false if the message was dropped and the sender must be notified of that.
    fn send(&mut self, from: MemberId, to: MemberId, msg: Msg) -> Result<bool, SimViolation> {
        let member = &self.members[&from];
        if let Some(process) = &member.process {
            watch::leaves(from, to, &msg, process.member.node(), &member.durable)?;
        }
        let Some(boot) = member.process.as_ref().map(|process| process.boot) else { return Ok(true) };
        self.check_fed(from, to, &msg)?;
        if self.rng.below(CODEC_EVERY) == 0 {
            let read = net::unframe(&net::framed(&msg));
            hold!(read.as_ref() == Some(&msg), "I13 {msg:?} is read back as {read:?}");
        }
        if self.net.is_damaging() && !self.net.is_cut(from, to, self.now) {
            return self.damaged(from, to, &msg).map(|()| true);
        }
        self.net.remember(from, to, &msg);
        self.old_messages.keep(from, to, &msg);
        if matches!(msg, Msg::ReadIndex { .. }) {
            self.replay_at(from, RiskyMoment::RequestsReadIndex);
        }
        for delay in self.net.deliveries(from, to, self.now) {
            let arrival = match append_bytes(&msg) {
                Some(_) if self.net.is_blocked(from, to) => continue,
                Some(bytes) => self.net.carry((from, to), bytes, self.now, delay),
                None => Some(self.now + delay),
            };
            let Some(arrival) = arrival else {
                self.count("append dropped from a full queue");
                // Reset the resend tracking for this follower, because the leader may legitimately resend the dropped
                // entries.
                self.process(from).and_then(|process| process.fed.remove(&to));
                return Ok(false);
            };
            self.at(arrival, WorldEvent::Deliver { from, to, boot, msg: msg.clone() });
        }
        Ok(true)
    }

    /// Sends a non-Raft message to a peer. The message arrives at most once, after an arbitrary delay. Only some send
    /// failures are reported to the sender.
    fn send_peer(&mut self, from: MemberId, to: MemberId, message: PeerMessage, inputs: &mut VecDeque<MemberInput>) {
        let Some(boot) = self.process(from).map(|process| process.boot) else { return };
        let kind = match message {
            PeerMessage::Forward { .. } => "forwarded writes",
            PeerMessage::ForwardRefused { .. } => "refused forwards",
            _ => "other words between members",
        };
        self.count(kind);
        if matches!(message, PeerMessage::Forward { .. }) && self.net.is_blocked(from, to) {
            return;
        }
        let is_cut = self.net.is_cut(from, to, self.now);
        match self.net.deliveries(from, to, self.now).first() {
            Some(delay) => self.at(self.now + delay, WorldEvent::Peer { from, to, boot, message }),
            None if !is_cut => {
                // The message was lost but the link is up, so the connection retransmits it after a delay.
                let delay = self.rng.between(RESEND_US.0, RESEND_US.1);
                self.at(self.now + delay, WorldEvent::Peer { from, to, boot, message });
            }
            None => {
                if let PeerMessage::Forward { number, term, .. } = message
                    && self.rng.chance(500)
                {
                    let refusal = ForwardRefusal::NotLeading;
                    let message = PeerMessage::ForwardRefused { number, term, refusal };
                    inputs.push_back(MemberInput::Peer { from: to, message });
                }
            }
        }
    }

    /// Corrupts a frame in transit. The receiver must reject the frame, after which it resets the connection.
    fn damaged(&mut self, from: MemberId, to: MemberId, msg: &Msg) -> Result<(), SimViolation> {
        let (damaged, read) = self.net.damage(msg, false);
        hold!(damaged != Damaged::Accepted, "I13 {to} decodes a corrupted frame of {msg:?} as {read:?}");
        self.count("corrupted frame");
        // Without the checksum the decoder may return anything, but it must not panic.
        let _ = self.net.damage(msg, true);
        let delay = self.rng.between(100, 1_000);
        self.at(self.now + delay, WorldEvent::PeerGone { member: to, peer: from });
        Ok(())
    }

    /// Delivers previously sent messages again.
    pub fn replay(&mut self, count: u64) {
        for old in self.net.replay(count) {
            let Some(receiver) = self.process(old.to) else { continue };
            let is_old_term = old.msg.term() < receiver.member.node().term();
            let delay = self.rng.between(100, 5_000);
            if self.deliver_again(old, delay) {
                self.count(if is_old_term { "replay of an old term" } else { "replay" });
            }
        }
    }

    /// Delivers a message as if its sender's current process had sent it. Returns false if the sender is down.
    pub(crate) fn deliver_again(&mut self, Remembered { from, to, msg }: Remembered, delay: u64) -> bool {
        let Some(boot) = self.process(from).map(|sender| sender.boot) else { return false };
        self.note_replay(to, &msg);
        self.at(self.now + delay, WorldEvent::Deliver { from, to, boot, msg });
        true
    }

    // Committing and applying entries.

    fn commit(&mut self, id: MemberId, entries: Vec<Entry>) -> Result<(), SimViolation> {
        let term = self.process(id).map_or(0, |process| process.member.node().term());
        for entry in &entries {
            if self.oracle.commit(id, term, entry)? {
                self.check_quorum(id, entry)?;
            }
            self.mix(entry.index ^ entry.term << 32);
        }
        let (low, high) = self.shape.apply_us;
        let wait = if high == 0 { 0 } else { self.rng.between(low, high) };
        let now = self.now;
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let life = member.life;
        let Some(process) = member.process.as_mut() else { return Ok(()) };
        if let Some(last) = entries.last() {
            process.watch.committed((last.index, last.term), process.member.node())?;
        }
        process.to_apply.extend(entries);
        if !process.is_applying {
            process.is_applying = true;
            self.at(now + wait, WorldEvent::Apply { member: id, life });
        }
        Ok(())
    }

    /// Applies all queued entries, as the apply thread does.
    pub(crate) fn apply(&mut self, id: MemberId, life: u64) -> Result<(), SimViolation> {
        let Some(process) = self.alive(id, life) else { return Ok(()) };
        process.is_applying = false;
        let entries: Vec<Entry> = process.to_apply.drain(..).collect();
        let (mut has_applied, mut answered, mut written) = (false, Vec::new(), Vec::new());
        for entry in entries {
            let process = self.alive(id, life).expect("it runs");
            if entry.index <= process.machine.applied() {
                continue;
            }
            let version = process.machine.version();
            let done = process.machine.apply(&entry);
            process.keep_version(process.machine.version(), version);
            process.checkpoints.changes.extend(done.iter().flat_map(|done| done.versions()));
            process.applied_term = entry.term;
            if let Payload::Config(config) = &entry.payload {
                let at = ConfigId { incarnation: 1, term: entry.term, index: entry.index };
                process.applied_config = (at, config.clone());
            }
            has_applied = true;
            let hash = process.machine.hash();
            self.oracle.applied(id, entry.index, hash)?;
            self.mix(hash);
            if let Some(done) = done {
                self.watch_events(id, life, &done);
                if done.origin == id {
                    answered.push(done.token);
                    written.push(entry.index);
                    self.answer_write(id, done)?;
                }
            }
        }
        let overview = self.alive(id, life).filter(|_| has_applied).map(|process| process.machine.reader().overview());
        self.note_applied(id);
        self.answer_reads(id)?;
        let Some(overview) = overview else { return Ok(()) };
        self.input(id, MemberInput::Applied { overview, answered })?;
        self.ask_replication(id, written)
    }

    pub(crate) fn note_applied(&mut self, id: MemberId) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let applied = member.process.as_ref().map_or(0, |process| process.machine.applied());
        member.highest_applied = member.highest_applied.max(applied);
    }

    /// Checks that a committed entry is durable on a quorum. The check runs when the first member reports the entry as
    /// committed.
    fn check_quorum(&mut self, id: MemberId, entry: &Entry) -> Result<(), SimViolation> {
        let Some(process) = self.members.get(&id).and_then(|m| m.process.as_ref()) else { return Ok(()) };
        hold!(
            process.watch.leads(process.member.node()),
            "I5 {id} is not the leader, but is the first to report entry {} of term {} as committed",
            entry.index,
            entry.term
        );
        let config = self.oracle.newest_config(process.member.node());
        let holders =
            self.members.iter().filter(|(_, m)| m.holds(entry.index, entry.term)).map(|(id, _)| *id).collect();
        Oracle::on_a_quorum(entry, config, &holders)
    }

    // Disk writes and flushes.

    pub(crate) fn start_flush(&mut self, id: MemberId) {
        let (low, high) = self.shape.flush_us;
        let Some(member) = self.members.get_mut(&id) else { return };
        let slowness = member.disk_slowness;
        let Some(process) = member.process.as_mut() else { return };
        if process.flushing.is_some() || process.to_write.is_empty() {
            return;
        }
        process.flushing = Some(process.to_write.drain(..).collect());
        process.flush_number += 1;
        let took = self.rng.between(low, high) * slowness;
        self.plan_flush_end(id, took);
    }

    /// Ends a disk stall.
    pub fn end_stall(&mut self, id: MemberId) {
        if let Some(member) = self.members.get_mut(&id) {
            member.disk_slowness = 1;
            if member.process.as_ref().is_some_and(|process| process.flushing.is_some()) {
                self.plan_flush_end(id, 1_000);
            }
        }
    }

    fn plan_flush_end(&mut self, id: MemberId, took: u64) {
        let now = self.now;
        let member = &self.members[&id];
        let life = member.life;
        let Some(process) = member.process.as_ref() else { return };
        let flush = process.flush_number;
        self.at(now + took, WorldEvent::Flushed { member: id, life, flush });
        if took > STALL_US {
            self.count("disk stall");
        }
    }

    pub(crate) fn flushed(&mut self, id: MemberId, life: u64, flush: u64) -> Result<(), SimViolation> {
        let Some(member) = self.members.get_mut(&id).filter(|m| m.life == life) else { return Ok(()) };
        let Some(process) = member.process.as_mut().filter(|p| p.flush_number == flush) else { return Ok(()) };
        let Some(batch) = process.flushing.take() else { return Ok(()) };
        let consumed_bytes = process.log.consumed_bytes();
        if let Err(error) = process.log.append(&batch) {
            process.flushing = Some(batch);
            return match error.verdict() {
                ErrorVerdict::Retry => {
                    self.count("disk full");
                    self.plan_flush_end(id, NOSPACE_RETRY_US);
                    Ok(())
                }
                ErrorVerdict::Reject | ErrorVerdict::Halt => self.log_failed(id, &error),
            };
        }
        let upto = batch.last().expect("a batch is not empty").0;
        process.written = upto;
        let _ = process.files.ends.log.publish(process.log.durable_end());
        let bytes =
            LogBytes::of_batch(batch.iter().map(|(_, record)| record), process.log.consumed_bytes() - consumed_bytes);
        process.backlog.append(process.log.last_index(), bytes);
        self.refinement.flushed(id, upto)?;
        for (_, record) in &batch {
            let before = member.durable.term_at(member.durable.last_index());
            member.durable.follow(id, record)?;
            match record {
                Record::Append(entries) => {
                    let mut before = before;
                    for entry in entries {
                        self.oracle.stored(id, entry, before)?;
                        before = Some(entry.term);
                    }
                }
                Record::HardState(hard) if member.lost.is_none() => self.oracle.voted(id, hard),
                Record::HardState(_) => {}
                Record::TruncateTo(_) | Record::SnapshotMark(_) => {}
            }
        }
        if process.flush_number % COMPARE_EVERY == 0 && process.to_write.is_empty() {
            member.durable.check_memory(id, process.member.node())?;
        }
        let ready = process.held.iter().take_while(|(seq, _, _)| *seq <= upto).count();
        let released: Vec<_> = process.held.drain(..ready).collect();
        for (_, to, msg) in released {
            self.send(id, to, msg)?;
        }
        if self.members.get(&id).is_some_and(|m| m.is_lying && m.storage.disk.has_false_flushes()) {
            return self.lie_shows(id);
        }
        self.tend_log(id)?;
        if self.process(id).is_some_and(|process| process.volume.is_low()) {
            self.measure_space(id)?;
        }
        self.input(id, MemberInput::Written { upto })
    }

    /// Occasionally runs the log thread's background work.
    fn tend_log(&mut self, id: MemberId) -> Result<(), SimViolation> {
        let draw = self.rng.below(TEND_EVERY);
        let Some(process) = self.process(id) else { return Ok(()) };
        let done = match draw {
            0 => process.log.do_background_work().map(|_| ()),
            1 => process.log.prepare_next_segment(),
            _ => Ok(()),
        };
        match done {
            Ok(()) => Ok(()),
            Err(error) => self.log_failed(id, &error),
        }
    }

    /// Terminates the process after an error of its log.
    pub(crate) fn log_failed(&mut self, id: MemberId, error: &LogError) -> Result<(), SimViolation> {
        let storage = &self.members[&id].storage;
        self.say(|| format!("the log of {id} fails: {error}"));
        match error {
            _ if storage.disk.is_crashed() => self.end_if_crashed(id),
            LogError::Vanished { .. } if storage.was_damaged => self.exit_after_failure(id, "vanished log file"),
            LogError::Io { operation, source, .. } => {
                // A full disk must not be fatal: space for essential records is reserved, and other writes wait.
                hold!(!quorate_log::is_shortage(source), "I18 {id} exits because its disk is full: {error}");
                self.exit_after_failure(id, if *operation == "writing" { "write error" } else { "fsync error" })
            }
            _ => Err(SimViolation(format!("I1 the log of {id} rejects a write from the Raft node: {error}"))),
        }
    }

    /// Terminates the process after a disk error of this class. The machine keeps running, unless it has crashed.
    pub(crate) fn exit_after_failure(&mut self, id: MemberId, class: &'static str) -> Result<(), SimViolation> {
        if self.members[&id].storage.disk.is_crashed() {
            return self.end_if_crashed(id);
        }
        let back = self.rng.between(1_000, 2_000_000);
        self.schedule_restart(id, back);
        self.count(class);
        self.input(id, MemberInput::WriteFailed)?;
        self.crash(id, false)
    }

    // Request outcomes.

    fn read_at(&mut self, id: MemberId, token: Token, index: Index) -> Result<(), SimViolation> {
        let Some(process) = self.process(id) else { return Ok(()) };
        let term = process.member.node().term();
        let is_leader = process.member.node().is_leader();
        let is_confirmed_by_peer = process.reads_confirmed_by_peer.remove(&token);
        let committed = match process.asked.remove(&token) {
            Some((_, TokenPurpose::Read(ticket, committed))) => {
                process.reads_ready.push((index, ticket));
                let Some(committed) = committed else { return self.answer_reads(id) };
                process.first_read_index.get_or_insert(index);
                committed
            }
            Some((_, TokenPurpose::Leader(word, committed))) => {
                process.queries_ready.push((index, word));
                committed.unwrap_or(0)
            }
            _ => 0,
        };
        hold!(
            index >= committed,
            "I2 {id} reads at index {index} in term {term}, but entry {committed} was committed before the request"
        );
        if is_leader {
            self.check_lease(id)?;
        }
        hold!(
            !is_leader || is_confirmed_by_peer || self.oracle.has_committed_in(term),
            "I2 {id} answers a read in term {term} before any entry of that term is committed"
        );
        self.answer_reads(id)
    }

    /// Schedules a check just before the leader lease expires, when a violation is most likely.
    fn watch_lease(&mut self, id: MemberId) {
        let now = self.now;
        if self.shape.leases.is_none() {
            return;
        }
        let Some(member) = self.members.get_mut(&id) else { return };
        let (clock, life) = (member.clock, member.life);
        let Some(process) = member.process.as_mut().filter(|p| p.member.node().is_leader() && !p.watches_lease) else {
            return;
        };
        let until = process.member.node().status().lease_until.filter(|until| *until > process.latest);
        if let Some(until) = until.filter(|until| until.0 < u64::MAX) {
            process.watches_lease = true;
            self.at(clock.world_before(until, now).max(now + 1), WorldEvent::LeaseEnds { member: id, life });
        }
    }

    pub(crate) fn lease_ends(&mut self, id: MemberId, life: u64) -> Result<(), SimViolation> {
        let now = self.now;
        let Some(member) = self.members.get_mut(&id).filter(|member| member.life == life) else { return Ok(()) };
        let time = member.clock.read(now);
        let Some(process) = member.process.as_mut() else { return Ok(()) };
        process.watches_lease = false;
        process.latest = process.latest.max(time);
        let status = process.member.node().status();
        self.refinement.check_lease(&status, &|id| self.members[&id].time(now))?;
        self.check_lease(id)?;
        self.watch_lease(id);
        Ok(())
    }

    /// I7: while a leader lease is valid, a majority of each voter set refuses to vote. Source: Ongaro's thesis §6.4.1.
    fn check_lease(&self, id: MemberId) -> Result<(), SimViolation> {
        let Some(process) = self.members.get(&id).and_then(|m| m.process.as_ref()) else { return Ok(()) };
        if self.shape.leases.is_none() || !process.member.node().is_leader() {
            return Ok(());
        }
        let status = process.member.node().status();
        if status.lease_until.is_none_or(|until| until <= process.latest) {
            return Ok(());
        }
        let refuses = |voter: &&MemberId| {
            let Some(member) = self.members.get(voter) else { return false };
            let now = member.clock.read(self.now);
            **voter == id || member.process.as_ref().is_none_or(|p| p.watch.refuses_votes(now.max(p.latest)))
        };
        let config = &status.newest_config.config;
        for voters in [&config.voters, &config.voters_outgoing] {
            let count = voters.iter().filter(refuses).count();
            hold!(
                voters.is_empty() || count > voters.len() / 2,
                "I7 {id} holds a leader lease in term {}, but only {count} of {voters:?} would refuse to vote for another member",
                status.term
            );
        }
        Ok(())
    }

    /// Handles a completed membership change or leadership transfer.
    fn ended(&mut self, id: MemberId, token: Token, what: &'static str) -> Result<(), SimViolation> {
        hold!(!self.must_refuse.contains(&token), "I6 {id} accepted an invalid membership change: {token:?}");
        let asked = self.process(id).and_then(|process| process.asked.remove(&token));
        hold!(asked.is_some(), "I2 {id} answers {token:?} twice: {what}");
        self.count(what);
        Ok(())
    }

    /// Handles a failed request.
    fn failed(&mut self, id: MemberId, token: Token, error: &CallError) -> Result<(), SimViolation> {
        self.say(|| format!("{id} fails {token:?}: {error}"));
        let may_be_made = *error == CallError::Unknown && self.must_refuse.contains(&token);
        hold!(!may_be_made, "I6 {id} started an invalid membership change");
        if *error == CallError::NoSpace {
            self.count("growth refused");
        }
        let asked = self.process(id).and_then(|process| process.asked.remove(&token));
        let is_command = |asked: &TokenPurpose| match asked {
            TokenPurpose::Write(_)
            | TokenPurpose::Session(_)
            | TokenPurpose::Lease(..)
            | TokenPurpose::Remainders
            | TokenPurpose::Kept(_)
            | TokenPurpose::Transaction(_)
            | TokenPurpose::RegisterEpoch
            | TokenPurpose::Compaction => true,
            TokenPurpose::Read(..)
            | TokenPurpose::Replication(_)
            | TokenPurpose::Leader(..)
            | TokenPurpose::Change
            | TokenPurpose::Transfer => false,
        };
        if error.is_certain() && asked.as_ref().is_some_and(|(_, asked)| is_command(asked)) {
            self.oracle.refused(id, token)?;
        }
        match asked {
            Some((_, TokenPurpose::Write(ticket) | TokenPurpose::Read(ticket, _))) => self.client_failed(ticket, error),
            Some((_, TokenPurpose::Kept(write))) => self.not_kept(id, write, error),
            Some((
                _,
                TokenPurpose::Session(_)
                | TokenPurpose::Lease(..)
                | TokenPurpose::Leader(..)
                | TokenPurpose::Transaction(_)
                | TokenPurpose::RegisterEpoch
                | TokenPurpose::Replication(_),
            )) => {}
            Some((_, TokenPurpose::Compaction | TokenPurpose::Change | TokenPurpose::Transfer)) => {}
            Some((_, TokenPurpose::Remainders)) => drop(self.renewals.remove(&token)),
            None if self.process(id).is_some_and(|process| process.given_up.remove(&token)) => {}
            None => return Err(SimViolation(format!("I2 {id} answers {token:?} twice: {error}"))),
        }
        Ok(())
    }
}

/// The wire size of an append, or `None` for other messages.
fn append_bytes(msg: &Msg) -> Option<u64> {
    const HEAD: usize = 64;
    let Msg::Append { entries, .. } = msg else { return None };
    Some((HEAD + entries.iter().map(Entry::size_bytes).sum::<usize>()) as u64)
}
