use std::collections::BTreeSet;

use quorate_raft::types::MemberInfo;

use super::*;

/// A deterministic pseudorandom generator.
struct Draws(u64);

impl Draws {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }

    fn some_of(&mut self, ids: u64) -> BTreeSet<MemberId> {
        (1..=ids).filter(|_| self.below(2) == 0).map(MemberId).collect()
    }
}

const DOMAINS: [&str; 4] = ["a", "b", "c", "d"];

/// A random scenario: each member's domain, whether it has the write, and whether it is available.
struct Drawn {
    config: Membership,
    domains: Vec<(MemberId, &'static str)>,
    has: BTreeSet<MemberId>,
    there: BTreeSet<MemberId>,
}

impl Drawn {
    fn new(draws: &mut Draws) -> Drawn {
        let members = 1 + draws.below(6);
        let mut voters = draws.some_of(members);
        voters.insert(MemberId(1));
        let voters_outgoing = if draws.below(3) == 0 { draws.some_of(members) } else { BTreeSet::new() };
        let all = (1..=members).map(MemberId);
        let is_learner = |id: &MemberId| !voters.contains(id) && !voters_outgoing.contains(id);
        let config = Membership {
            learners: all.clone().filter(is_learner).collect(),
            members: all.clone().map(|id| (id, MemberInfo::default())).collect(),
            voters,
            voters_outgoing,
            removed: BTreeSet::new(),
        };
        let domains = all.map(|id| (id, DOMAINS[usize::try_from(draws.below(4)).expect("small")])).collect();
        Drawn { config, domains, has: draws.some_of(members), there: draws.some_of(members) }
    }

    fn judge(&self, policy: &str, may_degrade: bool) -> ReplicationReport {
        let policy: ReplicationPolicy = policy.parse().expect("a policy");
        let domains = FailureDomains(self.domains.iter().map(|(id, domain)| (*id, (*domain).to_owned())).collect());
        let state = |id: MemberId| TargetState {
            has_it: self.has.contains(&id),
            is_available: self.there.contains(&id),
            after_us: None,
        };
        policy.judge(&self.config, &domains, &state, may_degrade)
    }

    /// Whether `ids` contains a member that belongs to the voter set `half` and is in the failure domain `domain`.
    fn is_in(&self, half: &BTreeSet<MemberId>, domain: &str, ids: &BTreeSet<MemberId>) -> bool {
        self.domains.iter().any(|(id, of)| *of == domain && half.contains(id) && ids.contains(id))
    }

