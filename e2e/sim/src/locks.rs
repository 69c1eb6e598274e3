//! Simulates lock clients that sometimes sleep past their lease expiry, and leaders that expire leases with the
//! production lessor.
//!
//! Each locker (a simulated lock client) obtains a lease, joins the lock's wait queue with a leased key, and makes
//! fenced writes once it holds the lock. A locker renews its lease except while it sleeps. A former holder's writes
//! must never follow the next holder's writes, and no lease may expire early. Some lockers request a shared lock or a
//! semaphore permit in the same queue. Those lockers may hold the lock at the same time, up to the number of holders
//! that each of them allows.

use quorate_checker::{Answer, Call, Outcome};
use quorate_member::{MemberInput, ReadLevel, Renewal, encode_proposal};
use quorate_raft::io::ReadMode;
use quorate_raft::types::{Index, MemberId, Term, Token};
use quorate_state::{Command, Fence, Guard, HolderLimit, KeyRange, Put, Range, RequestId};

use crate::machine;
use crate::oracle::{SimViolation, hold};
use crate::process::TokenPurpose;
use crate::rng::Rng;
use crate::transactions::FederationAnswer;
use crate::world::{World, WorldEvent};

/// The client number of the first locker (simulated lock client). In the call history, lease expiries by leaders are
/// recorded under the client number `EXPIRIES`.
pub(crate) const LOCKERS: u64 = 2_000;
const EXPIRIES: u64 = LOCKERS + 1_000;
/// Key prefix of the lock's wait queue.
pub(crate) const LINE: &str = "lock/";
/// The key that only the lock holder may write.
pub(crate) const STOCK: &str = "stock";
const PAUSE_US: (u64, u64) = (20_000, 300_000);
const SLEEP_US: (u64, u64) = (1_000_000, 6_000_000);
/// Lease TTLs in seconds. For TTLs of five seconds or more, the leader records the lease's remaining time in the log.
const TTLS: [u64; 6] = [1, 2, 2, 3, 5, 6];
/// Maximum number of leases expired by one check.
const ENDED_AT_ONCE: usize = 100;
const SECOND_US: u64 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LockStage {
    /// The locker has no lease yet. If its grant request gets no response, it requests another lease.
    Leaseless,
    Leased,
    InLine {
        token: i64,
    },
    /// The locker believes that it holds the lock.
    Holding {
        token: i64,
    },
}

#[derive(Debug)]
pub(crate) struct Locker {
    rng: Rng,
    stage: LockStage,
    lease: i64,
    /// Whether the locker has a write in flight.
    is_busy: bool,
    /// The global simulated time before which the lease must not expire.
    promised: u64,
    writes: u64,
}

/// A lease or lock query that may be answered only after a quorum has confirmed that the member is still the leader of
/// its term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LeaderQuery {
    /// Asks which locker holds the lock.
    Turn {
        locker: usize,
    },
    KeepAlive {
        locker: usize,
        lease: i64,
        asked: u64,
        term: Term,
    },
    /// A linearizable read by another cluster, identified by its call number. Any member can serve it.
    Latest {
        call: u64,
    },
    /// Asks which leases have expired.
    Expired {
        term: Term,
    },
}

/// The time before which a lease must not expire. The deadline applies only once the lease renewal has succeeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeaseDeadline {
    locker: usize,
    lease: i64,
    until: u64,
}

impl Locker {
    pub(crate) fn new(rng: Rng) -> Locker {
        Locker { rng, stage: LockStage::Leaseless, lease: 0, is_busy: false, promised: 0, writes: 0 }
    }
}

/// Returns the kind of lock that the locker with this lease requests. Half of all leases request an exclusive lock.
fn holder_limit(lease: i64) -> HolderLimit {
    match lease % 4 {
        0 => HolderLimit::SHARED,
        1 => HolderLimit::permits(2).unwrap_or(HolderLimit::EXCLUSIVE),
        _ => HolderLimit::EXCLUSIVE,
    }
}

fn lock_key(lease: i64) -> String {
    String::from_utf8_lossy(&holder_limit(lease).key(LINE.as_bytes(), lease)).into_owned()
}

