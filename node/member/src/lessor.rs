//! Decides when leases expire, given the time, the term and the state.
//!
//! Only the leader counts down the leases. Before any other call, it confirms its leadership and calls
//! [`Lessor::advance_clock`]. Three rules keep a lease from expiring early:
//!
//! - A new leader does not know about earlier renewals, so it starts from the full TTL unless the log records a
//!   remainder.
//! - Time counts only while the leader could receive renewals. After a pause of any length, the clock advances by at
//!   most a second.
//! - A renewal never cancels an expiry that has been issued, because that expiry may already be in the log.
//!
//! # Remainders
//!
//! If every new leader restarted the countdowns from the full TTL, frequent leader changes would keep abandoned leases
//! alive forever. The leader therefore records the remaining time of a lease in the log ([`Lessor::note`]) in two
//! cases:
//!
//! - The lease has not been renewed for half of its TTL, or for five minutes. Clients normally renew after a third of
//!   the TTL, so their renewals write nothing.
//! - The lease is from an earlier term and has not been renewed in this one. The first record is written after a
//!   quarter of the previous term's duration, and then whenever the current term has grown by a quarter. Most of each
//!   term therefore counts, however short the terms are, and a single failover of a stable cluster writes nothing.
//!
//! Once the leader has issued a command that logs a lease's remaining time, a renewal of that lease needs a log entry
//! that clears the logged time ([`Renewal::command`]). The renewal is acknowledged only after that entry is applied.
//! Otherwise the next leader could expire a lease that was renewed. These commands carry sequence numbers, so they may
//! reach the log in any order ([`quorate_state::LeaseRemainders`]).

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::types::{Index, Term, Time};
use quorate_state::{Command, Lease, LeaseRemainder, LeaseRemainders, Leases, Overview, REMAINDERS_MAX};

const SECOND_US: u64 = 1_000_000;
/// The maximum time by which the lease clock advances between two calls of [`Lessor::advance_clock`].
const STEP_US_MAX: u64 = SECOND_US;
/// An expiry command that has not taken effect after this time is assumed to be lost and is issued again.
const LOST_AFTER_US: u64 = 10 * SECOND_US;
/// If a lease's TTL is below this many seconds, its remaining time is logged only after a leader change. Clients often
/// renew such short leases late, so the usual rule would log their remaining time too often.
const NOTED_TTL_MIN: u64 = 5;
/// The maximum delay before the remaining time of a lease is logged.
const NOTE_US_MAX: u64 = 300 * SECOND_US;
/// The bounds of [`Lessor::check_interval_us`].
const CHECK_INTERVAL_US: (u64, u64) = (20_000, 500_000);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Countdown {
    lease: Lease,
    /// The lease's expiry time. Like `note_us`, it is measured on the lease clock (`Lessor::clock_us`).
    ends_us: u64,
    is_expiring: bool,
    /// Whether the lease was granted in an earlier term and has not been renewed in the current term.
    is_carried_over: bool,
    /// When the remaining time is next written to the log.
    note_us: u64,
    /// The sequence number of the last command that logged this lease's remaining time. That command is in the log or
    /// may still be appended.
    noted: Option<u64>,
}

/// The remaining and the granted time of a lease, in seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseTime {
    pub remaining: i64,
    pub granted: i64,
}

/// The result of renewing a lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Renewal {
    pub time: LeaseTime,
    /// A command that clears the lease's logged remaining time. If there is such a command, the caller must wait until
    /// it is applied and pass it to [`Lessor::renewed`] before acknowledging the renewal.
    pub command: Option<LeaseRemainders>,
}

/// # Invariants
/// - Every lease in `leases` has one countdown. Each countdown is in `due` exactly once and in `unnoted` at most once.
#[derive(Default, Debug)]
pub struct Lessor {
    /// The term in which this member is the leader.
    term: Term,
    /// The last term in which this member was a follower or the leader, and when it entered that term.
    followed: Option<(Term, Time)>,
    /// The duration of the previous term, as observed by this member.
    previous_term_us: u64,
    /// The applied index of the newest state seen, from which the next two fields were taken. The state itself is not
    /// kept, because it can hold a whole uploaded backup, and nothing replaces it once there are no leases.
    applied: Index,
    leases: Leases,
    restored_index: Option<Index>,
    advanced_at: Time,
    /// The lease clock, which starts at zero in each term.
    clock_us: u64,
    countdowns: BTreeMap<i64, Countdown>,
    /// Lease IDs ordered by expiry time (`ends_us`).
    due: BTreeSet<(u64, i64)>,
    /// Lease IDs ordered by when their remaining time is next logged (`note_us`).
    unnoted: BTreeSet<(u64, i64)>,
    /// The number of commands issued in this term that record or clear remaining lease times.
    commands: u64,
}

