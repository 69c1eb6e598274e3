//! Simulates crashes, restarts and pauses of members.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_datadir::start::OpenedDirectory;
use quorate_log::Boot;
use quorate_member::bootstrap_check::{LOOPBACK_WAIT_US, StartingPoint};
use quorate_member::checkpointing::LogBacklog;
use quorate_member::peers::REPORT_EVERY_US;
use quorate_member::{Lessor, Member, MemberInput, MemberSettings, OWN_TOKENS, RequestTimeouts};
use quorate_raft::Node;
use quorate_raft::types::{MemberId, SnapshotMeta, Time, WriteSeq};
use quorate_register::EpochRequest;

use crate::checkpoints::CheckpointWriter;
use crate::clients::Ticket;
use crate::disk_check;
use crate::late::Waiting;
use crate::machine::SimMachine;
use crate::old_messages::RiskyMoment;
use crate::oracle::SimViolation;
use crate::process::{Process, TokenPurpose};
use crate::recorded_ends::RENEW_US;
use crate::rng::Rng;
use crate::starting::{StartOutcome, StartedMember};
use crate::storage::Storage;
use crate::threads::DiskWork;
use crate::watch::Watch;
use crate::world::{SimMember, World, WorldEvent};

/// An injected crash happens within this many disk operations.
const WRITES_AHEAD: u64 = 24;
/// Approximate number of disk reads at startup: directory listings, file sizes and contents.
const READS_AT_START: u64 = 120;
/// The errno for an exceeded disk quota.
const EDQUOT: i32 = 122;
/// Approximate number of writes and flushes at startup.
const OPS_PER_START: u64 = 30;
/// The number of disk operations of a log append that rotates the segment, or of a small checkpoint.
const OPS_IN_FLIGHT: u64 = 10;

/// Request timeouts are shorter than the client timeout, so that most clients receive a response.
pub(crate) const TIME_ALLOWED: RequestTimeouts = RequestTimeouts { whole_us: 1_200_000, leaderless_us: 600_000 };

impl SimMember {
    /// Marks the member as permanently failed if it runs on a stale copy of its volume or on a truncated log. If such a
    /// member restarted often enough, its peers could no longer distinguish it from the original member. A lone
    /// impostor may restart, because its peers do not depend on its starts to recognize it.
    fn give_up_copy(&mut self) {
        self.is_dead |= (self.lost.is_some() && self.lone_impostor.is_none()) || self.forgot.is_some();
    }

    /// Resumes a paused process and its clock.
    fn wake_up(&mut self, now: u64) {
        self.paused = false;
        if let Some(rate) = self.rate_before.take() {
            self.clock.set_rate(now, rate);
        }
    }
}

impl Process {
    /// Creates a newly started process from its opened directory.
    fn started(
        (member, starting_point): (Member, StartingPoint),
        boot: Boot,
        StartedMember { opened: OpenedDirectory { files, log, .. }, promise, registers }: StartedMember,
        (meta, machine): (&SnapshotMeta, SimMachine),
        watch: Watch,
        time: Time,
    ) -> Process {
        files.snapshots.share_memory_with(machine.reader());
        Process {
            member,
            starting_point,
            boot,
            admitted: BTreeMap::new(),
            backlog: LogBacklog::default(),
            log,
            files,
            promise,
            registers,
            hang: None,
            ends_sample: None,
            check_at: 0,
            had_log_damage: false,
            first_stream: None,
            last_stream: 0,
            machine,
            watch,
            applied_term: meta.term,
            applied_config: (meta.config_at, meta.config.clone()),
            to_apply: VecDeque::new(),
            is_applying: false,
            to_write: VecDeque::new(),
            flushing: None,
            flush_number: 0,
            written: WriteSeq(0),
            led_upto: WriteSeq(0),
            held: VecDeque::new(),
            staged: None,
            led_since: None,
            low_since: None,
            volume: quorate_member::volume::VolumeUse::default(),
            watches_lease: false,
            installing: None,
            checkpoints: CheckpointWriter { since: meta.index, ..CheckpointWriter::default() },
            latest: time,
            resumed_at: 0,
            extension_us: 0,
            over_since: None,
            has_sent_snapshot: false,
            fed: BTreeMap::new(),
            next_wake: None,
            asked: BTreeMap::new(),
            given_up: BTreeSet::new(),
            reads_ready: Vec::new(),
            first_read_index: None,
            queries_ready: Vec::new(),
            reads_confirmed_by_peer: BTreeSet::new(),
            lessor: Lessor::default(),
        }
    }