impl World {
    /// Runs a locker's next step.
    pub(crate) fn locker(&mut self, number: usize) -> Result<(), SimViolation> {
        if self.clients_stopped {
            return Ok(());
        }
        let up = self.up();
        let leader = self.leader().filter(|leader| up.contains(leader));
        let fresh_lease = i64::try_from(LOCKERS + self.token().0).unwrap_or(i64::MAX);
        let Some(locker) = self.lockers.get_mut(number) else { return Ok(()) };
        let target = leader.filter(|_| locker.rng.chance(700)).or_else(|| locker.rng.pick(&up).copied());
        let is_asleep = matches!(locker.stage, LockStage::Holding { .. }) && locker.rng.chance(50);
        let (low, high) = if is_asleep { SLEEP_US } else { PAUSE_US };
        let wait = locker.rng.between(low, high);
        let (stage, lease, is_busy) = (locker.stage, locker.lease, locker.is_busy);
        self.at(self.now + wait, WorldEvent::Locker { locker: number });
        let Some(target) = target.filter(|_| !is_busy) else { return Ok(()) };
        if stage != LockStage::Leaseless {
            self.keep_alive(number, target)?;
        }
        match stage {
            LockStage::Leaseless => self.ask_for_lease(number, target, fresh_lease),
            LockStage::Leased => {
                let key = lock_key(lease);
                let put = Put { key: key.clone().into(), lease, ..Put::default() };
                self.locker_writes(number, target, Call::Put { key, value: String::new() }, put.into())
            }
            LockStage::InLine { .. } => self.ask_leader(target, LeaderQuery::Turn { locker: number }),
            LockStage::Holding { token } => self.write_as_holder(number, target, token),
        }
    }

    fn ask_for_lease(&mut self, number: usize, target: MemberId, lease: i64) -> Result<(), SimViolation> {
        let ttl = self.rng.pick(&TTLS).copied().and_then(|ttl| i64::try_from(ttl).ok()).unwrap_or(1);
        let Some(locker) = self.lockers.get_mut(number) else { return Ok(()) };
        locker.lease = lease;
        let token = self.token();
        let until = self.now + ttl.unsigned_abs() * SECOND_US;
        self.ask(target, token, TokenPurpose::Lease(lease, until));
        let payload = encode_proposal(target, token, &self.as_system(Command::LeaseGrant { id: lease, ttl }));
        self.request(target, MemberInput::Write { token, payload })
    }

    pub(crate) fn lease_granted(&mut self, lease: i64, until: u64, is_granted: bool) {
        let asked_for = |locker: &&mut Locker| locker.lease == lease && locker.stage == LockStage::Leaseless;
        if let Some(locker) = self.lockers.iter_mut().find(asked_for).filter(|_| is_granted) {
            (locker.stage, locker.promised) = (LockStage::Leased, until);
        }
    }

    fn locker_writes(&mut self, number: usize, to: MemberId, call: Call, command: Command) -> Result<(), SimViolation> {
        if let Some(locker) = self.lockers.get_mut(number) {
            locker.is_busy = true;
        }
        self.write_once(LOCKERS + number as u64, to, call, command).map(drop)
    }

    fn write_as_holder(&mut self, number: usize, target: MemberId, token: i64) -> Result<(), SimViolation> {
        let Some(locker) = self.lockers.get_mut(number) else { return Ok(()) };
        locker.writes += 1;
        let (key, writes) = (lock_key(locker.lease), locker.writes);
        if locker.rng.chance(100) {
            let call = Call::DeleteRange { key, range_end: String::new() };
            let command = machine::command(&call);
            return self.locker_writes(number, target, call, command);
        }
        // Keep the key's suffix in the fencing token, because the history checker reads the lock's maximum number of
        // holders from that suffix.
        let suffix = key.find('.').map_or("", |at| &key[at..]);
        let call = Call::Put { key: STOCK.to_owned(), value: format!("{token}{suffix} {number}.{writes}") };
        let request = locker.rng.chance(500).then_some(RequestId { session: locker.lease, number: writes });
        let guard = Guard { fences: vec![Fence { lock_key: key.into(), token }], request };
        let command = machine::guarded(machine::command(&call), guard);
        self.locker_writes(number, target, call, command)
    }