impl Lessor {
    /// Advances the lease clock, and starts or stops the countdowns of leases that were granted or revoked in
    /// `overview`. Returns false if `term` has ended, in which case the caller must not act as the leader.
    pub fn advance_clock(&mut self, now: Time, term: Term, overview: &Overview) -> bool {
        if term < self.term {
            return false;
        }
        // Also test `applied` to detect the first call of a term. Comparing terms is not enough, because
        // [`Lessor::rest`] may already have set `self.term` to the new term.
        if term > self.term || self.applied == 0 {
            let previous_term_us = self.followed.map_or(0, |(_, since)| now.since(since));
            *self =
                Lessor { term, followed: Some((term, now)), previous_term_us, advanced_at: now, ..Lessor::default() };
        }
        self.clock_us += now.since(self.advanced_at).min(STEP_US_MAX);
        self.advanced_at = self.advanced_at.max(now);
        // Ignore older states. Calls can arrive out of order, and a lease that is missing from an older state must not
        // be treated as revoked.
        if overview.applied_index() > self.applied {
            let is_first = std::mem::replace(&mut self.applied, overview.applied_index()) == 0;
            self.restored_index = overview.catalog().restored_index();
            let before = std::mem::replace(&mut self.leases, overview.leases().clone());
            for (id, lease) in overview.leases().changes_since(&before) {
                self.stop(id);
                let remainder = overview.catalog().lease_remainder(id);
                lease.into_iter().for_each(|lease| self.start(id, lease, remainder, is_first));
            }
        }
        true
    }

    /// Whether [`Lessor::advance_clock`] has been called in this term. Leases that exist at the first call of a term
    /// count as inherited from the previous leader.
    pub fn has_started(&self, term: Term) -> bool {
        self.term == term && self.applied > 0
    }

    /// How long the leader should wait before it next expires leases and logs their remaining times. The interval is
    /// short early in a term, so that leases still expire if terms are short.
    pub fn check_interval_us(term_age_us: u64) -> u64 {
        (term_age_us / 8).clamp(CHECK_INTERVAL_US.0, CHECK_INTERVAL_US.1)
    }

    /// Records that this member has been a follower in `term` since the time `since`.
    pub fn follow(&mut self, term: Term, since: Time) {
        if self.followed.is_none_or(|(followed, _)| followed < term) {
            self.followed = Some((term, since));
        }
    }

    /// Drops the lease countdowns because this member is not the leader of `term`. Countdowns that belong to a later
    /// term are kept. Afterward, [`Lessor::advance_clock`] rejects calls for a term that has ended.
    pub fn rest(&mut self, term: Term) {
        if self.term <= term && (!self.leases.is_empty() || self.applied > 0) {
            *self = Lessor { term: self.term + 1, followed: self.followed, ..Lessor::default() };
        }
    }

    /// Starts the countdown of a lease. `remainder` is the remaining time that an earlier leader logged.
    fn start(&mut self, id: i64, lease: Lease, remainder: Option<u64>, is_carried_over: bool) {
        let ttl = lease.ttl.unsigned_abs();
        let left_us = remainder.map_or(u64::MAX, LeaseRemainder::to_micros).min(ttl.saturating_mul(SECOND_US));
        let ends_us = self.clock_us.saturating_add(left_us);
        let mut wait_us = if remainder.is_some() { between_notes_us(ttl) } else { part_us(ttl, 2) };
        if is_carried_over {
            // A term may be too short to log the remaining time of every lease. Vary the order by term, so that the
            // same leases are not always last.
            let shuffle_us = (id.cast_unsigned() ^ self.term).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 54;
            wait_us = wait_us.min((self.previous_term_us / 4).max(CHECK_INTERVAL_US.0) - shuffle_us);
        }
        let (note_us, noted) = (self.clock_us.saturating_add(wait_us), remainder.map(|_| 0));
        self.countdowns.insert(id, Countdown { lease, ends_us, is_expiring: false, is_carried_over, note_us, noted });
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
        let is_recorded = countdown.is_carried_over || countdown.lease.ttl.unsigned_abs() >= NOTED_TTL_MIN;
        if is_recorded && countdown.note_us < countdown.ends_us {
            self.unnoted.insert((countdown.note_us, id));
        }
    }