    /// Ends the process. The work that its threads have in flight reaches the disk up to a random operation. None of it
    /// was acknowledged, so the results are ignored, and the next start determines what has survived.
    fn end(mut self, storage: &Storage, to_registers: &[EpochRequest], rng: &mut Rng) {
        storage.disk.crash_at(storage.disk.op_count() + 1 + rng.below(OPS_IN_FLIGHT));
        let first = rng.below(4);
        for thread in first..first + 4 {
            match thread % 4 {
                0 => drop(self.flushing.as_ref().map(|batch| self.log.append(batch))),
                1 => drop(self.registers.as_mut().map(|copy| copy.answer(to_registers))),
                2 => drop(self.installing.take().map(|staged| staged.adopt())),
                _ => self.interrupt_checkpoint(storage.sizing()),
            }
        }
        // A killed process runs no destructor that removes files.
        storage.disk.crash_now();
    }
}

impl World {
    /// Kills a process. If `power` is set, the machine also loses power, and unflushed writes may be lost. Otherwise
    /// those writes survive in the page cache.
    pub fn crash(&mut self, id: MemberId, power: bool) -> Result<(), SimViolation> {
        let now = self.now;
        self.check_answered(id)?;
        self.disturb();
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let Some(process) = member.process.take() else { return Ok(()) };
        member.life += 1;
        member.give_up_copy();
        member.wake_up(now);
        member.waiting = Waiting::default();
        member.is_behind = false;
        let was_lying = std::mem::take(&mut member.is_lying);
        if was_lying {
            // If the disk has been reporting flushes as complete without performing them, persist that data before the
            // crash. Recovery can detect a dropped flush only if the recorded end includes it,
            // which is not guaranteed here.
            member.storage.disk.persist_false_flushes();
        }
        member.storage.disk.fake_flushes_of(None);
        let under_way = process.flushing.clone().unwrap_or_default();
        let asked: Vec<TokenPurpose> = process.asked.values().map(|(_, asked)| *asked).collect();
        let tickets: Vec<Ticket> = process.reads_ready.iter().map(|(_, ticket)| *ticket).collect();
        let to_registers = self.registers.as_mut().map(|registers| registers.close(id)).unwrap_or_default();
        process.end(&member.storage, &to_registers, &mut self.rng);
        member.storage.go_down(power, &mut self.rng);
        member.under_way = under_way;
        self.say(|| format!("{id} {}", if power { "loses power" } else { "crashes" }));
        // Clients see their connections break, so the outcomes of their requests are unknown.
        for asked in asked {
            if let TokenPurpose::Write(ticket) | TokenPurpose::Read(ticket, _) = asked {
                self.client_unknown(ticket);
            }
        }
        for ticket in tickets {
            self.client_unknown(ticket);
        }
        // Peers see a connection reset, unless the link is cut or the machine lost power.
        for peer in self.up() {
            if !power && !self.net.is_cut(id, peer, self.now) {
                let delay = self.rng.between(100, 1_000);
                self.at(self.now + delay, WorldEvent::PeerGone { member: peer, peer: id });
            }
        }
        Ok(())
    }

    /// Stops a member permanently.
    pub(crate) fn halt(&mut self, id: MemberId) -> Result<(), SimViolation> {
        self.crash(id, false)?;
        if let Some(member) = self.members.get_mut(&id) {
            member.is_dead = true;
        }
        Ok(())
    }