    /// Handles the outcome of a locker's write.
    pub(crate) fn handle_locker_outcome(&mut self, client: u64, outcome: &Outcome) {
        let number = usize::try_from(client - LOCKERS).unwrap_or(usize::MAX);
        let Some(locker) = self.lockers.get_mut(number) else { return };
        locker.is_busy = false;
        let stage = match (locker.stage, outcome) {
            (LockStage::Leased, Outcome::Returned { answer: Answer::Put { revision }, .. }) => {
                LockStage::InLine { token: *revision }
            }
            // The fenced write was rejected, or the lock was released.
            (LockStage::Holding { .. }, Outcome::Refused)
            | (LockStage::Holding { .. }, Outcome::Returned { answer: Answer::DeleteRange { .. }, .. }) => {
                LockStage::Leaseless
            }
            (LockStage::Holding { token }, _) => LockStage::Holding { token },
            _ => LockStage::Leaseless,
        };
        let is_refused = matches!((locker.stage, outcome), (LockStage::Holding { .. }, Outcome::Refused));
        locker.stage = stage;
        if is_refused {
            self.count("writes of former lock holders refused");
        }
    }

    // Lease and lock queries, which only the leader answers.

    fn keep_alive(&mut self, number: usize, target: MemberId) -> Result<(), SimViolation> {
        let lease = self.lockers.get(number).map_or(0, |locker| locker.lease);
        let asked = self.now;
        let Some(term) = self.term_served(target) else { return Ok(()) };
        self.ask_leader(target, LeaderQuery::KeepAlive { locker: number, lease, asked, term })
    }

    /// Returns the member's current term if the member believes that it is the serving leader, or else `None`.
    pub(crate) fn term_served(&mut self, id: MemberId) -> Option<Term> {
        let member = &self.process(id)?.member;
        member.is_serving_leader().then(|| member.node().term())
    }

    /// Runs the leader's periodic check for expired leases.
    pub(crate) fn check_lease_expiry(&mut self, id: MemberId) -> Result<(), SimViolation> {
        match self.term_served(id) {
            Some(term) => self.ask_leader(id, LeaderQuery::Expired { term }),
            None => {
                self.process(id).into_iter().for_each(|process| process.lessor.rest(process.member.node().term()));
                Ok(())
            }
        }
    }

    pub(crate) fn ask_leader(&mut self, id: MemberId, word: LeaderQuery) -> Result<(), SimViolation> {
        let token = self.token();
        let level = ReadLevel::Latest(ReadMode::Index);
        self.ask(id, token, TokenPurpose::Leader(word, self.min_read_index(level)));
        self.request(id, MemberInput::Read { token, level })
    }

    /// Answers each query for which a quorum has confirmed the leader, once this member has applied the query's read
    /// index.
    pub(crate) fn answer_queries(&mut self, id: MemberId) -> Result<(), SimViolation> {
        loop {
            let Some(process) = self.process(id) else { return Ok(()) };
            let applied = process.machine.applied();
            let ready = |(index, _): &(Index, LeaderQuery)| *index <= applied;
            let Some(at) = process.queries_ready.iter().position(ready) else { return Ok(()) };
            let (_, word) = process.queries_ready.swap_remove(at);
            self.answer_query(id, word)?;
        }
    }

