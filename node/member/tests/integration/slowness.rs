//! When a leader with a stalled disk hands over, and to which peer; and how often it probes its peers.

use quorate_member::slowness::DelayReport;
use quorate_member::{MemberInput, MemberSettings, PeerMessage, ReadLevel};
use quorate_raft::io::Change;
use quorate_raft::types::{MemberId, MemberInfo, Term, Token};

use crate::bench::{Bench, LEADER, OTHER};

const STEP_MS: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Peer {
    Healthy,
    Slow,
    LowOnSpace,
    /// It lacks the last entry.
    Behind,
    /// It has the whole log and answers probes, but no heartbeats.
    Inactive,
}

struct StalledLeader {
    bench: Bench,
    term: Term,
    peers: [(MemberId, Peer); 2],
}

impl StalledLeader {
    fn new([first, second]: [Peer; 2]) -> StalledLeader {
        let mut bench = Bench::new(MemberSettings::default());
        let (term, peers) = (bench.lead(), [(LEADER, first), (OTHER, second)]);
        let last = bench.member.node().status().last_index;
        for (id, _) in peers {
            bench.acknowledge(id, term, last);
        }
        bench.is_disk_stalled = true;
        bench.write(Token(2), "key", 1);
        bench.pass(STEP_MS * 1_000);
        for (id, peer) in peers {
            bench.acknowledge(id, term, last + u64::from(peer != Peer::Behind));
        }
        StalledLeader { bench, term, peers }
    }

    /// Runs for `seconds`, and returns the millisecond and the target of each handover. No peer completes one.
    fn handovers(&mut self, seconds: u64) -> Vec<(u64, MemberId)> {
        let (bench, mut started) = (&mut self.bench, Vec::new());
        for step in 0..seconds * 1_000 / STEP_MS {
            let before = bench.member.node().status();
            let messages = bench.pass(STEP_MS * 1_000).messages;
            for (id, peer) in self.peers {
                if let Some(progress) = before.progress.iter().find(|one| one.id == id && peer != Peer::Inactive) {
                    bench.answer_heartbeat(id, self.term, progress.matched);
                }
                bench.hear(id, PeerMessage::DiskSpace { is_low: peer == Peer::LowOnSpace, is_full: false });
                for (_, message) in messages.iter().filter(|(to, _)| *to == id) {
                    if let PeerMessage::Probe { sent, .. } = *message {
                        let report = DelayReport { is_slow: peer == Peer::Slow, ..DelayReport::default() };
                        bench.hear(id, PeerMessage::ProbeAnswer { sent, report });
                    }
                }
            }
            let target = bench.member.node().status().transferring.filter(|_| before.transferring.is_none());
            started.extend(target.map(|to| (step * STEP_MS, to)));
        }
        assert!(bench.member.is_serving_leader());
        started
    }
}

#[test]
fn a_slow_leader_chooses_the_healthy_peer() {
    let successor = |peers| StalledLeader::new(peers).handovers(8).first().map(|(_, to)| *to);
    for worse in [Peer::Slow, Peer::LowOnSpace, Peer::Behind, Peer::Inactive] {
        assert_eq!(successor([Peer::Healthy, worse]), Some(LEADER), "{worse:?}");
        assert_eq!(successor([worse, Peer::Healthy]), Some(OTHER), "{worse:?}");
    }
    assert_eq!(successor([Peer::Slow, Peer::LowOnSpace]), None);
}

#[test]
fn a_failed_handover_is_repeated_after_a_growing_pause() {
    let started = StalledLeader::new([Peer::Healthy; 2]).handovers(15);
    let pauses: Vec<u64> = started.windows(2).map(|pair| (pair[1].0 - pair[0].0) / 1_000).collect();
    assert_eq!(pauses, [1, 2, 4]);
}

#[test]
fn a_slow_leader_stays_during_a_membership_change() {
    let mut leader = StalledLeader::new([Peer::Healthy; 2]);
    let change = Change::AddLearner { id: MemberId(4), info: MemberInfo::default() };
    leader.bench.step(MemberInput::Change { token: Token(3), expect: None, change });
    assert_eq!(leader.handovers(8), []);
    assert!(leader.bench.member.slow_mark().is_some());
}

/// Serves reads for `seconds` while the peers answer heartbeats after `delay_ms`. Returns the number of probes to one
/// peer.
fn probes_beside_reads(bench: &mut Bench, term: Term, seconds: u64, delay_ms: u64) -> usize {
    let (mut probes, last) = (0, bench.member.node().status().last_index);
    for ms in 0..seconds * 1_000 {
        bench.step(MemberInput::Read { token: Token(2), level: ReadLevel::From { from: 0 } });
        for (to, message) in bench.pass(1_000).messages {
            if let PeerMessage::Probe { sent, .. } = message {
                probes += usize::from(to == OTHER);
                bench.hear(to, PeerMessage::ProbeAnswer { sent, report: DelayReport::default() });
            }
        }
        for id in [LEADER, OTHER].into_iter().filter(|_| ms % delay_ms == 0) {
            bench.answer_heartbeat(id, term, last);
        }
    }
    probes
}

#[test]
fn probes_are_frequent_only_after_a_delay() {
    let mut bench = Bench::new(MemberSettings::default());
    let term = bench.lead();
    bench.acknowledge(OTHER, term, bench.member.node().status().last_index);
    probes_beside_reads(&mut bench, term, 61, 1);
    assert_eq!(probes_beside_reads(&mut bench, term, 4, 1), 2);
    assert!(probes_beside_reads(&mut bench, term, 1, 30) >= 6, "late heartbeat responses must start frequent probes");
    probes_beside_reads(&mut bench, term, 15, 1);
    assert_eq!(probes_beside_reads(&mut bench, term, 4, 1), 2);
}

#[test]
fn a_former_leader_does_not_take_its_own_term_for_a_late_heartbeat() {
    let mut bench = Bench::new(MemberSettings::default());
    bench.follow(LEADER, 1);
    let term = bench.lead();
    bench.acknowledge(OTHER, term, bench.member.node().status().last_index);
    probes_beside_reads(&mut bench, term, 61, 1);
    let mut probes = 0;
    for _ in 0..1_000 {
        let mut output = bench.follow(LEADER, term + 1);
        output.add(bench.pass(1_000));
        probes += output.messages.iter().filter(|sent| matches!(sent, (OTHER, PeerMessage::Probe { .. }))).count();
    }
    assert!(probes <= 1, "{probes} probes in one second");
}
