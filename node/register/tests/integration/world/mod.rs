//! A seeded, single-threaded simulation of members, clients and a network, with faults in random order.
//!
//! A list of epochs replaces the Raft log. The epochs commit in one sequence, and a member may learn of an epoch late
//! or never.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_checker::registers::{RegisterCall, RegisterEnd, RegisterTag};
use quorate_log::FaultyDisk;
use quorate_log::faulty::Survival;
use quorate_raft::rng::SplitMix;
use quorate_raft::types::{MemberId, Time};
use quorate_register::{
    Ask, Done, DurableCopy, Epoch, EpochRequest, FixedQuorum, Operation, RegisterOwner, RegisterRequest,
    RegisterTransfer, Reply, Stamped, Tag, Task, Unreached,
};

const KEYS: [&str; 2] = ["a", "b"];
const CALLS_MAX: usize = 6;
const CALL_US: u64 = 2_000_000;
/// The maximum number of attempts to copy the registers to new members after the faults stop. Each attempt then
/// succeeds, but more than one is needed because two epoch changes may be pending.
const HANDOVERS_MAX: usize = 3;
const SKEW_US: u64 = 3_000_000;

struct Machine {
    disk: FaultyDisk,
    /// `None` while the member is down.
    durable_copy: Option<DurableCopy<FaultyDisk>>,
    /// The latest epoch that the member's process knows.
    epoch: Arc<Epoch>,
    skew_us: u64,
    /// The member's side of the network partition. Only members with the same value can communicate.
    group: u64,
    /// Whether the member was removed and its disk discarded.
    is_gone: bool,
}

enum Packet {
    Ask { call: u64, from: MemberId, ask: Ask },
    Reply { call: u64, from: MemberId, to: MemberId, round: u64, reply: Reply },
}

enum Purpose {
    Client,
    /// A task that copies registers to new members. The number identifies the transfer to which the task belongs.
    RegisterTransfer(u64),
}

struct Call {
    at: MemberId,
    operation: Operation,
    purpose: Purpose,
}

/// The register calls and results that the clients observed.
#[derive(Default)]
pub struct Seen {
    order: u64,
    pub calls: Vec<RegisterCall>,
}

impl Seen {
    fn began(&mut self, id: u64, key: &str, value: Option<String>) {
        self.order += 1;
        let (key, invoked, end) = (key.to_owned(), self.order, RegisterEnd::Unknown);
        self.calls.push(RegisterCall { id, key, value, invoked, returned: 0, end });
    }

    fn ended(&mut self, id: u64, outcome: Result<Done, Unreached>) {
        self.order += 1;
        let call = self.calls.iter_mut().rev().find(|call| call.id == id).expect("the call was recorded");
        let pair = |tag: Tag| -> RegisterTag { (tag.counter, tag.nonce) };
        call.returned = self.order;
        call.end = match outcome {
            Ok(Done::Read { stamped, .. }) if stamped.tag == Tag::default() => RegisterEnd::Read(None),
            Ok(Done::Read { stamped, .. }) => {
                let value = String::from_utf8(stamped.value.to_vec()).expect("text");
                RegisterEnd::Read(Some((pair(stamped.tag), value)))
            }
            Ok(Done::Written { tag, .. }) => RegisterEnd::Wrote(pair(tag)),
            Err(Unreached::NotWritten(_)) => RegisterEnd::Refused,
            Ok(Done::Surveyed { .. } | Done::Carried) | Err(_) => RegisterEnd::Unknown,
        };
    }
}

pub struct World {
    rng: SplitMix,
    now: Time,
    members: BTreeMap<MemberId, Machine>,
    voters: BTreeSet<MemberId>,
    /// The fixed quorums that the administrator configured.
    fixed: Vec<FixedQuorum>,
    /// Members that the administrator declared permanently lost.
    lost: BTreeSet<MemberId>,
    log: Vec<Arc<Epoch>>,
    net: Vec<Packet>,
    calls: BTreeMap<u64, Call>,
    transfers: BTreeMap<u64, (MemberId, Arc<Epoch>, RegisterTransfer)>,
    numbers: u64,
    pub seen: Seen,
    pub moves: usize,
    /// The number of writes that a fixed quorum applied to.
    pub fixed_writes: usize,
    /// A description of a write that was acknowledged by fewer members than its fixed quorum requires, if there was
    /// such a write.
    too_few: Option<String>,
    /// Whether fault injection has stopped.
    is_calm: bool,
}