    fn answer_query(&mut self, id: MemberId, word: LeaderQuery) -> Result<(), SimViolation> {
        let served = self.term_served(id);
        let Some(process) = self.process(id) else { return Ok(()) };
        let (now, overview) = (process.latest, process.machine.reader().overview());
        match word {
            LeaderQuery::Turn { locker } => {
                let (line, view) = (process.machine.line(LINE), process.machine.view());
                let Some(locker) = self.lockers.get_mut(locker) else { return Ok(()) };
                let LockStage::InLine { token } = locker.stage else { return Ok(()) };
                let own = (lock_key(locker.lease), token);
                let older = Range { range: KeyRange::prefix(LINE), max_create_revision: token - 1, ..Range::default() };
                let older = view.range(&older).map(|found| found.kvs).unwrap_or_default();
                if !line.contains(&own) {
                    locker.stage = LockStage::Leaseless;
                } else if holder_limit(locker.lease).holds_behind(&older) {
                    locker.stage = LockStage::Holding { token };
                    self.count("locks taken");
                    if !older.is_empty() {
                        self.count("shared locks acquired alongside other holders");
                    }
                }
            }
            LeaderQuery::Latest { call } => {
                let view = process.machine.view();
                self.answered_calls.push((call, FederationAnswer::Latest(view)));
            }
            LeaderQuery::KeepAlive { locker, lease, asked, term } => {
                if served != Some(term) || !process.lessor.advance_clock(now, term, &overview) {
                    return Ok(());
                }
                let Some(Renewal { time, command }) = process.lessor.renew(lease) else { return Ok(()) };
                let until = asked + time.remaining.unsigned_abs() * SECOND_US;
                let promise = LeaseDeadline { locker, lease, until };
                let Some(command) = command else {
                    self.promise(promise);
                    return Ok(());
                };
                let token = self.token();
                self.renewals.insert(token, (command.clone(), promise));
                self.write_remainders(id, token, Command::LeaseRemainders(command))?;
            }
            LeaderQuery::Expired { term } => {
                if served != Some(term) || !process.lessor.advance_clock(now, term, &overview) {
                    return Ok(());
                }
                let (ended, noted) = (process.lessor.expire(ENDED_AT_ONCE), process.lessor.note());
                if let Some(command) = noted {
                    let token = self.token();
                    self.write_remainders(id, token, command)?;
                }
                for command in ended {
                    let Command::LeaseExpire { id: lease, .. } = command else { continue };
                    let call = Call::DeleteRange { key: lock_key(lease), range_end: String::new() };
                    self.write_once(EXPIRIES, id, call, command)?;
                }
            }
        }
        Ok(())
    }

    fn promise(&mut self, LeaseDeadline { locker, lease, until }: LeaseDeadline) {
        if let Some(locker) = self.lockers.get_mut(locker).filter(|locker| locker.lease == lease) {
            locker.promised = locker.promised.max(until);
            self.count("leases renewed");
        }
    }

    fn write_remainders(&mut self, id: MemberId, token: Token, command: Command) -> Result<(), SimViolation> {
        self.ask(id, token, TokenPurpose::Remainders);
        self.request(id, MemberInput::Write { token, payload: encode_proposal(id, token, &command) })
    }

    /// Handles an applied log entry that records the remaining TTLs of leases. If a lease renewal was waiting for that
    /// entry, the renewal is acknowledged.
    pub(crate) fn remainders_written(&mut self, id: MemberId, token: Token, is_done: bool) {
        self.count("remainders of leases written");
        let Some((command, promise)) = self.renewals.remove(&token).filter(|_| is_done) else { return };
        if self.process(id).is_some_and(|process| process.lessor.renewed(&command)) {
            self.count("lease renewals written to the log");
            self.promise(promise);
        }
    }

    // Invariant checks.

    /// I9: a lease must not expire before its guaranteed deadline.
    pub(crate) fn check_expiry(&self, client: u64, call: &Call) -> Result<(), SimViolation> {
        let lease = match call {
            Call::DeleteRange { key, .. } if client == EXPIRIES => {
                key.strip_prefix(LINE).and_then(|name| name.split('.').next())
            }
            _ => None,
        };
        let Some(lease) = lease.and_then(|lease| i64::from_str_radix(lease, 16).ok()) else { return Ok(()) };
        let promised = self.lockers.iter().find(|locker| locker.lease == lease).map_or(0, |locker| locker.promised);
        hold!(
            self.now >= promised || !self.are_clocks_true,
            "I9 lease {lease:x} ends at {} µs, {} µs early",
            self.now,
            promised - self.now
        );
        Ok(())
    }
}