    fn halves(&self) -> Vec<&BTreeSet<MemberId>> {
        let halves = [&self.config.voters, &self.config.voters_outgoing];
        halves.into_iter().filter(|half| !half.is_empty()).collect()
    }
}

/// Compares each policy with a simple reference implementation.
#[test]
fn policies_match_the_reference_model() {
    let mut draws = Draws(7);
    let mut met = [0, 0];
    for _ in 0..20_000 {
        let drawn = Drawn::new(&mut draws);
        let count = 1 + draws.below(3);
        let (number, size) = (usize::try_from(count).expect("small"), 3);
        let list = &DOMAINS[..size];
        let holds = |of_half: &dyn Fn(&BTreeSet<MemberId>) -> bool| drawn.halves().into_iter().all(of_half);
        let all = holds(&|half| half.is_subset(&drawn.has));
        let majority = holds(&|half| 2 * half.intersection(&drawn.has).count() > half.len());
        let any = holds(&|half| list.iter().filter(|domain| drawn.is_in(half, domain, &drawn.has)).count() >= number);
        // With `FIRST n`, at least n domains must be available, and the first n of them must have the write.
        let first = holds(&|half| {
            let is_here =
                |domain: &&&str| drawn.is_in(half, domain, &drawn.has) || drawn.is_in(half, domain, &drawn.there);
            let here: Vec<_> = list.iter().filter(is_here).take(number).collect();
            here.len() == number && here.iter().all(|domain| drawn.is_in(half, domain, &drawn.has))
        });
        for (policy, expected) in [
            ("ALL".to_owned(), all),
            ("MAJORITY".to_owned(), majority),
            (format!("ANY {count} (a, b, c)"), any),
            (format!("FIRST {count} (a, b, c)"), first),
        ] {
            let report = drawn.judge(&policy, false);
            assert_eq!(
                report.is_met(),
                expected,
                "{policy}: {report:?} of {:?}, held by {:?}",
                drawn.config,
                drawn.has
            );
            assert!(report.left_out.is_empty(), "members are skipped only with may_degrade");
            met[usize::from(expected)] += 1;
            let degraded = drawn.judge(&policy, true);
            let may_be_less = policy != "MAJORITY" && !degraded.left_out.is_empty();
            assert!(
                degraded.is_met() == expected || may_be_less,
                "{policy} was degraded without reporting it: {degraded:?}"
            );
        }
    }
    assert!(met.iter().all(|count| *count > 10_000), "both happen: {met:?}");
}

fn three(has: &[u64], there: &[u64]) -> Drawn {
    let ids = |ids: &[u64]| ids.iter().map(|id| MemberId(*id)).collect::<BTreeSet<_>>();
    let members = (1..=4).map(|id| (MemberId(id), MemberInfo::default())).collect();
    Drawn {
        config: Membership { voters: ids(&[1, 2, 3]), learners: ids(&[4]), members, ..Membership::default() },
        domains: (1..=4).map(MemberId).zip(DOMAINS).collect(),
        has: ids(has),
        there: ids(there),
    }
}

#[test]
fn the_replication_report_names_missing_members() {
    let one_down = three(&[1, 2], &[1, 2]);
    assert_eq!(one_down.judge("all", false).to_string(), "2/3 replicas acknowledged; missing: c");
    assert_eq!(one_down.judge("any 2 (b, c)", false).to_string(), "1/2 replicas acknowledged; missing: c");
    assert_eq!(one_down.judge("first 2 (b, x)", false).to_string(), "1/2 replicas acknowledged; missing: x");
    assert_eq!(one_down.judge("any 4 (*)", false).to_string(), "2/4 replicas acknowledged; missing: c, *");
    let takes_over = one_down.judge("first 2 (c, b, a)", false);
    assert!(takes_over.is_met(), "a replaces the unavailable c: {takes_over:?}");
    assert!(
        !three(&[1, 2], &[1, 2, 3]).judge("first 2 (c, b, a)", false).is_met(),
        "c is available but lacks the write"
    );
}

#[test]
fn a_degraded_policy_skips_and_reports_only_unavailable_members() {
    let one_down = three(&[1, 2], &[1, 2]);
    let degraded = one_down.judge("all", true);
    assert_eq!((degraded.is_met(), degraded.left_out), (true, vec!["c".to_owned()]));
    let slow = three(&[1], &[1, 2]).judge("all", true);
    assert_eq!((slow.is_met(), slow.missing), (false, vec!["b".to_owned()]), "b is available, so it is required");
    assert!(
        three(&[1, 4], &[1, 4]).judge("any 1 (d)", true).left_out.contains(&"d".to_owned()),
        "a learner does not count"
    );
}

#[test]
fn the_report_names_each_voter_even_if_several_share_a_failure_domain() {
    let mut drawn = three(&[1, 2], &[1, 2, 3]);
    drawn.domains = (1..=4).map(MemberId).zip(["a", "b", "b", "c"]).collect();
    assert_eq!(drawn.judge("all", false).missing, ["b/3"]);
    assert!(drawn.judge("all", false).acked.iter().any(|(name, _)| name == "b/2"));
    assert!(drawn.judge("any 2 (*)", false).is_met(), "both domains have it");
}

/// A newly joined member can be elected before it commits any entry. Its committed configuration then has no voters.
#[test]
fn an_empty_configuration_meets_no_policy() {
    let no_voters =
        Drawn { config: Membership::default(), domains: Vec::new(), has: BTreeSet::new(), there: BTreeSet::new() };
    for policy in ["MAJORITY", "ALL", "FIRST 1 (*)", "ANY 1 (*)"] {
        let report = no_voters.judge(policy, false);
        assert!(!report.is_met(), "{policy}: {report:?}");
    }
}
