//! When leases expire. Pure: it is told the time, the term and the state, and says which leases to end.
//!
//! Only a leader runs it, and calls [`Lessor::look`] before everything else, each time with a proof that it still leads.
//! Three rules keep a lease from ending early:
//!
//! - a leader begins with the full time to live of every lease, as it does not know what others were promised before, unless the log
//!   says that nobody renewed it;
//! - time counts only as far as the leader could hear renewals: however long it was paused, a look moves the clock by a
//!   second at most;
//! - an expiry that was handed out is never taken back by a renewal. It may have reached the log.
//!
//! # What the next leader knows
//!
//! Clients renew a lease after a third of its time, and that costs no entry of the log. What is left of a lease that was not renewed for
//! half of its time is noted in the log, and again after each eighth ([`Lessor::note`]): its client is probably gone, and it would live on
//! and on if leaders changed often. Of long leases it is noted every five minutes, whoever renews them. Once something was noted, or may have been, a renewal counts only when the log has taken that
//! back ([`Renewal::command`]): else the next leader would end a lease that was renewed. The commands are numbered, so it does not matter
//! in which order they get there ([`quorate_state::LeaseRemainders`]).

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::types::{Index, Term, Time};
use quorate_state::{
    Catalog, Command, Feature, Lease, LeaseRemainder, LeaseRemainders, Leases, Overview, REMAINDERS_MAX,
};

const SECOND_US: u64 = 1_000_000;
/// Most time that passes for leases between two looks.
const STEP_US_MAX: u64 = SECOND_US;
/// An expiry that has not taken effect by then was lost on its way to the log, and is handed out again.
const LOST_AFTER_US: u64 = 10 * SECOND_US;
/// Nothing is noted of shorter leases: their clients renew them late, and they are soon over in any case.
const NOTED_TTL_MIN: u64 = 5;
/// Longest time that nothing is noted of a lease.
const NOTE_US_MAX: u64 = 300 * SECOND_US;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Countdown {
    lease: Lease,
    /// By the lessor's own clock.
    ends_us: u64,
    is_expiring: bool,
    /// When what is left is noted next.
    note_us: u64,
    /// The last command that noted it. The log may say so, or will.
    noted: Option<u64>,
}

/// What is left of a lease, in seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseTime {
    pub remaining: i64,
    pub granted: i64,
}

/// A lease has its full time again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Renewal {
    pub time: LeaseTime,
    /// Nobody may be told before this has taken effect. Then [`Lessor::renewed`] wants to know.
    pub command: Option<LeaseRemainders>,
}

/// # Invariants
/// - Every lease of `leases` has one countdown, and each countdown stands once in `due`, and at most once in `unnoted`.
#[derive(Default, Debug)]
pub struct Lessor {
    /// In which this member leads.
    term: Term,
    /// The state last looked at.
    applied: Index,
    leases: Leases,
    catalog: Catalog,
    looked: Time,
    clock_us: u64,
    countdowns: BTreeMap<i64, Countdown>,
    due: BTreeSet<(u64, i64)>,
    /// What is left of these is noted at that time.
    unnoted: BTreeSet<(u64, i64)>,
    /// Every member knows such notes.
    may_note: bool,
    /// Commands about what is left, in this term.
    commands: u64,
}

impl Lessor {
    /// Takes note of the time and of leases that came and went. False if this leadership has passed: nothing may be said.
    pub fn look(&mut self, now: Time, term: Term, overview: &Overview) -> bool {
        if term < self.term {
            return false;
        }
        if term > self.term {
            *self = Lessor { term, looked: now, ..Lessor::default() };
        }
        self.clock_us += now.since(self.looked).min(STEP_US_MAX);
        self.looked = self.looked.max(now);
        // Callers overtake each other; what an older state lacks is not gone.
        if overview.applied_index() > self.applied {
            self.applied = overview.applied_index();
            self.catalog = overview.catalog().clone();
            self.may_note = overview.require(Feature::LeaseRemainders).is_ok();
            let before = std::mem::replace(&mut self.leases, overview.leases().clone());
            for (id, lease) in overview.leases().changes_since(&before) {
                self.stop(id);
                lease.into_iter().for_each(|lease| self.start(id, lease, overview.catalog().lease_remainder(id)));
            }
        }
        true
    }

    /// This member does not lead, or no more than in `term`: lets go of everything that is not of a later one. Who still acts for a term
    /// that has ended is told so by [`Lessor::look`].
    pub fn rest(&mut self, term: Term) {
        if self.term <= term && (!self.leases.is_empty() || self.applied > 0) {
            *self = Lessor { term: self.term + 1, ..Lessor::default() };
        }
    }

    /// `left`: seconds, by the word of an earlier leader.
    fn start(&mut self, id: i64, lease: Lease, left: Option<u64>) {
        let ttl = lease.ttl.unsigned_abs();
        let ends_us = self.clock_us.saturating_add(left.unwrap_or(ttl).min(ttl).saturating_mul(SECOND_US));
        let wait_us = if left.is_some() { between_notes_us(ttl) } else { part_us(ttl, 2) };
        let noted = left.map(|_| 0);
        let note_us = self.clock_us.saturating_add(wait_us);
        self.countdowns.insert(id, Countdown { lease, ends_us, is_expiring: false, note_us, noted });
        self.due.insert((ends_us, id));
        self.plan_note(id);
    }

