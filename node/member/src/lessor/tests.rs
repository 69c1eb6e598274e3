use quorate_state::{ClusterVersion, Machine};

use super::*;

fn apply(machine: &mut Machine, term: Term, command: &Command) -> bool {
    machine.apply(machine.applied_index() + 1, term, Some(command)).outcome.is_ok()
}

/// A state with leases of these TTLs, numbered from 1.
fn machine(ttls: &[i64]) -> Machine {
    let mut machine = Machine::new();
    assert!(apply(&mut machine, 1, &Command::ClusterVersion(ClusterVersion::SUPPORTED)));
    for (id, ttl) in (1..).zip(ttls) {
        assert!(apply(&mut machine, 1, &Command::LeaseGrant { id, ttl: *ttl }));
    }
    machine
}

fn at(tenths: u64) -> Time {
    Time(tenths * SECOND_US / 10)
}

/// Checks for expired leases every half second, and returns the time and lease ID of each expiry. Times are in tenths
/// of a second.
fn ends(lessor: &mut Lessor, view: &Overview, from: u64, upto: u64) -> Vec<(u64, i64)> {
    let mut ended = Vec::new();
    for now in (from..=upto).step_by(5) {
        assert!(lessor.advance_clock(at(now), 1, view));
        ended.extend(lessor.expire(2).into_iter().map(|command| match command {
            Command::LeaseExpire { id, .. } => (now, id),
            other => panic!("{other:?}"),
        }));
    }
    ended
}

#[test]
fn lease_expiries_are_issued_oldest_first_in_limited_batches_and_repeated_if_not_applied() {
    let (view, mut lessor) = (machine(&[3, 1, 1, 1]).overview(), Lessor::default());
    assert_eq!(ends(&mut lessor, &view, 0, 40), [(10, 2), (10, 3), (15, 4), (30, 1)]);
    // The expiries were never applied, so they are issued again.
    assert_eq!(ends(&mut lessor, &view, 45, 135), [(110, 2), (110, 3), (115, 4), (130, 1)]);
}

#[test]
fn a_pause_of_the_leader_does_not_expire_leases() {
    let (view, mut lessor) = (machine(&[5]).overview(), Lessor::default());
    assert_eq!(ends(&mut lessor, &view, 0, 30), []);
    assert!(lessor.advance_clock(at(3_000), 1, &view));
    assert_eq!(lessor.expire(9), []);
    let time = |remaining| Some(LeaseTime { remaining, granted: 5 });
    assert_eq!(lessor.time_to_live(1), time(1));
    assert_eq!((lessor.renew(1).map(|renewal| renewal.time), lessor.time_to_live(1)), (time(5), time(5)));
}

#[test]
fn the_lessor_ignores_input_from_stale_terms_and_stale_states() {
    let mut machine = machine(&[5]);
    let before = machine.overview();
    assert!(apply(&mut machine, 1, &Command::LeaseGrant { id: 9, ttl: 5 }));
    let mut lessor = Lessor::default();
    assert!(lessor.advance_clock(at(0), 2, &machine.overview()) && lessor.advance_clock(at(1), 2, &before));
    assert!(lessor.renew(9).is_some(), "it was granted");
    assert!(!lessor.advance_clock(at(2), 1, &before));
    lessor.rest(1);
    assert!(lessor.renew(9).is_some(), "`rest` was for an earlier term");
    lessor.rest(2);
    assert!(!lessor.advance_clock(at(2), 2, &before), "the term has ended");
    assert!(lessor.advance_clock(at(2), 3, &before));
}

/// Simulates successive leaders that each last `term_ms`, and renews the lease `renewed` at intervals of one third of
/// its TTL. Returns when each lease expired.
fn expiries_ms(term_ms: u64, machine: &mut Machine, renewed: Option<(i64, u64)>, until_ms: u64) -> Vec<(i64, u64)> {
    let (mut expired, mut renew_us) = (Vec::new(), 0);
    for term in 1..=until_ms.div_ceil(term_ms) {
        // Each leader has just restarted, so it knows about the previous leader only from the log.
        let (mut lessor, began_us, mut age_us) = (Lessor::default(), (term - 1) * term_ms * 1_000, 0);
        while age_us < term_ms * 1_000 {
            let now = Time(began_us + age_us);
            assert!(lessor.advance_clock(now, term, &machine.overview()));
            if let Some((id, ttl)) = renewed.filter(|_| now.0 >= renew_us) {
                renew_us = now.0 + ttl * SECOND_US / 3;
                if let Some(command) = lessor.renew(id).expect("a renewed lease does not expire").command {
                    assert!(
                        apply(machine, term, &Command::LeaseRemainders(command.clone())) && lessor.renewed(&command)
                    );
                }
            }
            for command in lessor.expire(500).into_iter().chain(lessor.note()) {
                assert!(apply(machine, term, &command));
                if let Command::LeaseExpire { id, .. } = command {
                    expired.push((id, now.0 / 1_000));
                }
            }
            age_us += Lessor::check_interval_us(age_us);
        }
    }
    expired
}