    fn live(&self, id: i64) -> Option<&Countdown> {
        self.countdowns.get(&id).filter(|countdown| !countdown.is_expiring)
    }

    /// Restarts a lease's countdown. Returns `None` if the lease does not exist, is expiring, or predates a restore.
    pub fn renew(&mut self, id: i64) -> Option<Renewal> {
        let is_renewable = |live: &&Countdown| self.restored_index.is_none_or(|index| live.lease.granted_at > index);
        let Countdown { lease, noted, .. } = *self.live(id).filter(is_renewable)?;
        self.stop(id);
        self.start(id, lease, None, false);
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

    /// Records that a renewal's command has been applied. Returns false if the lease has expired or been revoked in the
    /// meantime.
    pub fn renewed(&mut self, command: &LeaseRemainders) -> bool {
        let is_of_term = command.term == self.term;
        command.remainders.iter().all(|renewed| {
            let is_meant =
                |countdown: &&mut Countdown| countdown.lease.granted_at == renewed.granted_at && !countdown.is_expiring;
            let Some(countdown) = self.countdowns.get_mut(&renewed.id).filter(is_meant) else { return false };
            // Keep `noted` if a command issued after this renewal logged the remaining time again. The next renewal
            // must then clear that time.
            countdown.noted = countdown.noted.filter(|noted| !is_of_term || *noted > command.number);
            true
        })
    }

    /// Returns the remaining and granted time of a lease in whole seconds, rounded down.
    pub fn time_to_live(&self, id: i64) -> Option<LeaseTime> {
        let countdown = self.live(id)?;
        let left = countdown.ends_us.saturating_sub(self.clock_us) / SECOND_US;
        Some(LeaseTime { remaining: i64::try_from(left).unwrap_or(i64::MAX), granted: countdown.lease.ttl })
    }

    /// Returns up to `most` commands that expire overdue leases, oldest first. The commands are valid only in the
    /// current term.
    pub fn expire(&mut self, most: usize) -> Vec<Command> {
        let mut commands = Vec::new();
        while commands.len() < most
            && let Some((ends_us, id)) = self.due.first().copied()
            && ends_us <= self.clock_us
        {
            self.due.pop_first();
            let countdown = self.countdowns.get_mut(&id).expect("every lease in `due` has a countdown");
            countdown.is_expiring = true;
            countdown.ends_us = self.clock_us + LOST_AFTER_US;
            self.due.insert((countdown.ends_us, id));
            self.unnoted.remove(&(countdown.note_us, id));
            commands.push(Command::LeaseExpire { id, granted_at: countdown.lease.granted_at, term: self.term });
        }
        commands
    }

    /// Returns a command that logs the remaining time of each lease whose logging deadline has passed. Leases that do
    /// not fit in the command wait for the next call.
    pub fn note(&mut self) -> Option<Command> {
        let early_us = (self.clock_us / 4).max(CHECK_INTERVAL_US.0);
        let mut remainders = Vec::new();
        while remainders.len() < REMAINDERS_MAX
            && let Some((note_us, id)) = self.unnoted.first().copied()
            && note_us <= self.clock_us
        {
            self.unnoted.pop_first();
            let countdown = self.countdowns.get_mut(&id).expect("every lease in `unnoted` has a countdown");
            let Lease { ttl, granted_at } = countdown.lease;
            countdown.noted = Some(self.commands + 1);
            let usual_us = between_notes_us(ttl.unsigned_abs());
            let wait_us = if countdown.is_carried_over { usual_us.min(early_us) } else { usual_us };
            countdown.note_us = self.clock_us.saturating_add(wait_us);
            // Round up, because a lease may expire late but never early.
            let left_us = countdown.ends_us.saturating_sub(self.clock_us).max(1);
            let seconds = LeaseRemainder::tag_millis(left_us.div_ceil(1_000));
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