    fn stop(&mut self, id: i64) -> Option<Countdown> {
        let countdown = self.countdowns.remove(&id)?;
        self.due.remove(&(countdown.ends_us, id));
        self.unnoted.remove(&(countdown.note_us, id));
        Some(countdown)
    }

    fn plan_note(&mut self, id: i64) {
        let countdown = &self.countdowns[&id];
        if countdown.lease.ttl.unsigned_abs() >= NOTED_TTL_MIN && countdown.note_us < countdown.ends_us {
            self.unnoted.insert((countdown.note_us, id));
        }
    }

    fn live(&self, id: i64) -> Option<&Countdown> {
        self.countdowns.get(&id).filter(|countdown| !countdown.is_expiring)
    }

    /// Gives a lease its full time again. None if there is no such lease, or if it is about to end or predates a restore.
    pub fn renew(&mut self, id: i64) -> Option<Renewal> {
        let Countdown { lease, noted, .. } = *self.live(id).filter(|live| !self.catalog.is_inherited(live.lease))?;
        self.stop(id);
        self.start(id, lease, None);
        if let Some(countdown) = self.countdowns.get_mut(&id) {
            countdown.noted = noted;
        }
        let time = LeaseTime { remaining: lease.ttl, granted: lease.ttl };
        let taken_back = LeaseRemainder { id, granted_at: lease.granted_at, seconds: 0 };
        Some(Renewal { time, command: noted.map(|_| self.command(vec![taken_back])) })
    }

    fn command(&mut self, remainders: Vec<LeaseRemainder>) -> LeaseRemainders {
        self.commands += 1;
        LeaseRemainders { term: self.term, number: self.commands, remainders }
    }

    /// The command of a renewal has taken effect. False if the lease has ended all the same.
    pub fn renewed(&mut self, command: &LeaseRemainders) -> bool {
        let is_of_term = command.term == self.term;
        command.remainders.iter().all(|renewed| {
            let is_meant =
                |countdown: &&mut Countdown| countdown.lease.granted_at == renewed.granted_at && !countdown.is_expiring;
            let Some(countdown) = self.countdowns.get_mut(&renewed.id).filter(is_meant) else { return false };
            // A later note stands.
            countdown.noted = countdown.noted.filter(|noted| !is_of_term || *noted > command.number);
            true
        })
    }

    /// In whole seconds, rounded down.
    pub fn time_to_live(&self, id: i64) -> Option<LeaseTime> {
        let countdown = self.live(id)?;
        let left = countdown.ends_us.saturating_sub(self.clock_us) / SECOND_US;
        Some(LeaseTime { remaining: i64::try_from(left).unwrap_or(i64::MAX), granted: countdown.lease.ttl })
    }

    /// The commands that end leases nobody renewed in time, the oldest first, at most so many. They hold in this term only.
    pub fn expire(&mut self, most: usize) -> Vec<Command> {
        let mut commands = Vec::new();
        while commands.len() < most
            && let Some((ends_us, id)) = self.due.first().copied()
            && ends_us <= self.clock_us
        {
            self.due.pop_first();
            let countdown = self.countdowns.get_mut(&id).expect("what is due counts down");
            countdown.is_expiring = true;
            countdown.ends_us = self.clock_us + LOST_AFTER_US;
            self.due.insert((countdown.ends_us, id));
            self.unnoted.remove(&(countdown.note_us, id));
            commands.push(Command::LeaseExpire { id, granted_at: countdown.lease.granted_at, term: self.term });
        }
        commands
    }

    /// Notes what is left of leases that were not renewed for long, for the leader after this one. One command at most, whatever happens:
    /// the others wait for the next look.
    pub fn note(&mut self) -> Option<Command> {
        if !self.may_note {
            return None;
        }
        let mut remainders = Vec::new();
        while remainders.len() < REMAINDERS_MAX
            && let Some((note_us, id)) = self.unnoted.first().copied()
            && note_us <= self.clock_us
        {
            self.unnoted.pop_first();
            let countdown = self.countdowns.get_mut(&id).expect("what is noted counts down");
            let Lease { ttl, granted_at } = countdown.lease;
            countdown.noted = Some(self.commands + 1);
            countdown.note_us = self.clock_us.saturating_add(between_notes_us(ttl.unsigned_abs()));
            // Rounded up: a lease may end late, never early.
            let seconds = countdown.ends_us.saturating_sub(self.clock_us).div_ceil(SECOND_US).max(1);
            remainders.push(LeaseRemainder { id, granted_at, seconds });
            self.plan_note(id);
        }
        (!remainders.is_empty()).then(|| Command::LeaseRemainders(self.command(remainders)))
    }
}

fn between_notes_us(ttl: u64) -> u64 {
    part_us(ttl, 8)
}

fn part_us(ttl: u64, part: u64) -> u64 {
    ttl.saturating_mul(SECOND_US / part).min(NOTE_US_MAX)
}

#[cfg(test)]
mod tests;