#[test]
fn abandoned_leases_expire_and_renewed_leases_survive_however_often_the_leader_changes() {
    for term_ms in [50, 300, 900, 3_000, 7_000] {
        for ttl in [1_i64, 4, 12, 60] {
            let ttl_ms = ttl.unsigned_abs() * 1_000;
            let expired = expiries_ms(term_ms, &mut machine(&[ttl, ttl]), Some((2, ttl_ms / 1_000)), 2 * ttl_ms);
            let is_timely = matches!(expired[..], [(1, at_ms)] if (ttl_ms..=ttl_ms * 3 / 2).contains(&at_ms));
            assert!(is_timely, "terms of {term_ms} ms, TTL {ttl} s: {expired:?}");
        }
    }
}

#[test]
fn a_remaining_time_that_an_old_log_records_in_seconds_is_continued() {
    let mut machine = machine(&[12]);
    let granted_at = machine.overview().leases().get(1).expect("granted").granted_at;
    let remainders = vec![LeaseRemainder { id: 1, granted_at, seconds: 8 }];
    assert!(apply(&mut machine, 1, &Command::LeaseRemainders(LeaseRemainders { term: 1, number: 1, remainders })));
    assert_eq!(ends(&mut Lessor::default(), &machine.overview(), 0, 120), [(80, 1)]);
}

#[test]
fn a_single_failover_logs_no_remaining_lease_times() {
    let (view, mut lessor) = (machine(&[6]).overview(), Lessor::default());
    lessor.follow(1, at(0));
    for tenths in 600..625 {
        assert!(lessor.advance_clock(at(tenths), 2, &view));
        assert_eq!(lessor.note(), None);
    }
    assert_eq!(lessor.renew(1).expect("the lease exists").command, None);
}

#[test]
fn a_reelected_leader_measures_the_length_of_its_own_previous_term() {
    let (view, mut lessor) = (machine(&[60]).overview(), Lessor::default());
    lessor.follow(1, at(0));
    for (term, began, is_recorded) in [(2, 600, false), (3, 1_200, false), (5, 1_210, true)] {
        assert!(lessor.advance_clock(at(began), term, &view) && lessor.advance_clock(at(began + 5), term, &view));
        assert_eq!(lessor.note().is_some(), is_recorded, "term {term}");
        lessor.rest(term);
    }
}

#[test]
fn every_later_leader_resumes_a_lease_from_its_logged_remaining_time() {
    let mut machine = machine(&[3_600]);
    let mut lessor = Lessor::default();
    // Use a one-hour lease that is never renewed, as Kubernetes does for Events.
    for second in 0..=300 {
        assert!(lessor.advance_clock(at(10 * second), 1, &machine.overview()));
    }
    assert!(apply(&mut machine, 1, &lessor.note().expect("five minutes have passed")));
    for term in 2..9 {
        let mut lessor = Lessor::default();
        assert!(lessor.advance_clock(at(5_000), term, &machine.overview()));
        assert_eq!(lessor.time_to_live(1).map(|time| time.remaining), Some(3_300), "leader of term {term}");
    }
}

#[test]
fn timely_lease_renewals_write_no_log_entries() {
    let (view, mut lessor) = (machine(&[6; 100]).overview(), Lessor::default());
    assert!(lessor.advance_clock(at(0), 1, &machine(&[]).overview()));
    for half in 0..100 {
        assert!(lessor.advance_clock(at(5 * half), 1, &view));
        assert_eq!((lessor.expire(9), lessor.note()), (Vec::new(), None));
        if half % 5 == 4 {
            assert!((1..=100).all(|id| lessor.renew(id).expect("the lease exists").command.is_none()));
        }
    }
    // All clients stop renewing at once. A single log entry must then record the remaining time of every lease.
    assert!((100..106).all(|half| lessor.advance_clock(at(5 * half), 1, &view)));
    let Some(Command::LeaseRemainders(noted)) = lessor.note() else { panic!("they are abandoned") };
    assert_eq!((noted.remainders.len(), LeaseRemainder::to_micros(noted.remainders[0].seconds)), (100, 3 * SECOND_US));
    assert!(lessor.renew(7).expect("the lease exists").command.is_some());
}