    pub fn restart(&mut self, id: MemberId) -> Result<(), SimViolation> {
        let now = self.now;
        let (seed, nonce) = (self.rng.next_u64(), self.rng.next_u64());
        self.draw_settings(id);
        let mut cfg = self.cfg(id);
        let Some(mut started) = self.attempt_start(id, nonce)? else { return Ok(()) };
        self.check_loaded_state(id, &started)?;
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let (under_way, meta) = (std::mem::take(&mut member.under_way), started.checkpoint().clone());
        let is_impostor = member.lost.is_some() || member.forgot.is_some();
        if is_impostor {
            // Reset the expected durable records, because the volume was replaced.
            let found = started.opened.recovered.clone();
            member.durable =
                crate::oracle::DurableRecords { hard: found.hard, snapshot: found.snapshot, entries: found.entries };
        } else {
            member.durable.check_started(&member.storage, &started, &under_way)?;
            self.oracle.voted(id, &member.durable.hard);
            self.refinement.load_checkpoint(id, meta.index, meta.term);
        }
        (member.storage.has_run, member.storage.checkpoint_index) = (true, meta.index);
        let recovered = std::mem::take(&mut started.opened.recovered);
        let machine = started.opened.state.take().map_or_else(SimMachine::new, |(_, machine)| SimMachine::of(machine));
        let refusal_us = started.promise.refusal_us();
        cfg.start_refusal_us = refusal_us;
        let settings = MemberSettings {
            first_token: OWN_TOKENS + (nonce >> 2),
            timeouts: TIME_ALLOWED,
            ..MemberSettings::of(cfg.election_us.0)
        };
        let starting_point = StartingPoint::of(id, &recovered);
        // A cluster's first start does not wait, as with `--objection-timeout=0`, so that the run's faults meet a
        // serving cluster.
        if starting_point.must_wait() && member.life > 0 {
            cfg.objection_wait_us = LOOPBACK_WAIT_US;
        }
        let time = member.clock.read(now);
        let watch = Watch::new(id, &cfg, time);
        let node = Node::restart(cfg, recovered, time, seed);
        let committed = node.commit();
        if is_impostor {
            self.refinement.lose_data(&node.status(), meta.index);
        }
        self.refinement.restarted(&node.status())?;
        let boot = Boot { generation: started.opened.log.generation(), nonce };
        let mut logic = Member::new(node, machine.reader(), settings);
        logic.trace.start();
        member.process = Some(Process::started((logic, starting_point), boot, started, (&meta, machine), watch, time));
        let life = member.life;
        self.say(|| format!("{id} starts"));
        self.open_registers(id);
        self.plan_disk_work(id, DiskWork::RenewEnds, RENEW_US);
        // The member's clock may be 20% slow.
        self.plan_disk_work(id, DiskWork::LowerPromise, refusal_us * 5 / 4);
        self.plan_check(id, disk_check::INTERVAL_US);
        self.schedule_dials(id);
        let first = self.rng.below(REPORT_EVERY_US);
        self.at(now + first, WorldEvent::Measure { member: id, life });
        if meta.index > committed {
            self.input(id, MemberInput::Persisted { meta })?;
        }
        self.replay_at(id, RiskyMoment::LosesEntries);
        self.measure_space(id)?;
        self.input(id, MemberInput::Tick)
    }

    /// Opens a member's directory. Returns `None` if the member cannot start, temporarily or permanently.
    fn attempt_start(&mut self, id: MemberId, nonce: u64) -> Result<Option<StartedMember>, SimViolation> {
        let Some(member) = self.members.get_mut(&id).filter(|member| member.process.is_none() && !member.is_dead)
        else {
            return Ok(None);
        };
        let storage = member.storage.clone();
        if std::mem::take(&mut member.dies_at_start) {
            storage.disk.crash_at(storage.disk.op_count() + 1 + self.rng.below(OPS_PER_START));
        }
        if std::mem::take(&mut member.read_fails) {
            storage.disk.fail_read_after(self.rng.below(READS_AT_START));
            self.count("read error");
        }
        let outcome = self.start_from(&storage, nonce, &self.reachable_peers(id))?;
        storage.disk.heal_reads();
        let member = self.members.get_mut(&id).expect("it was there");
        match outcome {
            StartOutcome::Started(started) => return Ok(Some(*started)),
            StartOutcome::Interrupted => {
                let is_crashed = storage.disk.is_crashed();
                storage.go_down(is_crashed && self.rng.chance(500), &mut self.rng);
                member.give_up_copy();
                self.count(if is_crashed { "crash inside recovery" } else { "failed start" });
                let back = self.rng.between(1_000, 300_000);
                self.schedule_restart(id, back);
            }
            StartOutcome::Refused => {
                member.is_dead = true;
                self.count("rot refused");
            }
        }
        Ok(None)
    }

    pub fn pause(&mut self, id: MemberId, for_us: u64) {
        self.disturb();
        if let Some(member) = self.members.get_mut(&id).filter(|m| m.process.is_some() && !m.paused) {
            member.paused = true;
            self.at(self.now + for_us, WorldEvent::Resume { member: id });
        }
    }

    /// Pauses a member together with its clock, as a hypervisor does.
    pub fn freeze(&mut self, id: MemberId, for_us: u64) {
        self.pause(id, for_us);
        self.are_clocks_true = false;
        let now = self.now;
        if let Some(member) = self.members.get_mut(&id).filter(|m| m.paused && m.rate_before.is_none()) {
            member.rate_before = Some(member.clock.rate());
            member.clock.set_rate(now, 0);
        }
    }

