use super::*;

const SECOND_US: u64 = 1_000_000;
const OWN: MemberId = MemberId(2);

fn report(cause: SlowCause, delay_us: u64) -> DelayReport {
    let mut report = DelayReport::default();
    report.delays[cause as usize] = DelayFigures { typical_us: delay_us, worst_us: delay_us };
    report
}

/// Lets member 2 of three measure a delay of 200 ms in this second, and judge itself against the reports of members 1 and 3.
fn judge(slowness: &mut Slowness, second: u64, cause: SlowCause, peers: [DelayReport; 2]) -> Option<SlowFinding> {
    let now = Time(second * SECOND_US);
    let window = if cause == SlowCause::Disk { &mut slowness.flushes } else { &mut slowness.lateness };
    window.add(now, 200_000);
    for (id, report) in [1, 3].map(MemberId).into_iter().zip(peers) {
        slowness.peers.insert(id, ProbedPeer { report, answered: now, distance_us: 0, excess: DelayWindow::default() });
    }
    slowness.judge(now, OWN, 3)
}

/// Returns a member that has been slow for five seconds.
fn slow_member(cause: SlowCause, peers: [DelayReport; 2]) -> Slowness {
    let mut slowness = Slowness::default();
    for second in 1..=5 {
        judge(&mut slowness, second, cause, peers);
    }
    slowness
}

#[test]
fn outdated_reports_of_equally_slow_peers_mark_no_member() {
    let mut slowness = Slowness::default();
    for second in 1..=8 {
        let peer = report(SlowCause::Disk, if second <= 3 { 1_000 } else { 200_000 });
        assert_eq!(judge(&mut slowness, second, SlowCause::Disk, [peer; 2]), None, "second {second}");
    }
    assert!(slowness.busy_until.0 > Time(3 * SECOND_US), "the suspicion must ask for new reports");
}

#[test]
fn of_two_slow_members_only_the_lower_id_stays_marked() {
    let (fast, marked) = (DelayReport::default(), DelayReport { is_slow: true, ..DelayReport::default() });
    assert!(slow_member(SlowCause::Disk, [fast, marked]).mark.is_some());
    assert!(slow_member(SlowCause::Disk, [marked, fast]).mark.is_none());
}

#[test]
fn a_marked_member_is_ready_again_when_a_peer_is_lost() {
    let mut slowness = slow_member(SlowCause::Disk, [DelayReport::default(); 2]);
    assert!(slowness.mark.is_some());
    slowness.forget_peer(MemberId(3));
    slowness.judge(Time(5 * SECOND_US), OWN, 3);
    assert!(slowness.mark.is_none());
}

#[test]
fn a_throttled_leader_stays_only_after_an_overworked_predecessor() {
    for (was_overworked, expected) in [(false, vec![MemberId(3)]), (true, vec![])] {
        let predecessor = DelayReport { has_yielded: true, was_overworked, ..DelayReport::default() };
        let mut slowness = slow_member(SlowCause::Cpu, [predecessor, DelayReport::default()]);
        assert_eq!(slowness.successors(Time(5 * SECOND_US), SlowCause::Cpu, false), expected);
    }
}

#[test]
fn timeouts_grow_only_if_a_majority_has_no_fast_disks() {
    let (fast, slow) = (report(SlowCause::Disk, 1_000), report(SlowCause::Disk, SECOND_US));
    for (peers, has_leader, expected_us) in
        [([fast, fast], true, 3_000), ([slow, slow], true, 3 * SECOND_US), ([slow, slow], false, 600_000)]
    {
        let slowness = slow_member(SlowCause::Disk, peers);
        assert_eq!(slowness.timeout_extension_us(Time(5 * SECOND_US), 3, has_leader), expected_us);
    }
}