// Randomized tests of lease expiry.

/// A deliberately injected bug, which the randomized test must detect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// An expiry that was decided in one term takes effect in another.
    TermIgnored,
    /// An expiry applies to a later lease that reuses the ID.
    GrantIgnored,
    /// A leader answers keep-alives without confirming its leadership.
    NoProof,
    /// A lease is renewed after its expiry was issued.
    LateRenewal,
    /// A renewal is acknowledged before the logged remaining time is cleared.
    BesideLog,
    /// A command that logs a lease's remaining time takes effect although it was issued before the last renewal.
    LateNote,
}

/// A keep-alive request for which the leader has already confirmed its leadership, but which it has not processed yet.
#[derive(Clone)]
struct KeepAlive {
    id: i64,
    sent: u64,
    member: usize,
    term: Term,
    overview: Overview,
}

/// A simulated cluster of three members that share one log. Time is in tenths of a second, and each member's clock has
/// its own offset.
struct World {
    random: u64,
    bug: Bug,
    now: u64,
    machine: Machine,
    term: Term,
    leader: usize,
    lessors: [Lessor; 3],
    clocks: [u64; 3],
    expiries: Vec<Command>,
    renewals: Vec<KeepAlive>,
    /// The commands in flight that log or clear remaining lease times. Each is paired with the keep-alive request that
    /// waits for it, if any.
    notes: Vec<(LeaseRemainders, Option<KeepAlive>)>,
    /// The time until which each client can rely on its lease.
    promised: BTreeMap<i64, u64>,
    ended: usize,
}

impl World {
    fn new(seed: u64, bug: Bug) -> World {
        let mut world = World {
            random: seed,
            bug,
            now: 0,
            machine: machine(&[]),
            term: 1,
            leader: 0,
            lessors: Default::default(),
            clocks: [0; 3],
            expiries: Vec::new(),
            renewals: Vec::new(),
            notes: Vec::new(),
            promised: BTreeMap::new(),
            ended: 0,
        };
        world.clocks = std::array::from_fn(|_| world.below(1_000_000));
        world
    }

    fn below(&mut self, below: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % below
    }

    fn clock(&self, member: usize) -> Time {
        at(self.clocks[member] + self.now)
    }

    fn advance_clock(&mut self) {
        let (now, view) = (self.clock(self.leader), self.machine.overview());
        assert!(self.lessors[self.leader].advance_clock(now, self.term, &view));
        self.expiries.extend(self.lessors[self.leader].expire(5));
        if let Some(command) = self.lessors[self.leader].note() {
            let Command::LeaseRemainders(noted) = command else { panic!("{command:?}") };
            self.notes.push((noted, None));
        }
    }

    fn grant_or_revoke(&mut self) {
        let (id, ttl) = (1 + self.below(4).cast_signed(), 1 + self.below(4));
        // Generate some longer leases, because the remaining time of a short lease is logged only after a leader
        // change.
        let ttl = if self.below(3) == 0 { ttl + 4 } else { ttl };
        if apply(&mut self.machine, self.term, &Command::LeaseGrant { id, ttl: ttl.cast_signed() }) {
            self.promised.insert(id, self.now + 10 * ttl);
        } else if self.below(4) == 0 {
            assert!(apply(&mut self.machine, self.term, &Command::LeaseRevoke { id }));
            self.promised.remove(&id);
        }
    }

    fn ask_to_renew(&mut self) {
        let id = 1 + self.below(4).cast_signed();
        let member = usize::try_from(self.below(3)).expect("small");
        let has_proof = member == self.leader;
        if has_proof || self.bug == Bug::NoProof {
            let term = if has_proof { self.term } else { self.lessors[member].term };
            self.renewals.push(KeepAlive { id, sent: self.now, member, term, overview: self.machine.overview() });
        }
    }

    fn renew(&mut self, renewal: &KeepAlive) {
        let now = self.clock(renewal.member);
        let lessor = &mut self.lessors[renewal.member];
        if self.bug == Bug::LateRenewal {
            lessor.countdowns.values_mut().for_each(|countdown| countdown.is_expiring = false);
        }
        if !lessor.advance_clock(now, renewal.term, &renewal.overview) {
            return;
        }
        match lessor.renew(renewal.id) {
            Some(Renewal { command: Some(command), .. }) if self.bug != Bug::BesideLog => {
                self.notes.push((command, Some(renewal.clone())));
            }
            Some(_) => self.promise(renewal),
            None => {}
        }
    }