    pub(crate) fn resume(&mut self, id: MemberId) -> Result<(), SimViolation> {
        let now = self.now;
        self.disturb();
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        if !member.paused {
            return Ok(());
        }
        member.wake_up(now);
        if let Some(process) = member.process.as_mut() {
            process.resumed_at = now;
        }
        self.work_off(id);
        // Reschedule the member's wakeup, because a wakeup time that was computed while the clock was stopped lies far
        // in the future.
        self.plan_wake(id);
        Ok(())
    }

    /// Makes the next flush of this member fail.
    pub fn fail_next_fsync(&mut self, id: MemberId) {
        if let Some(member) = self.members.get(&id).filter(|m| m.process.is_some()) {
            member.storage.disk.fail_next_sync();
        }
    }

    /// Makes the next write of this member fail.
    pub fn fail_next_write(&mut self, id: MemberId) {
        if let Some(member) = self.members.get(&id).filter(|m| m.process.is_some()) {
            member.storage.disk.fail_next_write();
        }
    }

    /// Crashes the machine during one of its next few disk operations.
    pub fn crash_in_a_write(&mut self, id: MemberId) {
        let op = 1 + self.rng.below(WRITES_AHEAD);
        if let Some(member) = self.members.get(&id).filter(|m| m.process.is_some()) {
            member.storage.disk.crash_at(member.storage.disk.op_count() + op);
        }
    }

    /// Crashes the process, and crashes it again during recovery.
    pub fn crash_in_recovery(&mut self, id: MemberId, power: bool) -> Result<(), SimViolation> {
        self.crash(id, power)?;
        if let Some(member) = self.members.get_mut(&id) {
            member.dies_at_start = true;
        }
        Ok(())
    }

    /// Crashes the process and injects a read error into its next start.
    pub fn fail_read_at_start(&mut self, id: MemberId) -> Result<(), SimViolation> {
        self.crash(id, false)?;
        if let Some(member) = self.members.get_mut(&id) {
            member.read_fails = true;
        }
        Ok(())
    }

    /// Makes flushes of log segments report success without persisting anything.
    pub fn lie(&mut self, id: MemberId) {
        if let Some(member) = self.members.get_mut(&id).filter(|m| m.process.is_some()) {
            member.storage.disk.fake_flushes_of(Some("wal-"));
            member.is_lying = true;
            member.is_corrupt = true;
        }
    }

    /// Makes a dropped flush detectable. The member records the end of its log, and the machine then loses power. The
    /// member must not start without the entries.
    pub(crate) fn lie_shows(&mut self, id: MemberId) -> Result<(), SimViolation> {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let Some(process) = member.process.as_mut() else { return Ok(()) };
        if process.files.ends.renew().is_err() {
            self.crash(id, false)?;
            return self.restart(id);
        }
        member.is_lying = false;
        (member.storage.is_damaged, member.storage.was_damaged) = (true, true);
        self.count("lying flush");
        self.crash(id, true)?;
        self.restart(id)
    }

    /// Clears a member's disk and clock faults.
    pub fn heal_member(&mut self, id: MemberId) {
        self.end_stall(id);
        let now = self.now;
        if let Some(member) = self.members.get_mut(&id) {
            member.rate_before = member.rate_before.map(|_| 1000);
            if member.is_lying {
                member.storage.disk.persist_false_flushes();
                member.is_lying = false;
            }
            member.storage.disk.heal();
            member.storage.free_space();
            member.handling_us = 0;
            if member.rate_before.is_none() {
                member.clock.set_rate(now, 1000);
            }
        }
        self.plan_wake(id);
    }

    /// Fills a member's disk. With `is_late`, the disk reports free space and accepts writes, but fails the flush.
    pub fn fill_disk(&mut self, id: MemberId, is_late: bool) {
        if let Some(member) = self.members.get_mut(&id) {
            let used = member.storage.disk.used_bytes();
            member.storage.is_filled = true;
            member.storage.disk.refuse_late(is_late);
            if id.0.is_multiple_of(2) {
                member.storage.disk.name_shortage(EDQUOT);
            }
            member.storage.disk.set_capacity(Some(used));
        }
    }

    /// Frees the space that [`World::fill_disk`] has taken.
    pub fn empty_disk(&mut self, id: MemberId) {
        if let Some(member) = self.members.get_mut(&id) {
            member.storage.free_space();
        }
    }
}
