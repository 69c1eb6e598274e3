//! Simulates crashes, restarts and pauses of members.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_log::{Boot, ErrorVerdict, LogError, RepairStatus};
use quorate_member::checkpointing::LogBacklog;
use quorate_member::disk_space::DISK_SPACE_REPORT_EVERY_US;
use quorate_member::objection::{LOOPBACK_WAIT_US, StartingPoint};
use quorate_member::{Lessor, Member, MemberInput, MemberSettings, OWN_TOKENS, RequestTimeouts};
use quorate_raft::Node;
use quorate_raft::types::{Entry, Index, MemberId, Payload, Recovered, SnapshotMeta, Time, WriteSeq};

use crate::clients::Ticket;
use crate::late::Waiting;
use crate::machine::SimMachine;
use crate::old_messages::RiskyMoment;
use crate::oracle::SimViolation;
use crate::process::{Process, TokenPurpose};
use crate::storage::SimLog;
use crate::watch::Watch;
use crate::world::{SimMember, World, WorldEvent};

/// An injected crash happens within this many disk operations.
const WRITES_AHEAD: u64 = 24;
/// Approximate number of disk reads at startup: directory listings, file sizes and contents.
const READS_AT_START: u64 = 12;
/// The errno for an exceeded disk quota.
const EDQUOT: i32 = 122;
/// Maximum number of rounds in which a repair fetches entries from peers.
const REPAIR_ROUNDS_MAX: u32 = 3;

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
    /// Creates a newly started process from the engine's last checkpoint.
    fn started(
        (member, starting_point): (Member, StartingPoint),
        boot: Boot,
        log: SimLog,
        (meta, machine): (&SnapshotMeta, SimMachine),
        watch: Watch,
        time: Time,
    ) -> Process {
        Process {
            member,
            starting_point,
            boot,
            admitted: BTreeMap::new(),
            backlog: LogBacklog::default(),
            log,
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
            watches_lease: false,
            installing: None,
            persisting: false,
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
            lessor: Lessor::default(),
        }
    }
}

impl World {
    /// Rebuilds a corrupt log from its intact parts and from the entries of peers. The member's next start verifies the
    /// rebuilt log.
    fn repair(&mut self, id: MemberId) -> Result<(), SimViolation> {
        let Some(member) = self.members.get(&id) else { return Ok(()) };
        let mut repair = member.storage.repair();
        for _ in 0..REPAIR_ROUNDS_MAX {
            let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
            match member.storage.examine(&mut repair) {
                Ok(RepairStatus::NeedsEntries(wanted)) => {
                    for (first, last) in wanted.iter().map(|wanted| (wanted.first, wanted.last)) {
                        let entries = self.others_entries(id, first, last);
                        repair.offer(entries);
                    }
                }
                Ok(RepairStatus::Repairable(_)) => {
                    match member.storage.write_repaired(&mut repair) {
                        Ok(()) => self.count("rot repaired"),
                        Err(error) if error.verdict() == ErrorVerdict::Retry => {
                            // The volume is full. The log stays corrupt, and the repair is retried at the next start.
                            member.was_repaired = false;
                            self.schedule_restart(id, 200_000);
                            return Ok(());
                        }
                        Err(error) => {
                            return Err(SimViolation(format!("I13 {id} cannot write its repaired log: {error}")));
                        }
                    }
                    break;
                }
                Ok(RepairStatus::Intact) | Err(_) => break,
            }
        }
        self.restart(id)
    }