fn open(disk: &FaultyDisk, id: MemberId, salt: u64, is_new: bool) -> Option<DurableCopy<FaultyDisk>> {
    let owner = RegisterOwner { cluster_id: 1, member_id: id.0, salt };
    Some(DurableCopy::open(disk.clone(), owner, 1 << 20, is_new).expect("the file opens after any crash"))
}

impl World {
    pub fn new(seed: u64) -> World {
        let mut world = World {
            rng: SplitMix::new(seed),
            now: Time(10_000_000),
            members: BTreeMap::new(),
            voters: BTreeSet::new(),
            fixed: Vec::new(),
            lost: BTreeSet::new(),
            log: Vec::new(),
            net: Vec::new(),
            calls: BTreeMap::new(),
            transfers: BTreeMap::new(),
            numbers: 0,
            seen: Seen::default(),
            moves: 0,
            fixed_writes: 0,
            too_few: None,
            is_calm: false,
        };
        let count = 1 + world.rng.below(5);
        for _ in 0..count {
            world.add_voter();
        }
        world.follow();
        world
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    fn add_voter(&mut self) {
        let id = MemberId(self.members.len() as u64 + 1);
        let disk = FaultyDisk::new(self.rng.next_u64());
        let durable_copy = open(&disk, id, self.rng.next_u64(), true);
        let skew_us = self.rng.below(SKEW_US);
        self.members
            .insert(id, Machine { disk, durable_copy, epoch: Arc::default(), skew_us, group: 0, is_gone: false });
        self.voters.insert(id);
    }

    /// Commits `epoch` if the last committed epoch is still `follows`.
    fn commit(&mut self, follows: u64, epoch: Epoch) {
        if self.log.last().map_or(0, |last| last.number) == follows {
            self.log.push(Arc::new(Epoch { number: follows + 1 + self.rng.below(3), ..epoch }));
        }
    }

    fn newest(&self) -> Arc<Epoch> {
        self.log.last().cloned().unwrap_or_default()
    }

    fn follow(&mut self) {
        let newest = self.newest();
        if let Some(next) = newest.following(&self.voters, &self.fixed) {
            self.commit(newest.number, next);
        }
    }

    fn any<T: Copy>(&mut self, of: &[T]) -> Option<T> {
        let at = self.rng.below(of.len() as u64) as usize;
        of.get(at).copied()
    }

    fn up(&self) -> Vec<MemberId> {
        self.members.iter().filter(|(_, machine)| machine.durable_copy.is_some()).map(|(id, _)| *id).collect()
    }

    fn clock(&self, at: MemberId) -> Time {
        self.now.after(self.members[&at].skew_us)
    }

    /// Performs one random event.
    pub fn step(&mut self) {
        match self.rng.below(1_000) {
            0..780 => self.deliver(),
            780..850 => self.begin_call(),
            850..940 => self.pass_time(),
            940..965 => self.learn(),
            965..970 => self.cut(),
            970..974 => self.crash(),
            974..988 => self.restart(),
            988..992 => self.change_voters(),
            992..994 => self.fix_quorum(),
            _ => self.hand_over(),
        }
    }

    fn pass_time(&mut self) {
        self.now = self.now.after(self.rng.below(50_000));
        let calls: Vec<u64> = self.calls.keys().copied().collect();
        calls.into_iter().for_each(|call| self.go_on(call));
    }

    /// Sends a call's pending requests, and handles its result if it has ended.
    fn go_on(&mut self, number: u64) {
        let Some(call) = self.calls.get(&number) else { return };
        let (at, now) = (call.at, self.clock(call.at));
        let call = self.calls.get_mut(&number).expect("the call exists");
        let asks = call.operation.asks(now);
        let outcome = call.operation.outcome(now);
        self.net.extend(asks.into_iter().map(|ask| Packet::Ask { call: number, from: at, ask }));
        if let Some(outcome) = outcome {
            let call = self.calls.remove(&number).expect("the call exists");
            self.know(at, call.operation.epoch());
            self.check_fixed(number, call.operation.epoch(), &outcome);
            match call.purpose {
                Purpose::Client => self.seen.ended(number, outcome),
                Purpose::RegisterTransfer(transfer) => self.transfer_goes_on(transfer, outcome),
            }
        }
    }

    /// Checks that a completed write reached its fixed write quorum.
    fn check_fixed(&mut self, number: u64, epoch: &Epoch, outcome: &Result<Done, Unreached>) {
        let Ok(Done::Written { held_by, .. }) = outcome else { return };
        let Some(call) = self.seen.calls.iter().find(|call| call.id == number) else { return };
        let holds = |quorum: &&FixedQuorum| {
            usize::from(quorum.members) == epoch.new.len() && call.key.as_bytes().starts_with(&quorum.prefix)
        };
        let Some(quorum) = epoch.fixed.iter().find(holds) else { return };
        self.fixed_writes += 1;
        if held_by.iter().filter(|id| epoch.new.contains(id)).count() < usize::from(quorum.write) {
            self.too_few = Some(format!("{held_by:?} hold a write that needs {quorum:?} of {epoch:?}"));
        }
    }

    fn know(&mut self, at: MemberId, epoch: &Arc<Epoch>) {
        let machine = self.members.get_mut(&at).expect("the member exists");
        if epoch.number > machine.epoch.number {
            machine.epoch = epoch.clone();
        }
    }

    fn begin(&mut self, at: MemberId, epoch: Arc<Epoch>, task: Task, purpose: Purpose) -> u64 {
        let (number, nonce) = (self.number(), self.rng.next_u64());
        let ends_at = self.clock(at).after(CALL_US);
        let operation = Operation::begin(epoch, task, nonce, ends_at);
        self.calls.insert(number, Call { at, operation, purpose });
        self.go_on(number);
        number
    }

    /// Starts a client call on a random running member. That member may have been removed without having learned of its
    /// removal.
    fn begin_call(&mut self) {
        let up = self.up();
        let Some(at) = self.any(&up).filter(|_| self.calls.len() < CALLS_MAX) else { return };
        let epoch = self.members[&at].epoch.clone();
        if epoch.number == 0 {
            return;
        }
        let key = self.any(&KEYS).expect("there are keys");
        let number = self.numbers + 1;
        let value = self.rng.chance(500).then(|| format!("v{number}"));
        self.seen.began(number, key, value.clone());
        let key_bytes = Bytes::from_static(key.as_bytes());
        let task = match value {
            Some(value) => Task::Write { key: key_bytes, value: value.into() },
            None => Task::Read { key: key_bytes },
        };
        self.begin(at, epoch, task, Purpose::Client);
    }

    fn deliver(&mut self) {
        if self.net.is_empty() {
            return self.pass_time();
        }
        let at = self.rng.below(self.net.len() as u64) as usize;
        let packet = self.net.swap_remove(at);
        if !self.is_calm && self.rng.chance(50) {
            return;
        }
        match packet {
            Packet::Ask { call, from, ask } => {
                if self.rng.chance(50) {
                    self.net.push(Packet::Ask { call, from, ask: ask.clone() });
                }
                self.answer(call, from, ask);
            }
            Packet::Reply { call, from, to, round, reply } => {
                let hears = self.members[&from].group == self.members[&to].group;
                if let Some(call) = self.calls.get_mut(&call).filter(|call| hears && call.at == to) {
                    call.operation.hear(from, round, reply);
                }
                self.go_on(call);
            }
        }
    }

    fn answer(&mut self, call: u64, from: MemberId, Ask { to, round, asked }: Ask) {
        let group = self.members[&from].group;
        let Some(machine) = self.members.get_mut(&to).filter(|machine| machine.group == group) else { return };
        let Some(durable_copy) = &mut machine.durable_copy else { return };
        // Sometimes crash the machine during a write or flush.
        if !self.is_calm && self.rng.chance(5) {
            machine.disk.crash_at(machine.disk.op_count() + 1 + self.rng.below(3));
        }
        match durable_copy.answer(std::slice::from_ref(&asked)) {
            Ok(replies) => {
                let replies = replies.into_iter();
                self.net.extend(replies.map(|reply| Packet::Reply { call, from: to, to: from, round, reply }));
            }
            Err(_) => self.take_down(to, Survival::Subset),
        }
    }

    fn take_down(&mut self, id: MemberId, survival: Survival) {
        let machine = self.members.get_mut(&id).expect("the member exists");
        machine.durable_copy = None;
        machine.epoch = Arc::default();
        machine.disk.power_loss(survival);
        let lost: Vec<u64> = self.calls.iter().filter(|(_, call)| call.at == id).map(|(number, _)| *number).collect();
        lost.iter().for_each(|number| drop(self.calls.remove(number)));
        self.transfers.retain(|_, (at, _, _)| *at != id);
    }

    fn crash(&mut self) {
        let up = self.up();
        let Some(id) = self.any(&up) else { return };
        let survival = if self.rng.chance(500) { Survival::Subset } else { Survival::Nothing };
        self.take_down(id, survival);
    }

    fn restart(&mut self) {
        let down = self.down();
        if let Some(id) = self.any(&down) {
            self.start(id);
        }
    }

    /// Returns the members that are down but can restart.
    fn down(&self) -> Vec<MemberId> {
        let down = self.members.iter().filter(|(_, machine)| machine.durable_copy.is_none() && !machine.is_gone);
        down.map(|(id, _)| *id).collect()
    }

    fn start(&mut self, id: MemberId) {
        let salt = self.rng.next_u64();
        let machine = self.members.get_mut(&id).expect("the member exists");
        machine.durable_copy = open(&machine.disk, id, salt, false);
        // Until it learns more from the log, a restarted member knows only the epoch on its disk.
        machine.epoch =
            machine.durable_copy.as_ref().map(|durable_copy| durable_copy.state().epoch().clone()).unwrap_or_default();
    }

    /// Lets a random member apply the log up to a random entry.
    fn learn(&mut self) {
        let up = self.up();
        let Some(at) = self.any(&up) else { return };
        let upto = self.rng.below(self.log.len() as u64) as usize;
        let epoch = self.log[upto].clone();
        self.know(at, &epoch);
    }

    fn cut(&mut self) {
        let is_whole = self.rng.chance(600);
        for machine in self.members.values_mut() {
            machine.group = if is_whole { 0 } else { self.rng.below(2) };
        }
    }

    fn change_voters(&mut self) {
        let voters: Vec<MemberId> = self.voters.iter().copied().collect();
        let leaves = self.any(&voters).filter(|_| voters.len() > 1 && self.rng.chance(650));
        let mut left = self.voters.clone();
        left.retain(|id| Some(*id) != leaves);
        if !self.newest().outlives(&left) || self.members.len() > 12 {
            return;
        }
        self.voters = left;
        if let Some(id) = leaves.filter(|_| self.rng.chance(500)) {
            self.take_down(id, Survival::Nothing);
            self.members.get_mut(&id).expect("the member exists").is_gone = true;
            if self.rng.chance(500) {
                self.lost.insert(id);
            }
        }
        if leaves.is_none() || self.rng.chance(500) {
            self.add_voter();
        }
        self.follow();
    }

    /// Changes or clears the fixed quorum. Sometimes the new quorum is configured for one more voter than the cluster
    /// has.
    fn fix_quorum(&mut self) {
        self.fixed.clear();
        let members = self.voters.len() as u64 + u64::from(self.rng.chance(200));
        if self.rng.chance(800) {
            let least = members / 2 + 1;
            let [write, read] = [0, 1].map(|_| least + self.rng.below(members - least + 1));
            let text = format!("N={members} W={write} R={read}");
            self.fixed.push(FixedQuorum::parse(KEYS[0], &text).expect("the quorum sizes are valid"));
        }
        self.follow();
    }

    fn hand_over(&mut self) {
        let (newest, up) = (self.newest(), self.up());
        let Some(at) = self.any(&up).filter(|_| newest.is_moving()) else { return };
        self.know(at, &newest);
        let number = self.number();
        self.transfers.insert(number, (at, newest, RegisterTransfer::begin(self.lost.clone())));
        self.begin_tasks(number);
    }

    fn begin_tasks(&mut self, number: u64) {
        while let Some((at, epoch, transfer)) = self.transfers.get_mut(&number) {
            let Some(task) = transfer.next_task() else { break };
            let (at, epoch) = (*at, epoch.clone());
            self.begin(at, epoch, task, Purpose::RegisterTransfer(number));
        }
    }

    fn transfer_goes_on(&mut self, number: u64, outcome: Result<Done, Unreached>) {
        let Some((_, epoch, transfer)) = self.transfers.get_mut(&number) else { return };
        let Ok(done) = outcome else { return drop(self.transfers.remove(&number)) };
        transfer.ended(done);
        if transfer.is_over() {
            let epoch = epoch.clone();
            self.transfers.remove(&number);
            self.moves += 1;
            return self.commit(epoch.number, epoch.arrived());
        }
        self.begin_tasks(number);
    }

    /// Cuts power to all machines, restarts those that still have a disk, heals the network and reads each register.
    /// Fails if a register cannot be read, or if an earlier write was acknowledged without its fixed quorum.
    pub fn heal(&mut self) -> Result<(), String> {
        self.up().into_iter().for_each(|id| self.take_down(id, Survival::Subset));
        self.is_calm = true;
        self.down().into_iter().for_each(|id| self.start(id));
        self.members.values_mut().for_each(|machine| machine.group = 0);
        self.settle();
        self.follow();
        for _ in 0..HANDOVERS_MAX {
            self.hand_over();
            self.settle();
        }
        for key in KEYS {
            let (at, number) = (*self.voters.first().expect("there is a voter"), self.numbers + 1);
            self.know(at, &self.newest());
            self.seen.began(number, key, None);
            let task = Task::Read { key: Bytes::from_static(key.as_bytes()) };
            self.begin(at, self.newest(), task, Purpose::Client);
        }
        self.settle();
        if let Some(why) = self.too_few.take() {
            return Err(why);
        }
        let last = &self.seen.calls[self.seen.calls.len() - KEYS.len()..];
        let lost = last.iter().find(|call| !matches!(call.end, RegisterEnd::Read(_)));
        lost.map_or(Ok(()), |call| Err(format!("register {} cannot be read any more: {:?}", call.key, self.newest())))
    }

    /// Replaces one voter, and permanently loses a majority of the old members before the registers are copied to the
    /// new members. The administrator declares those members lost. Fails if a value that a survivor stored is missing
    /// afterwards.
    pub fn outlive_loss(&mut self) -> Result<(), String> {
        let voters: Vec<MemberId> = self.voters.iter().copied().collect();
        self.voters.remove(&voters[0]);
        self.add_voter();
        self.fixed.clear();
        self.follow();
        let (lost, left) = voters.split_at(1 + (voters.len() - 1) / 2);
        for id in lost {
            self.take_down(*id, Survival::Nothing);
            self.members.get_mut(id).expect("the member exists").is_gone = true;
        }
        self.lost.extend(lost);
        let newest = self.newest();
        let held = KEYS.map(|key| left.iter().map(|id| self.held(*id, &newest, key)).max().unwrap_or_default());
        for _ in 0..HANDOVERS_MAX {
            self.hand_over();
            self.settle();
        }
        let (at, newest) = (*self.voters.last().expect("a voter was just added"), self.newest());
        for (key, held) in KEYS.into_iter().zip(held) {
            let number = self.numbers + 1;
            self.seen.began(number, key, None);
            self.begin(at, newest.clone(), Task::Read { key: Bytes::from_static(key.as_bytes()) }, Purpose::Client);
            self.settle();
            let read = self.seen.calls.last().map(|call| &call.end);
            let found = match read {
                Some(RegisterEnd::Read(found)) => found.as_ref().map_or((0, 0), |(tag, _)| *tag),
                other => return Err(format!("register {key} cannot be read after a loss: {other:?}, {newest:?}")),
            };
            if found < (held.counter, held.nonce) {
                return Err(format!(
                    "{left:?} stored {held:?} for register {key}, but the read returned {found:?}: {newest:?}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the tag that member `id` stores for `key`.
    fn held(&mut self, id: MemberId, epoch: &Arc<Epoch>, key: &'static str) -> Tag {
        let durable_copy =
            self.members.get_mut(&id).and_then(|machine| machine.durable_copy.as_mut()).expect("the member is running");
        let asked = EpochRequest { epoch: epoch.clone(), question: RegisterRequest::Value { key: key.into() } };
        let replies = durable_copy.answer(&[asked]).expect("fault injection has stopped");
        let [Reply::Holds(Stamped { tag, .. })] = &replies[..] else { panic!("{replies:?}") };
        *tag
    }

    fn settle(&mut self) {
        while !self.calls.is_empty() {
            self.deliver();
        }
    }
}