    fn promise(&mut self, renewal: &KeepAlive) {
        let lease = self.machine.overview().leases().get(renewal.id);
        if let Some(lease) = lease.filter(|lease| renewal.overview.leases().get(renewal.id) == Some(*lease)) {
            let until = renewal.sent + 10 * lease.ttl.unsigned_abs();
            let promised = self.promised.entry(renewal.id).or_default();
            *promised = until.max(*promised);
        }
    }

    /// Applies a command that logs remaining times. These commands can arrive in any order.
    fn write_note(&mut self, mut noted: LeaseRemainders, renewal: Option<KeepAlive>) {
        if self.bug == Bug::LateNote {
            noted.number = u64::MAX;
        }
        let is_written = apply(&mut self.machine, self.term, &Command::LeaseRemainders(noted.clone()));
        if let Some(renewal) = renewal.filter(|_| is_written)
            && self.lessors[renewal.member].renewed(&noted)
        {
            self.promise(&renewal);
        }
    }

    /// Applies a lease expiry command. The leader may have changed since the command was issued.
    fn carry_out(&mut self, expiry: Command) -> Result<(), String> {
        let Command::LeaseExpire { id, mut granted_at, mut term } = expiry else { panic!("{expiry:?}") };
        if self.bug == Bug::TermIgnored {
            term = self.term;
        }
        if self.bug == Bug::GrantIgnored {
            granted_at = self.machine.overview().leases().get(id).map_or(granted_at, |lease| lease.granted_at);
        }
        if !apply(&mut self.machine, self.term, &Command::LeaseExpire { id, granted_at, term }) {
            return Ok(());
        }
        self.ended += 1;
        let promised = self.promised.remove(&id).expect("every lease was promised for a time");
        let is_early = self.now < promised;
        if is_early { Err(format!("lease {id} ended at {} instead of {promised}", self.now)) } else { Ok(()) }
    }

    fn step(&mut self, is_calm: bool) -> Result<(), String> {
        // Occasionally, all members pause at the same time.
        self.now += if !is_calm && self.below(50) == 0 { self.below(100) } else { 1 };
        if !is_calm {
            match self.below(12) {
                0 => self.grant_or_revoke(),
                1..=6 => self.ask_to_renew(),
                7 if self.below(4) == 0 => {
                    self.term += 1;
                    self.leader = usize::try_from(self.below(3)).expect("small");
                }
                _ => {}
            }
        }
        for renewal in std::mem::take(&mut self.renewals) {
            if self.below(2) == 0 { self.renew(&renewal) } else { self.renewals.push(renewal) }
        }
        for (noted, renewal) in std::mem::take(&mut self.notes) {
            match self.below(8) {
                0 => {}
                1..=3 => self.write_note(noted, renewal),
                _ => self.notes.push((noted, renewal)),
            }
        }
        if self.now.is_multiple_of(5) {
            self.advance_clock();
        }
        for expiry in std::mem::take(&mut self.expiries) {
            match self.below(8) {
                0 => {}
                1..=3 => self.carry_out(expiry)?,
                _ => self.expiries.push(expiry),
            }
        }
        Ok(())
    }

    fn run(mut self) -> Result<usize, String> {
        (0..2_000).try_for_each(|_| self.step(false))?;
        // Once renewals stop, every lease must expire, even though some expiry commands are lost.
        (0..1_000).try_for_each(|_| self.step(true))?;
        assert!(self.machine.overview().leases().is_empty(), "{:?}", self.machine.overview().leases());
        Ok(self.ended)
    }
}

#[test]
fn every_lease_expires_and_no_lease_expires_early() {
    let ended: usize = (0..100).map(|seed| World::new(seed, Bug::None).run().expect("no lease ends early")).sum();
    assert!(ended > 1_000, "{ended}");
    use Bug::{BesideLog, GrantIgnored, LateNote, LateRenewal, NoProof, TermIgnored};
    for bug in [TermIgnored, GrantIgnored, NoProof, LateRenewal, BesideLog, LateNote] {
        assert!((0..1_000).any(|seed| World::new(seed, bug).run().is_err()), "{bug:?} is not noticed");
    }
}