    /// Collects the log entries in a range from all reachable members. Occasionally includes an incorrect entry, to
    /// test the repair's validation.
    fn others_entries(&mut self, id: MemberId, first: Index, last: Index) -> Vec<Entry> {
        let mut found = Vec::new();
        for peer in self.up() {
            if self.net.is_cut(id, peer, self.now) || self.net.is_cut(peer, id, self.now) {
                continue;
            }
            let Some(process) = self.process(peer) else { continue };
            found
                .extend(process.member.node().entries().filter(|entry| (first..=last).contains(&entry.index)).cloned());
        }
        if self.rng.chance(300)
            && let Some(entry) = self.rng.pick(&found).cloned()
        {
            found.insert(0, Entry { payload: Payload::Data(Bytes::from_static(b"never proposed")), ..entry });
        }
        found
    }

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
            // crash. Recovery can detect a dropped flush only if the log's newest metadata slot records the flush as
            // durable, which is not guaranteed here.
            member.storage.disk.persist_false_flushes();
        }
        member.storage.disk.fake_flushes_of(None);
        let under_way = process.flushing.clone().unwrap_or_default();
        let asked: Vec<TokenPurpose> = process.asked.values().map(|(_, asked)| *asked).collect();
        let tickets: Vec<Ticket> = process.reads_ready.into_iter().map(|(_, ticket)| ticket).collect();
        member.storage.crash(process.log, process.flushing.as_deref(), power, &mut self.rng);
        member.under_way = under_way;
        self.close_registers(id, power);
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
        let Some((log, recovered)) = self.open_log(id, nonce)? else { return Ok(()) };
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let under_way = std::mem::take(&mut member.under_way);
        let adopted = recovered.entries.is_empty() && recovered.snapshot == member.storage.engine.0;
        let is_impostor = member.lost.is_some() || member.forgot.is_some();
        if is_impostor || adopted && member.durable.snapshot != recovered.snapshot {
            // Reset the expected durable records, because either the checkpoint is ahead of the log or the volume was
            // replaced.
            member.durable = crate::oracle::DurableRecords {
                hard: recovered.hard,
                snapshot: recovered.snapshot.clone(),
                entries: recovered.entries.clone(),
            };
        } else {
            member.durable.check_recovered(id, &recovered, &under_way)?;
        }
        if !is_impostor {
            self.oracle.voted(id, &recovered.hard);
        }
        let (meta, machine) = member.storage.engine.clone();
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
        let boot = Boot { generation: log.generation(), nonce };
        let mut logic = Member::new(node, machine.reader(), settings);
        logic.trace.start();
        member.process = Some(Process::started((logic, starting_point), boot, log, (&meta, machine), watch, time));
        member.was_repaired = false;
        let life = member.life;
        self.say(|| format!("{id} starts"));
        self.open_registers(id)?;
        self.schedule_dials(id);
        let first = self.rng.below(DISK_SPACE_REPORT_EVERY_US);
        self.at(now + first, WorldEvent::Measure { member: id, life });
        if meta.index > committed {
            self.input(id, MemberInput::Persisted { meta })?;
        }
        self.replay_at(id, RiskyMoment::LosesEntries);
        self.input(id, MemberInput::Tick)
    }

    /// Opens a member's log. Returns `None` if the member cannot start, temporarily or permanently.
    fn open_log(&mut self, id: MemberId, nonce: u64) -> Result<Option<(SimLog, Recovered)>, SimViolation> {
        let Some(member) = self.members.get_mut(&id).filter(|member| member.process.is_none() && !member.is_dead)
        else {
            return Ok(None);
        };
        let may_fail = std::mem::take(&mut member.read_fails);
        if may_fail {
            member.storage.disk.fail_read_after(self.rng.below(READS_AT_START));
        }
        let opened = member.storage.open(nonce);
        member.storage.disk.heal_reads();
        match opened {
            Ok(found) => return Ok(Some(found)),
            Err(_) if member.storage.disk.is_crashed() => {
                let power = self.rng.chance(500);
                member.storage.go_down(power, &mut self.rng);
                member.give_up_copy();
                self.count("crash inside recovery");
                let back = self.rng.between(1_000, 300_000);
                self.schedule_restart(id, back);
            }
            Err(LogError::Io { .. }) if may_fail => {
                member.storage.disk.process_crash();
                self.count("read error");
                self.schedule_restart(id, 100_000);
            }
            Err(LogError::Corrupt { .. }) if member.is_corrupt && !member.was_repaired => {
                member.storage.disk.process_crash();
                member.was_repaired = true;
                self.repair(id)?;
            }
            Err(LogError::Corrupt { .. } | LogError::LostVote { .. }) if member.is_corrupt => {
                member.is_dead = true;
                self.count("rot refused");
                self.say(|| format!("{id} refuses to start: its disk is damaged"));
            }
            Err(error) if error.verdict() == ErrorVerdict::Retry => self.schedule_restart(id, 200_000),
            Err(error) => return Err(SimViolation(format!("I1 {id} cannot start again: {error}"))),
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
            member.storage.die_at_start(&mut self.rng);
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

    /// Makes a dropped flush detectable. The log records the flush as durable in its newest metadata slot, and the
    /// machine then loses power. The member must refuse to start.
    pub(crate) fn lie_shows(&mut self, id: MemberId) -> Result<(), SimViolation> {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let Some(process) = member.process.as_mut() else { return Ok(()) };
        if let Err(error) = process.log.seal_tail() {
            return self.log_failed(id, &error);
        }
        member.is_lying = false;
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

    /// Corrupts durable data on a member's disk and restarts the member. The member must either refuse to start or
    /// start with all of its data.
    pub fn rot(&mut self, id: MemberId) -> Result<bool, SimViolation> {
        let Some(member) = self.members.get_mut(&id) else { return Ok(false) };
        let Some(process) = member.process.as_mut() else { return Ok(false) };
        // Skip this fault while a flush is in flight. If the last batch is corrupted before it is recorded as durable,
        // recovery treats it as a torn write and discards it. This is a known limitation.
        if process.flushing.is_some() {
            return Ok(false);
        }
        if let Err(error) = process.log.seal_tail() {
            self.log_failed(id, &error)?;
            return Ok(false);
        }
        self.crash(id, false)?;
        if let Some(member) = self.members.get_mut(&id) {
            let what = member.storage.rot(&mut self.rng);
            member.is_corrupt = true;
            self.count(what);
        }
        self.restart(id)?;
        Ok(true)
    }
}
